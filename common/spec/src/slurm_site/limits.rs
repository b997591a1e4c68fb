//! Converts the limits of Slurm's associations and QOS on the number, size and GPU time of jobs.

use rowen_state::{
    model::{LimitKind, LimitPeriod},
    scheduler::limits::{Limit, LimitSet, QueueLimits},
};

use super::entry::Entry;
use crate::FileError;

const MINUTE_MS: u64 = 60_000;

/// The limits of one line of a dump.
#[derive(Clone, Debug, Default)]
pub(super) struct Limits {
    /// The `Grp` limits, which all jobs of the account, user or QOS share.
    pub(super) group: LimitSet,
    /// The `GrpTRES` limits of single GPU models.
    pub(super) models: Vec<(String, u64)>,
    /// The `Max` limits, which apply to each user or job.
    pub(super) each_user: LimitSet,
}

impl Limits {
    /// Removes the limits that have a counterpart from an entry.
    pub(super) fn take(entry: &mut Entry, period: LimitPeriod) -> Result<Limits, FileError> {
        use LimitKind::{Budget, Gpus, JobGpus, JobNodes, Running, Submitted};
        let mut all = Limits::default();
        let counts = [
            (true, Running, &["GrpJobs"][..]),
            (true, Submitted, &["GrpSubmitJobs", "GrpSubmit"]),
            (false, Running, &["MaxJobsPerUser", "MaxJobsPU", "MaxJobs"]),
            (
                false,
                Submitted,
                &[
                    "MaxSubmitJobsPerUser",
                    "MaxSubmitJobsPU",
                    "MaxSubmitPU",
                    "MaxSubmitJobs",
                    "MaxSubmit",
                ],
            ),
        ];
        for (is_group, kind, keys) in counts {
            for key in keys {
                if !entry.take_if(key, &["-1"]) {
                    all.put(is_group, kind, entry.take_number::<u64>(key)?.map(Limit::from));
                }
            }
        }
        let resources = [
            (true, Gpus, "GrpTRES", "gres/gpu"),
            (false, Gpus, "MaxTRESPerUser", "gres/gpu"),
            (false, JobGpus, "MaxTRESPerJob", "gres/gpu"),
            (false, JobGpus, "MaxTRES", "gres/gpu"),
            (false, JobNodes, "MaxTRESPerJob", "node"),
            (false, JobNodes, "MaxTRES", "node"),
        ];
        for (is_group, kind, key, resource) in resources {
            let found = take_resources(entry, key, |name| name == resource)?;
            all.put(is_group, kind, found.first().map(|(_, most)| Limit::from(*most)));
        }
        let minutes = take_resources(entry, "GrpTRESMins", |name| name == "gres/gpu")?;
        let budget = |minutes: u64| Limit { most: Some(minutes.saturating_mul(MINUTE_MS)), period };
        all.put(true, Budget, minutes.first().map(|(_, minutes)| budget(*minutes)));
        Ok(all)
    }

    /// Like [`Limits::take`], for an account or a QOS, which can also limit single GPU models.
    pub(super) fn take_with_models(
        entry: &mut Entry,
        period: LimitPeriod,
    ) -> Result<Limits, FileError> {
        let model = |name: &str| {
            name.strip_prefix("gres/gpu:")
                .filter(|model| !super::nodes::is_mig_type(model))
                .map(str::to_owned)
        };
        let typed = take_resources(entry, "GrpTRES", |name| model(name).is_some())?;
        let models =
            typed.into_iter().filter_map(|(name, most)| Some((model(&name)?, most))).collect();
        Ok(Limits { models, ..Limits::take(entry, period)? })
    }

    fn put(&mut self, is_group: bool, kind: LimitKind, limit: Option<Limit>) {
        let set = if is_group { &mut self.group } else { &mut self.each_user };
        set.extend(limit.map(|limit| (kind, limit)));
    }
}

/// The limits of `first`, and those of `second` that it lacks. Slurm applies the first setting that it finds.
pub(super) fn or(first: &LimitSet, second: &LimitSet) -> LimitSet {
    second.iter().chain(first).map(|(kind, limit)| (*kind, *limit)).collect()
}

/// The lower limit of each kind. A user's `Grp` limits apply in addition to the `Max` limits.
pub(super) fn lowest(first: &LimitSet, second: &LimitSet) -> LimitSet {
    let mut all = or(first, second);
    for (kind, limit) in &mut all {
        limit.most = limit.most.min(second.get(kind).map_or(limit.most, |other| other.most));
    }
    all
}

/// Removes the selected resources from a TRES list, and returns their lowercase names and limits. -1 means no limit.
fn take_resources(
    entry: &mut Entry,
    key: &str,
    is_selected: impl Fn(&str) -> bool,
) -> Result<Vec<(String, u64)>, FileError> {
    let (list, mut found, mut rest) = (entry.take(key).unwrap_or_default(), Vec::new(), Vec::new());
    for item in
        list.split(',').map(str::trim).filter(|item| !item.is_empty() && !item.ends_with("=-1"))
    {
        let invalid = || entry.error(key, format!("{item:?} is not a limit such as gres/gpu=8"));
        let (name, count) = item.split_once('=').ok_or_else(invalid)?;
        match name.to_ascii_lowercase() {
            name if is_selected(&name) => found.push((name, entry.number(key, count)?)),
            _ => rest.push(item),
        }
    }
    if !rest.is_empty() {
        entry.set(key, &rest.join(","));
    }
    Ok(found)
}

/// The period of all budgets, from the settings of `slurm.conf` that reset or decay usage.
pub(super) fn budget_period(conf: &Entry) -> Result<LimitPeriod, String> {
    let text = conf.get("PriorityUsageResetPeriod").unwrap_or("none");
    match text.to_lowercase().as_str() {
        "monthly" => Ok(LimitPeriod::Month),
        "quarterly" => Ok(LimitPeriod::Quarter),
        "none" | "now" | "daily" | "weekly" | "yearly" => Ok(LimitPeriod::Total),
        _ => Err(format!(
            "PriorityUsageResetPeriod: {text:?} is not a period; use NONE, NOW, DAILY, WEEKLY, MONTHLY, QUARTERLY or YEARLY"
        )),
    }
}

/// Whether `AccountingStorageEnforce` includes one of these checks.
pub(super) fn enforces(conf: &Entry, checks: &[&str]) -> bool {
    let list = conf.get("AccountingStorageEnforce").unwrap_or_default().to_lowercase();
    list.split(',').map(str::trim).any(|word| word == "all" || checks.contains(&word))
}

/// Says where the converted limits are stricter than at the Slurm site.
pub(super) fn differences(conf: &Entry, queues: &[&QueueLimits]) -> Vec<String> {
    let setting = |key| conf.get(key).unwrap_or_default().to_lowercase();
    let is_enforced = enforces(conf, &["limits", "safe"]);
    let mut sets = queues.iter().flat_map(|queue| queue.users.values().chain([&queue.total]));
    let has_budget = sets.any(|set| set.contains_key(&LimitKind::Budget));
    let half_life = setting("PriorityDecayHalfLife");
    let all = [
        (
            !is_enforced && queues.iter().any(|queue| !queue.is_empty()),
            "imported the limits on jobs, although Slurm ignores them without AccountingStorageEnforce=limits",
        ),
        (
            has_budget,
            "each GrpTRESMins became a budget that starts unused, and jobs under it need a time limit",
        ),
        (
            has_budget
                && ["daily", "weekly", "yearly"]
                    .contains(&setting("PriorityUsageResetPeriod").as_str()),
            "budgets are never reset, because PriorityUsageResetPeriod is neither MONTHLY nor QUARTERLY; give them a period with --budget",
        ),
        (
            has_budget
                && (half_life.is_empty() || half_life.contains(|c| ('1'..='9').contains(&c))),
            "the usage of a budget does not decay, unlike with PriorityDecayHalfLife",
        ),
    ];
    all.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()).collect()
}
