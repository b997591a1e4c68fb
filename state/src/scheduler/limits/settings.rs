//! The limits that an operator sets on a queue.

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    model::{FieldError, LimitKind, LimitPeriod, reasons::Problem, rules},
    scheduler::{accounting::HOUR_MS, queues::QueueSpec},
};

/// The most users of one queue that have their own limits.
pub const MAX_LIMITED_USERS: usize = 4_096;
const MAX_USER_BYTES: usize = 256;
const MAX_COUNT: u64 = 1 << 32;
const MAX_BUDGET_HOURS: u64 = 1_000_000_000;

/// The value of a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// The highest amount. If absent, a user is exempt from the queue's limit for each user.
    pub most: Option<u64>,
    /// Only a budget has another period than the default.
    pub period: LimitPeriod,
}

impl From<u64> for Limit {
    fn from(most: u64) -> Limit {
        Limit { most: Some(most), period: LimitPeriod::Total }
    }
}

/// Limits by kind.
pub type LimitSet = BTreeMap<LimitKind, Limit>;

/// The limits of a queue, other than those on GPUs in use. They also apply to the jobs of the queues below it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueLimits {
    /// The limits for all users together.
    pub total: LimitSet,
    /// The limits for each user, and for each job.
    pub each_user: LimitSet,
    /// The limits that replace those in `each_user`, by `TENANT/NAME`, by `NAME` for that name in any tenant, or by
    /// `TENANT/*`. The first of these that sets a limit applies.
    pub users: BTreeMap<String, LimitSet>,
    /// Whether a job that exceeds one of these budgets runs as a preemptible borrower, instead of waiting.
    pub borrows_over_budget: bool,
}

impl QueueLimits {
    /// Whether there is no limit.
    pub fn is_empty(&self) -> bool {
        self.total.is_empty() && self.each_user.is_empty() && self.users.is_empty()
    }

    /// The limit for a [counted user](crate::scheduler::jobs::JobSpec::counted_user), or for all users together.
    pub fn get(&self, user: Option<&str>, kind: LimitKind) -> Option<(u64, LimitPeriod)> {
        let limit = match user {
            Some(user) => self.own(user, kind).or_else(|| self.each_user.get(&kind)),
            None => self.total.get(&kind),
        };
        limit.and_then(|limit| Some((limit.most?, limit.period)))
    }

    fn own(&self, user: &str, kind: LimitKind) -> Option<&Limit> {
        let under = |name: &str| self.users.get(name)?.get(&kind);
        under(user).or_else(|| {
            let (tenant, name) = user.split_once('/').filter(|_| !self.users.is_empty())?;
            under(name).or_else(|| under(&format!("{tenant}/*")))
        })
    }

    pub(crate) fn validate(&self) -> Result<(), FieldError> {
        use LimitKind::{Budget, Gpus, Running, Submitted};
        check_set(&self.total, false, |kind| matches!(kind, Running | Submitted | Budget))?;
        check_set(&self.each_user, false, |kind| kind != Gpus)?;
        rules::range("for_user", self.users.len() as u64, 0, MAX_LIMITED_USERS as u64)?;
        self.users.iter().try_for_each(|(user, own)| {
            rules::length("for_user", user.len(), MAX_USER_BYTES)?;
            let is_odd = |c: char| c.is_control() || c.is_whitespace();
            if user.split('/').count() > 2
                || user.split('/').any(str::is_empty)
                || user.contains(is_odd)
            {
                return Err(FieldError::invalid("for_user", Problem::InvalidLimitedUser));
            }
            check_set(own, true, |_| true)
        })
    }
}

fn check_set(
    set: &LimitSet,
    may_exempt: bool,
    is_allowed: impl Fn(LimitKind) -> bool,
) -> Result<(), FieldError> {
    set.iter().try_for_each(|(kind, limit)| {
        let (field, is_budget) = (kind.as_str(), *kind == LimitKind::Budget);
        let has_stray_period = !is_budget && limit.period != LimitPeriod::Total;
        if !is_allowed(*kind) || has_stray_period || (limit.most.is_none() && !may_exempt) {
            return Err(FieldError::invalid(field, Problem::MisplacedLimit));
        }
        match limit.most.unwrap_or(0) {
            ms if is_budget => rules::range(field, ms.div_ceil(HOUR_MS), 0, MAX_BUDGET_HOURS),
            count => rules::range(field, count, 0, MAX_COUNT),
        }
    })
}

impl QueueSpec {
    /// The most GPUs for a [counted user](crate::scheduler::jobs::JobSpec::counted_user).
    pub fn user_limit(&self, user: &str) -> Option<u64> {
        self.limits.own(user, LimitKind::Gpus).map_or(self.user_limit_gpus, |own| own.most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_follow_the_calendar() {
        let ms = |day: &str| {
            let time: jiff::Timestamp = format!("{day}T00:00:00Z").parse().unwrap();
            time.as_millisecond() as u64
        };
        for (period, day, start, end) in [
            (LimitPeriod::Month, "2028-02-29", "2028-02-01", "2028-03-01"),
            (LimitPeriod::Quarter, "2027-01-01", "2027-01-01", "2027-04-01"),
            (LimitPeriod::Quarter, "2027-06-30", "2027-04-01", "2027-07-01"),
            (LimitPeriod::Quarter, "2027-11-15", "2027-10-01", "2028-01-01"),
        ] {
            assert_eq!(period.around(ms(day)), (ms(start), ms(end)), "{day}");
        }
    }
}
