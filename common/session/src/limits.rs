//! How a submitter's soft resource limits (`ulimit`) reach a task. This module neither reads nor sets limits.
//!
//! The limits travel in a variable, because replicas of an older release would drop a new field.

use std::fmt;

use nix::sys::resource::Resource;

/// The variable that contains the text of [`Limits`]. Tasks do not receive it.
pub const VARIABLE: &str = "ROWEN_LIMITS";
/// The entry that marks limits which the user has named.
const REQUESTED: &str = "requested";

/// The limits that can be propagated, with Slurm's names for them.
const RESOURCES: [(&str, Resource); 10] = [
    ("AS", Resource::RLIMIT_AS),
    ("CORE", Resource::RLIMIT_CORE),
    ("CPU", Resource::RLIMIT_CPU),
    ("DATA", Resource::RLIMIT_DATA),
    ("FSIZE", Resource::RLIMIT_FSIZE),
    ("MEMLOCK", Resource::RLIMIT_MEMLOCK),
    ("NOFILE", Resource::RLIMIT_NOFILE),
    ("NPROC", Resource::RLIMIT_NPROC),
    ("RSS", Resource::RLIMIT_RSS),
    ("STACK", Resource::RLIMIT_STACK),
];

/// The soft limits for a process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// The name, the resource and the value of each limit.
    pub soft: Vec<(&'static str, Resource, u64)>,
    /// Whether the user has named the limits, and is therefore warned if a hard limit is lower.
    pub is_requested: bool,
}

impl Limits {
    /// Selects the limits that `list` names, in the syntax of Slurm's `--propagate`. `current` returns their values.
    ///
    /// Without a list, locked memory is omitted. A task starts with as much as its node allows, and RDMA fails with the
    /// few megabytes that a login shell has.
    pub fn select(
        list: Option<&str>,
        current: impl Fn(Resource) -> Option<u64>,
    ) -> Result<Limits, String> {
        let uppercase = list.unwrap_or_default().to_ascii_uppercase();
        let words = uppercase.split([',', ' ']).filter(|word| !word.is_empty());
        let words: Vec<&str> = words.map(|word| word.trim_start_matches("RLIMIT_")).collect();
        let names = RESOURCES.map(|(name, _)| name);
        let is_all = words.is_empty() || words == ["ALL"];
        if let Some(word) = words.iter().find(|word| !names.contains(word))
            && !is_all
            && words != ["NONE"]
        {
            let names = names.join(", ");
            return Err(format!("{word:?} is not a limit; use ALL, NONE, or a list of {names}"));
        }
        let is_selected = |(name, resource): &(&str, Resource)| match list {
            None => *resource != Resource::RLIMIT_MEMLOCK,
            Some(_) => is_all || words.contains(name),
        };
        let selected = RESOURCES.into_iter().filter(is_selected);
        let soft =
            selected.filter_map(|(name, resource)| Some((name, resource, current(resource)?)));
        Ok(Limits { soft: soft.collect(), is_requested: list.is_some() })
    }

    /// Parses the value of [`VARIABLE`]. Unknown entries are skipped, so that a later release can add some.
    pub fn parse(text: &str) -> Limits {
        let limit = |(name, resource): (&'static str, Resource)| {
            let value =
                text.split(',').find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
            Some((name, resource, value?.parse().ok()?))
        };
        Limits {
            soft: RESOURCES.into_iter().filter_map(limit).collect(),
            is_requested: text.split(',').any(|entry| entry == REQUESTED),
        }
    }
}

impl fmt::Display for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = self.soft.iter().map(|(name, _, value)| format!("{name}={value}"));
        let entries = entries.chain(self.is_requested.then(|| REQUESTED.to_owned()));
        f.write_str(&entries.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn locked_memory_is_propagated_only_on_request() {
        let check = |list: Option<&str>, expect: &str| {
            let limits = Limits::select(list, |_| Some(1)).unwrap();
            assert_eq!(limits.to_string().replace("=1", ""), expect, "{list:?}");
        };
        check(None, "AS,CORE,CPU,DATA,FSIZE,NOFILE,NPROC,RSS,STACK");
        check(Some(""), "AS,CORE,CPU,DATA,FSIZE,MEMLOCK,NOFILE,NPROC,RSS,STACK,requested");
        check(Some("all"), "AS,CORE,CPU,DATA,FSIZE,MEMLOCK,NOFILE,NPROC,RSS,STACK,requested");
        check(Some("stack,RLIMIT_MEMLOCK"), "MEMLOCK,STACK,requested");
        check(Some("NONE"), "requested");
        for wrong in ["STAK", "NONE,STACK"] {
            assert!(Limits::select(Some(wrong), |_| Some(1)).is_err(), "{wrong}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..ProptestConfig::default() })]

        #[test]
        fn limits_survive_their_text(list in "((AS|CORE|CPU|RSS|MEMLOCK),){0,4}", value: u64, is_listed: bool) {
            let limits = Limits::select(is_listed.then_some(list.as_str()), |_| Some(value)).unwrap();
            prop_assert_eq!(Limits::parse(&format!("NEW=1,{limits}")), limits);
        }
    }
}
