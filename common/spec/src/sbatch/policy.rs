//! Applies a queue's limits and defaults to Slurm's options.
//!
//! The server also enforces the limits and applies the defaults. They are needed here because they determine which
//! partition a job uses, and on how many nodes it fits.

use rowen_api::v1::{QueueNodes, QueuePolicy};

use super::{
    options::Options,
    size::{Memory, Wanted},
    values,
};
use crate::{Problem, duration_text};

/// The time limit of a job that requests an unlimited time. Without a limit, the job would receive the queue's default.
const UNLIMITED_S: u64 = 365 * 86_400;

/// Rejects a job whose account or time limit the queue does not accept, with Slurm's messages.
pub(super) fn check(options: &Options, queue: &QueueNodes) -> Result<(), Problem> {
    let name = &queue.queue;
    if queue.rejects_account {
        let cause = match queue.foreign_team.as_str() {
            "" => format!(
                "partition {name} does not accept the job's account; specify an allowed account that you belong to, or \
                 another partition"
            ),
            team => format!(
                "you are not a member of team {team}; `rowen team list --mine` lists your teams"
            ),
        };
        let text = format!("Invalid account or account/partition combination specified: {cause}");
        return Err(options.problem(if options.has("account") { "account" } else { "" }, text));
    }
    if queue.rejects_user {
        let text = format!(
            "User's group not permitted to use this partition: the members of partition {name} include neither you nor \
             the job's account; specify another partition or account"
        );
        return Err(options.problem(if options.has("partition") { "partition" } else { "" }, text));
    }
    let max_ms = queue.policy.as_ref().map_or(0, |policy| policy.max_time_ms);
    let Ok(Some(limit)) = options.read("time", values::seconds) else { return Ok(()) };
    if max_ms == 0 || limit.is_some_and(|seconds| seconds.saturating_mul(1_000) <= max_ms) {
        return Ok(());
    }
    let text = format!(
        "Requested time limit is invalid (missing or exceeds some limit): partition {name} allows at most {}{}",
        duration_text(max_ms),
        if options.has("time-min") { ", and --time-min does not lower the limit" } else { "" }
    );
    Err(options.problem("time", text))
}

/// The time limit in seconds that replaces `--time=0`, if the queue would otherwise set one.
pub(super) fn unlimited_s(options: &Options, policy: &QueuePolicy) -> Option<u64> {
    let is_unlimited = options.read("time", values::seconds) == Ok(Some(None));
    (is_unlimited && policy.default_time_ms.max(policy.max_time_ms) > 0).then_some(UNLIMITED_S)
}

/// Adds the default CPUs and memory to a component that requests none.
pub(super) fn with_defaults(wanted: &Wanted, options: &Options, policy: &QueuePolicy) -> Wanted {
    let mut wanted = wanted.clone();
    let has_gpus = wanted.on(1, None).gpus > 0;
    if has_gpus && wanted.cpus_per_task.or(wanted.cpus_per_gpu).is_none() {
        wanted.cpus_per_gpu = Some(policy.default_cpus_per_gpu).filter(|cpus| *cpus > 0);
    }
    let defaults = [
        (if has_gpus { policy.default_memory_per_gpu_mib } else { 0 }, Memory::Gpu as fn(_) -> _),
        (policy.default_memory_per_node_mib, Memory::Node),
        (policy.default_memory_per_cpu_mib, Memory::Cpu),
    ];
    let default = defaults.into_iter().find(|(mib, _)| *mib > 0).map(|(mib, kind)| kind(mib));
    // A gang expresses `--mem=0` by claiming no memory, which the server would replace with the default.
    let default = default.map(|memory| if options.has("mem") { Memory::Node(0) } else { memory });
    wanted.memory = wanted.memory.or(default);
    wanted
}
