//! Finds the QOS of the jobs that request none, and the limits of a QOS.

use std::collections::BTreeSet;

use rowen_state::model::LimitPeriod;

use super::{entry::Entry, limits::Limits};
use crate::FileError;

const NORMAL: &str = "normal";
/// The limits that are percentages in a QOS with the flag `Relative`.
const RELATIVE: [&str; 4] = ["GrpTRES", "MaxTRESPerUser", "MaxTRESPerJob", "MaxTRES"];

/// The QOS settings that an association has or inherits. A dump omits the inherited ones.
#[derive(Clone, Debug, Default)]
pub(super) struct Choice {
    default: Option<String>,
    allowed: BTreeSet<String>,
}

impl Choice {
    /// The settings of an association whose parent has these.
    pub(super) fn below(&self, entry: &Entry) -> Choice {
        let default = entry.get("DefaultQOS").filter(|name| !["", "-1"].contains(name));
        let list = entry.get("QOS").unwrap_or_default().to_lowercase();
        let names = Vec::from_iter(list.split(',').map(str::trim).filter(|name| !name.is_empty()));
        let is_change = names.iter().all(|name| name.starts_with(['+', '-']));
        let mut allowed = if is_change { self.allowed.clone() } else { BTreeSet::new() };
        for name in names {
            match name.strip_prefix('-') {
                Some(name) => allowed.remove(name),
                None => allowed.insert(name.trim_start_matches('+').to_owned()),
            };
        }
        Choice { default: default.map(str::to_lowercase).or_else(|| self.default.clone()), allowed }
    }

    /// The QOS of a job that requests none.
    pub(super) fn name(&self) -> &str {
        let only = self.allowed.first().filter(|_| self.allowed.len() == 1);
        self.default.as_ref().or(only).map_or(NORMAL, String::as_str)
    }
}

/// A QOS whose limits are converted.
#[derive(Clone, Debug, Default)]
pub(super) struct Qos {
    pub(super) limits: Limits,
    /// Whether its limits replace those of a partition's QOS.
    pub(super) is_over_partition: bool,
}

impl Qos {
    /// Removes the settings that have a counterpart from a QOS line.
    pub(super) fn take(entry: &mut Entry, period: LimitPeriod) -> Result<Qos, FileError> {
        let flags = entry.get("Flags").unwrap_or_default().to_lowercase();
        let has = |flag: &str| flags.split(',').any(|one| one.trim() == flag);
        let keys = RELATIVE.into_iter().filter(|_| has("relative"));
        let relative = Vec::from_iter(keys.filter_map(|key| Some((key, entry.take(key)?))));
        let limits = Limits::take_with_models(entry, period)?;
        for (key, list) in relative {
            entry.set(key, &format!("{list} in percent"));
        }
        entry.take_if("Flags", &["overpartqos"]);
        Ok(Qos { limits, is_over_partition: has("overpartqos") })
    }
}
