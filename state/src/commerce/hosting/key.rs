//! API keys: their restrictions, and the amounts that they have spent. Only the hash of a secret is stored.

pub(crate) mod commands;
pub(crate) mod personal;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    access::SecretHash,
    commerce::market::{MAX_MICROS, RateLimits, TokenCounts, line, tokens::PICOS_PER_MICRO},
    model::{
        BuyerId, FieldError, KeyId, Since, Unit, months::month_start_ms, reasons::Problem, rules,
    },
    scheduler::jobs::spec::DAY_MS,
};

/// The most models, and the most sites, to which a key can be restricted.
const NAMES: u64 = 64;
/// The number of days for which a key's use is kept.
const DAYS: u64 = 31;

/// A credential for the gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    /// The ID of the key.
    pub id: KeyId,
    /// The buyer that pays for the key's requests. It is 0 for a personal key.
    pub buyer: BuyerId,
    /// The tenant of that buyer, or the name under which gateways know the owner of a personal key.
    pub tenant: String,
    /// The name, which is unique among the tenant's keys that are not revoked.
    pub name: String,
    /// The SHA-256 hash of the secret.
    pub sha256: SecretHash,
    /// The last characters of the secret.
    pub hint: String,
    /// The models that the key can call. If empty, it can call every model.
    pub models: Vec<String>,
    /// The sites that may process the key's requests. If empty, every site may.
    pub sites: Vec<String>,
    /// The per-minute limits.
    pub limits: RateLimits,
    /// The spending limit.
    pub budget: Option<Budget>,
    /// When the key was created.
    pub created_ms: u64,
    /// When the key expires.
    pub expires_ms: Option<u64>,
    /// When the key was revoked.
    pub revoked_ms: Option<u64>,
    /// Whether a restore has suspended the key, because it may have been revoked after the backup was made.
    pub is_suspended: bool,
    /// The time of the latest reported use.
    pub last_used_ms: Option<u64>,
    /// The key's use since it was created.
    pub used: TokenCounts,
    /// For each [`BudgetPeriod`], the start of the latest period with any use, and the trillionths of a dollar spent in it.
    pub(crate) spent: [(u64, u128); 2],
    /// The recent days with any use.
    pub(crate) days: Since<5, Vec<KeyDay>>,
    /// The member who created the key, and whose removal revokes it.
    pub member: Since<6, Option<String>>,
    /// Whether a request that finds no capacity is rejected at once.
    pub no_wait: Since<6, bool>,
    /// Whether the key is denied files, batches and the data of other keys.
    pub inference_only: Since<6, bool>,
    /// The restrictions that an administrator or an operator has set, which `member` cannot lift.
    pub(crate) imposed: Since<7, Option<Box<KeyChange>>>,
    /// Whether the key was revoked with its member, so that its batches continue.
    pub finishes_batches: Since<7, bool>,
    /// Set for a personal key, whose owner is `member`.
    pub team: Since<8, Option<Box<KeyTeam>>>,
}

/// The team that a personal key is charged to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyTeam {
    /// The team and those above it, each with its limits.
    pub line: Vec<(String, RateLimits)>,
    /// When the key ends, unless the membership is confirmed before.
    pub ends_ms: Option<u64>,
}

impl KeyTeam {
    /// The name of the team.
    pub fn name(&self) -> &str {
        self.line.first().map_or("", |(name, _)| name)
    }

    pub(crate) fn has_lapsed(&self, now_ms: u64) -> bool {
        self.ends_ms.is_some_and(|at_ms| at_ms <= now_ms)
    }
}

/// The use of a key on one day.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyDay {
    /// The start of the day in UTC.
    pub start_ms: u64,
    /// The number of requests.
    pub requests: u64,
    /// The number of tokens of all types.
    pub tokens: u64,
    /// The cost, in trillionths of a dollar.
    pub picos: u128,
}

/// A spending limit that resets at the start of each period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    /// The limit.
    pub amount_micros: u64,
    /// The period.
    pub period: BudgetPeriod,
}

/// The period of a budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BudgetPeriod {
    /// A day in UTC.
    Day,
    /// A calendar month in UTC.
    Month,
}

/// Whether a key works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// Gateways accept the key.
    Active,
    /// The key's expiry time has passed.
    Expired,
    /// The key was revoked.
    Revoked,
    /// An operator has not confirmed the key since a restore.
    Suspended,
}

/// New settings for a key. A field that is `None` keeps its value, and `Some(None)` removes a limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyChange {
    /// See [`ApiKey::models`].
    pub models: Option<Vec<String>>,
    /// See [`ApiKey::sites`].
    pub sites: Option<Vec<String>>,
    /// See [`RateLimits::requests_per_minute`].
    pub requests_per_minute: Option<Option<u64>>,
    /// See [`RateLimits::tokens_per_minute`].
    pub tokens_per_minute: Option<Option<u64>>,
    /// See [`ApiKey::budget`].
    pub budget: Option<Option<Budget>>,
    /// See [`ApiKey::expires_ms`].
    pub expires_ms: Option<Option<u64>>,
    /// See [`ApiKey::no_wait`].
    pub no_wait: Since<6, Option<bool>>,
    /// See [`ApiKey::inference_only`].
    pub inference_only: Since<6, Option<bool>>,
}

impl ApiKey {
    /// Whether the key works at this time.
    pub fn state(&self, now_ms: u64) -> KeyState {
        if self.revoked_ms.is_some() {
            KeyState::Revoked
        } else if self.is_suspended {
            KeyState::Suspended
        } else if self.valid_until_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            KeyState::Expired
        } else {
            KeyState::Active
        }
    }

    /// When the key expires, or ends because its owner's membership is no longer confirmed.
    pub fn valid_until_ms(&self) -> Option<u64> {
        self.expires_ms.into_iter().chain(self.team.as_ref().and_then(|team| team.ends_ms)).min()
    }

    /// The amount spent in the period that contains `now_ms`, rounded down.
    pub fn spent_micros(&self, period: BudgetPeriod, now_ms: u64) -> u64 {
        let (start_ms, picos) = self.spent[period as usize];
        let picos = if start_ms == period.start_ms(now_ms) { picos } else { 0 };
        u64::try_from(picos / PICOS_PER_MICRO).unwrap_or(u64::MAX)
    }

    /// Counts reported use. A late report does not count against the budget of a later period.
    pub(crate) fn spend(&mut self, counts: &TokenCounts, picos: u128, at_ms: u64) {
        self.used.add(counts);
        self.last_used_ms = self.last_used_ms.max(Some(at_ms));
        for period in BudgetPeriod::ALL {
            let (start_ms, spent) = (period.start_ms(at_ms), &mut self.spent[period as usize]);
            if start_ms > spent.0 {
                *spent = (start_ms, 0);
            }
            if start_ms == spent.0 {
                spent.1 += picos;
            }
        }
    }

    /// Takes back use that has turned out to be free.
    pub(crate) fn refund(&mut self, counts: TokenCounts, picos: u128, at_ms: u64) {
        self.used.take(&mut { counts });
        for (period, (start_ms, spent)) in BudgetPeriod::ALL.into_iter().zip(&mut self.spent) {
            if *start_ms == period.start_ms(at_ms) {
                *spent = spent.saturating_sub(picos);
            }
        }
        let start_ms = BudgetPeriod::Day.start_ms(at_ms);
        if let Some(day) = self.days.iter_mut().find(|day| day.start_ms == start_ms) {
            day.requests = day.requests.saturating_sub(counts.requests);
            day.tokens = day.tokens.saturating_sub(counts.by_type().iter().sum());
            day.picos = day.picos.saturating_sub(picos);
        }
    }

    /// Whether the key may call a model by this name. `model` is what the name stands for.
    pub fn allows(&self, name: &str, model: &str) -> bool {
        self.models.is_empty() || self.models.iter().any(|own| own == name || own == model)
    }

    /// Records the restrictions in an administrator's change, and forgets those that it removes.
    pub(crate) fn impose(&mut self, change: &KeyChange) {
        fn latest<T: Clone + Default + PartialEq>(old: Option<T>, new: &Option<T>) -> Option<T> {
            new.clone().or(old).filter(|value| *value != T::default())
        }
        let old = *self.imposed.take().unwrap_or_default();
        let new = KeyChange {
            models: latest(old.models, &change.models),
            sites: latest(old.sites, &change.sites),
            requests_per_minute: latest(old.requests_per_minute, &change.requests_per_minute),
            tokens_per_minute: latest(old.tokens_per_minute, &change.tokens_per_minute),
            budget: latest(old.budget, &change.budget),
            expires_ms: latest(old.expires_ms, &change.expires_ms),
            no_wait: Since(None),
            inference_only: Since(latest(*old.inference_only, &change.inference_only)),
        };
        *self.imposed = (new != KeyChange::default()).then(|| Box::new(new));
    }

    /// Whether a change keeps the key within its imposed restrictions.
    pub(crate) fn permits(&self, change: &KeyChange) -> bool {
        fn keeps<T>(imposed: &Option<T>, new: &Option<T>, test: fn(&T, &T) -> bool) -> bool {
            imposed.as_ref().zip(new.as_ref()).is_none_or(|(imposed, new)| test(imposed, new))
        }
        let Some(imposed) = self.imposed.as_deref() else { return true };
        let among = |all: &Vec<String>, new: &Vec<String>| {
            !new.is_empty() && new.iter().all(|name| all.contains(name))
        };
        let at_most = |most: &Option<u64>, new: &Option<u64>| new.is_some() && new <= most;
        let within = |most: &Option<Budget>, new: &Option<Budget>| {
            most.zip(*new).is_some_and(|(most, new)| {
                new.period == most.period && new.amount_micros <= most.amount_micros
            })
        };
        keeps(&imposed.models, &change.models, among)
            && keeps(&imposed.sites, &change.sites, among)
            && keeps(&imposed.requests_per_minute, &change.requests_per_minute, at_most)
            && keeps(&imposed.tokens_per_minute, &change.tokens_per_minute, at_most)
            && keeps(&imposed.expires_ms, &change.expires_ms, at_most)
            && keeps(&imposed.budget, &change.budget, within)
            && keeps(&imposed.inference_only, &change.inference_only, |_, new| *new)
    }

    /// The use on each of the last 31 days, oldest first.
    pub fn recent_days(&self, now_ms: u64) -> impl Iterator<Item = KeyDay> {
        let today = now_ms / DAY_MS;
        (today.saturating_sub(DAYS - 1)..=today).map(|day| {
            let empty = KeyDay { start_ms: day * DAY_MS, ..KeyDay::default() };
            self.days.iter().copied().find(|used| used.start_ms == empty.start_ms).unwrap_or(empty)
        })
    }

    /// Adds reported use to its day, and forgets the days that are too old.
    pub(crate) fn add_to_day(&mut self, counts: &TokenCounts, picos: u128, at_ms: u64) {
        let start_ms = BudgetPeriod::Day.start_ms(at_ms);
        let known = self.days.iter().rposition(|day| day.start_ms == start_ms);
        let mut day =
            known.map_or(KeyDay { start_ms, ..KeyDay::default() }, |at| self.days.remove(at));
        day.requests = day.requests.saturating_add(counts.requests);
        day.tokens = [counts.input_tokens, counts.cached_tokens, counts.output_tokens]
            .into_iter()
            .fold(day.tokens, u64::saturating_add);
        day.picos += picos;
        self.days.retain(|other| other.start_ms + DAYS * DAY_MS > start_ms);
        self.days.push(day);
    }

    pub(crate) fn change(&mut self, change: &KeyChange) {
        for (names, new) in [(&mut self.models, &change.models), (&mut self.sites, &change.sites)] {
            if let Some(new) = new {
                names.clone_from(new);
                names.sort_unstable();
                names.dedup();
            }
        }
        let RateLimits { requests_per_minute, tokens_per_minute } = self.limits;
        self.limits = RateLimits {
            requests_per_minute: change.requests_per_minute.unwrap_or(requests_per_minute),
            tokens_per_minute: change.tokens_per_minute.unwrap_or(tokens_per_minute),
        };
        self.budget = change.budget.unwrap_or(self.budget);
        self.expires_ms = change.expires_ms.unwrap_or(self.expires_ms);
        *self.no_wait = change.no_wait.unwrap_or(*self.no_wait);
        *self.inference_only = change.inference_only.unwrap_or(*self.inference_only);
    }
}

impl KeyChange {
    pub(crate) fn validate(&self, now_ms: u64) -> Result<(), FieldError> {
        let models = self.models.as_deref().unwrap_or_default();
        rules::range("models", models.len() as u64, 0, NAMES)?;
        models.iter().try_for_each(|model| rules::model_name("models", model))?;
        let sites = self.sites.as_deref().unwrap_or_default();
        rules::range("sites", sites.len() as u64, 0, NAMES)?;
        sites.iter().try_for_each(|site| line("sites", site, 256))?;
        let limits = RateLimits {
            requests_per_minute: self.requests_per_minute.flatten(),
            tokens_per_minute: self.tokens_per_minute.flatten(),
        };
        limits.validate()?;
        let amount_micros = self.budget.flatten().map_or(0, |budget| budget.amount_micros);
        rules::bounds("budget", Unit::MicroDollar, amount_micros, 0, MAX_MICROS)?;
        match self.expires_ms.flatten() {
            Some(at_ms) if at_ms <= now_ms => {
                Err(FieldError::invalid("expires", Problem::ExpiryInPast))
            }
            Some(at_ms) => rules::time("expires", at_ms - now_ms, 0, 36_525 * DAY_MS),
            None => Ok(()),
        }
    }
}

impl BudgetPeriod {
    /// All periods.
    pub const ALL: [BudgetPeriod; 2] = [BudgetPeriod::Day, BudgetPeriod::Month];

    /// The word that users write.
    pub fn as_str(self) -> &'static str {
        match self {
            BudgetPeriod::Day => "day",
            BudgetPeriod::Month => "month",
        }
    }

    /// The start of the period that contains `unix_ms`.
    pub fn start_ms(self, unix_ms: u64) -> u64 {
        match self {
            BudgetPeriod::Day => unix_ms - unix_ms % DAY_MS,
            BudgetPeriod::Month => month_start_ms(unix_ms),
        }
    }
}

impl KeyState {
    /// The word that users see.
    pub fn as_str(self) -> &'static str {
        match self {
            KeyState::Active => "active",
            KeyState::Expired => "expired",
            KeyState::Revoked => "revoked",
            KeyState::Suspended => "suspended",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_keeps_31_days_and_adds_a_late_report_to_its_own_day() {
        let (mut key, counts) =
            (ApiKey::default(), TokenCounts { requests: 1, ..Default::default() });
        (0..99).chain([97]).for_each(|day| key.add_to_day(&counts, 5, day * DAY_MS + 1));
        let shown: Vec<u128> = key.recent_days(99 * DAY_MS).map(|day| day.picos).collect();
        assert_eq!((key.days.len(), shown.len(), &shown[27..]), (31, 31, &[5, 10, 5, 0][..]));
    }
}
