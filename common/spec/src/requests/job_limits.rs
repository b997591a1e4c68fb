//! The values of a queue's limits on jobs and GPU-hours.

use std::str::FromStr;

use rowen_api::v1::{JobLimit, QueueLimits, UserLimits};
use rowen_state::model::{FieldError, LimitKind, LimitPeriod};

use super::value::text_value;
use crate::{
    arguments::{is_no_limit, reject_thousands_point},
    counts::whole,
};

/// The word that removes a user's own limit.
const INHERIT: &str = "default";

text_value!(pub(super) GpuBudget(JobLimit), |text| limit(LimitKind::Budget, text));
text_value!(pub(super) Borrows(bool), |text| match text.trim().to_lowercase().as_str() {
    "wait" => Ok(false),
    "borrow" => Ok(true),
    _ => Err(format!("{text:?} is not a valid choice; use wait or borrow")),
});
text_value!(pub(super) ForUser(Vec<UserChange>), for_users);
// A queue that the REST API returned can be sent back, whichever names it has.
text_value!(pub(super) StoredUser(UserChange), str::parse);

/// A change of one user's own limits.
#[derive(Clone, Debug)]
pub(super) struct UserChange {
    user: String,
    /// An absent limit is removed.
    limits: Vec<(LimitKind, Option<JobLimit>)>,
}

impl FromStr for UserChange {
    type Err = String;

    fn from_str(text: &str) -> Result<UserChange, String> {
        let wrong = || {
            format!(
                "{text:?} is not USER:LIMIT=VALUE,…, as in alice:gpus=4,budget=1500/month, without a thousands separator"
            )
        };
        // The name of a token contains a colon, but no limit does.
        let (user, list) = text.rsplit_once(':').ok_or_else(wrong)?;
        let (user, list) = (user.trim().to_owned(), list.trim().to_lowercase());
        if user.is_empty() {
            return Err(wrong());
        }
        if list == INHERIT {
            return Ok(UserChange { user, limits: LimitKind::ALL.map(|kind| (kind, None)).into() });
        }
        let one = |item: &str| {
            let (name, value) = item.split_once('=').ok_or_else(wrong)?;
            let kind: LimitKind =
                name.trim().parse().map_err(|error: FieldError| error.to_string())?;
            Ok((kind, (value.trim() != INHERIT).then(|| limit(kind, value)).transpose()?))
        };
        Ok(UserChange { user, limits: list.split(',').map(one).collect::<Result<_, String>>()? })
    }
}

impl UserChange {
    pub(super) fn apply(self, all: &mut QueueLimits) {
        let at = all.users.iter().position(|own| own.user == self.user);
        let mut limits = at.map(|at| all.users.swap_remove(at).limits).unwrap_or_default();
        for (kind, mut new) in self.limits {
            new.iter_mut().for_each(|new| keep_period(new, limits.iter().chain(&all.each_user)));
            put(&mut limits, kind, new);
        }
        all.users.extend((!limits.is_empty()).then_some(UserLimits { user: self.user, limits }));
    }
}

/// Parses the value of `--for-user`, which can have a list of users.
fn for_users(text: &str) -> Result<Vec<UserChange>, String> {
    let typed: UserChange = text.parse()?;
    if typed.user.contains('=') {
        return Err(format!(
            "{text:?} has limits for several users; repeat the option for each user"
        ));
    }
    let change = |user: &str| Ok(UserChange { user: limited_user(user.trim())?, ..typed.clone() });
    let all: Result<Vec<_>, String> = typed.user.split(',').map(change).collect();
    // A stored name can be removed even if it cannot be set.
    let is_removal = typed.limits.iter().all(|(_, new)| new.is_none());
    if is_removal { Ok(all.into_iter().flatten().chain([typed]).collect()) } else { all }
}

/// Rejects a name that no user can have. The names of tenants are always in lowercase.
fn limited_user(text: &str) -> Result<String, String> {
    let tenant = text.split_once('/').map(|(tenant, _)| tenant);
    if text.is_empty() {
        return Err("the list of users has an empty name".to_owned());
    }
    if text.strip_suffix("/*").unwrap_or(text).contains(['*', '?']) || text.starts_with('@') {
        return Err(format!(
            "{text:?} is a pattern or a group; use names or TENANT/*, or set the limit for each user, as with --user-limit"
        ));
    }
    Ok(tenant.map_or(text.to_owned(), |own| own.to_lowercase() + &text[own.len()..]))
}

/// Replaces or removes one limit of a list.
pub(super) fn put(all: &mut Vec<JobLimit>, kind: LimitKind, mut new: Option<JobLimit>) {
    new.iter_mut().for_each(|new| keep_period(new, all.iter()));
    all.retain(|old| old.name != kind.as_str());
    all.extend(new);
}

/// Gives a budget without a period that of the budget which it replaces, so that raising it keeps its usage.
fn keep_period<'a>(new: &mut JobLimit, mut old: impl Iterator<Item = &'a JobLimit>) {
    if let Some(old) =
        old.find(|old| old.name == new.name && old.most.is_some()).filter(|_| new.period.is_empty())
    {
        new.period.clone_from(&old.period);
    }
}

pub(super) fn count(kind: LimitKind, most: Option<u64>) -> JobLimit {
    JobLimit { name: kind.as_str().to_owned(), most, period: String::new() }
}

/// Parses a count, a budget such as `500/month`, or `none`.
fn limit(kind: LimitKind, text: &str) -> Result<JobLimit, String> {
    let text = text.trim().to_lowercase();
    if is_no_limit(&text) {
        return Ok(count(kind, None));
    }
    if kind != LimitKind::Budget {
        let invalid =
            |cause| format!("{}={text} {cause}; use a whole number, or `none`", kind.as_str());
        return Ok(count(kind, Some(whole(&text).map_err(invalid)?)));
    }
    let invalid = || {
        format!(
            "{text:?} is not a budget; use GPU-hours and a period, such as 500/month, 1500/quarter or 500/total"
        )
    };
    let (hours, period) = text.split_once('/').unwrap_or((&text, ""));
    let period = period.trim().trim_end_matches("ly");
    if !period.is_empty() {
        let unknown = |_| format!("{text:?} has an unknown period; use month, quarter or total");
        period.parse::<LimitPeriod>().map_err(unknown)?;
    }
    let hours = hours.trim().trim_end_matches('h');
    if hours.starts_with(['-', '+']) {
        return Err(format!("{text:?} has a sign; write the whole budget, or `none`"));
    }
    reject_thousands_point(hours)?;
    let hours = ungrouped(hours);
    if hours.contains(',') {
        return Err(format!(
            "{text:?} has a comma; use a decimal point, and no thousands separator"
        ));
    }
    let is_plain = hours.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let millionths = crate::millionths(&hours).ok().filter(|_| is_plain).ok_or_else(invalid)?;
    // A budget that is given in minutes has no exact decimal, so hundredths of a second are rounded.
    let gpu_ms = (u128::from(millionths) * 36 + 50) / 100 * 10;
    Ok(JobLimit {
        period: period.to_owned(),
        ..count(kind, Some(gpu_ms.try_into().unwrap_or(u64::MAX)))
    })
}

/// Removes the commas from a number such as `1,000.00`, as Rowen prints it. Without the point, a comma could be decimal.
fn ungrouped(number: &str) -> String {
    let is_grouped = number.split_once('.').is_some_and(|(groups, part)| {
        !part.contains(',') && groups.split(',').skip(1).all(|group| group.len() == 3)
    });
    if is_grouped { number.replace(',', "") } else { number.to_owned() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rowen_views::{QueueLimitsView, limit_text};

    use super::*;

    fn after(changes: &[&str]) -> Result<Vec<String>, String> {
        let mut all = QueueLimits::default();
        for change in changes {
            for_users(change)?.into_iter().for_each(|one| one.apply(&mut all));
        }
        Ok(QueueLimitsView::new(&all).user_limits)
    }

    #[test]
    fn a_change_keeps_the_other_limits_of_its_user() {
        let changes = [
            "token:ci:gpus=4, Budget = 500h/Month,running=2",
            "token:ci:gpus=none,running=default",
        ];
        assert_eq!(after(&changes).unwrap(), ["token:ci:budget=500/month,gpus=none"]);
        assert!(after(&["a:gpus=4", "a:default"]).unwrap().is_empty());
    }

    #[test]
    fn a_budget_without_a_period_keeps_the_period() {
        assert_eq!(
            after(&["lab/*:budget=5/quarterly", "lab/*:budget=6"]).unwrap(),
            ["lab/*:budget=6/quarter"]
        );
    }

    #[test]
    fn a_separator_in_a_budget_is_understood_or_rejected() {
        let read = |text| limit(LimitKind::Budget, text).map(|budget| limit_text(&budget));
        assert_eq!(read("1,000.00/month").unwrap(), "1000/month");
        assert_eq!(read("20.125").unwrap(), "20.125/total");
        assert!(read("20.000/quarter").unwrap_err().ends_with("write 20000 or 20"));
        for text in ["1,000/month", "1.000,00", "1,5.0"] {
            assert!(read(text).unwrap_err().contains("comma"), "{text}");
        }
    }

    #[test]
    fn each_user_of_a_list_is_limited() {
        assert_eq!(after(&["ann, Lab/bob:gpus=2"]).unwrap(), ["ann:gpus=2", "lab/bob:gpus=2"]);
        assert!(after(&["ann,bob:gpus=2", "ann,bob:default"]).unwrap().is_empty());
    }

    #[test]
    fn a_stored_name_can_be_sent_back_and_removed() {
        let mut all = QueueLimits::default();
        "stu*:gpus=2".parse::<StoredUser>().unwrap().0.apply(&mut all);
        assert_eq!(all.users[0].user, "stu*");
        for_users("stu*:default").unwrap().into_iter().for_each(|one| one.apply(&mut all));
        assert!(all.users.is_empty());
    }

    #[test]
    fn mistakes_are_named() {
        for (text, cause) in [
            ("alice", "is not USER:LIMIT"),
            (":gpus=1", "is not USER:LIMIT"),
            ("alice:cpus=1", "is not a limit"),
            ("alice:gpus=-1", "use a whole number"),
            ("alice:budget=5/week", "unknown period"),
            ("*:gpus=1", "is a pattern"),
            ("stu*:gpus=1", "is a pattern"),
            ("*/bob:gpus=1", "is a pattern"),
            ("ann:gpus=4,bob:gpus=2", "repeat the option"),
            ("alice:budget=$5", "is not a budget"),
            ("alice:budget=1,500", "is not USER:LIMIT"),
        ] {
            assert!(after(&[text]).unwrap_err().contains(cause), "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_budget_in_minutes_survives_its_text(minutes in 0..60_000_000u64) {
            let budget = JobLimit { period: "quarter".into(), ..count(LimitKind::Budget, Some(minutes * 60_000)) };
            prop_assert_eq!(limit(LimitKind::Budget, &limit_text(&budget)), Ok(budget));
        }

        #[test]
        fn no_text_panics(text in "[a-z:=,/.0-9 é-]{0,40}") {
            let _ = after(&[&text]);
        }
    }
}
