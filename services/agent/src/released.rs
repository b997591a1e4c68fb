//! The phrases in the files of agents and shims up to 0.5.0, and their conversion to typed causes.
//!
//! The text in this file is frozen, because an agent's directory can still contain such files. Call a conversion only
//! where a file lacks the typed field.

pub(crate) use rowen_api::released::NOT_LAUNCHED;

use crate::cause::{EndCause, GpuFault, StopCause, StopKind};

/// Precedes the name of the signal in a task's exit message.
pub(crate) const KILLED_BY: &str = "killed by";
/// Begins the exit message of a task that lacked memory.
pub(crate) const OUT_OF_MEMORY: &str = "out of memory";
/// Ends the reason for a stop with [`StopCause::is_leaderless`]. A shim repeats the reason in the exit message.
pub(crate) const WITHOUT_LEADER: &str = " while no leader was available";
/// The reason in the notice that a job's steps receive when the job's own command has exited.
pub(crate) const COMMAND_EXITED: &str = "the job's command has exited";
/// Begins the fault of a GPU that NVML considers healthy but CUDA cannot use.
pub(crate) const UNSEEN: &str = "not visible to CUDA";
/// Begins the fault of a GPU that has disappeared.
pub(crate) const GONE: &str = "no longer listed by the driver";
/// Begins the problem of a GPU that has not registered with its fabric.
pub(crate) const UNREGISTERED: &str = "not registered with the NVLink fabric";

/// A launch has failed because of the task's Unix account.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AccountError {
    #[error("task-user: this node has no user {name}")]
    Missing { name: String },
    #[error(
        "task-user: {name} has UID {uid} on this node; tasks can run only as users with UID {first_uid} or higher"
    )]
    System { name: String, uid: u32, first_uid: u32 },
    #[error("task-user: the name service is not responding")]
    Timeout,
    #[error("task-user: cannot create a directory for {name}")]
    Directory { name: String },
    #[error("task-user: {name} cannot enter {}; allow all users to traverse the parents of --dir", dir.display())]
    Unreachable { name: String, dir: std::path::PathBuf },
    #[error(
        "task-user: the assigned ID {id} belongs to {name} on this node; run `rowen user set-accounts --ids`"
    )]
    IdInUse { id: u32, name: String },
    /// The leader's reason.
    #[error("task-user: {0}")]
    Refused(String),
}

/// The cause of a stop that has only a `reason`. `None` if the reason is empty, because the task ends by itself.
fn stop_cause(reason: &str) -> Option<StopCause> {
    let kind = match reason {
        "" => return None,
        "the node lease ran out"
        | "the machine is shutting down"
        | "the task's guard process died" => StopKind::NodeFailure,
        _ => leader_stop_kind(reason),
    };
    Some(StopCause { kind, is_leaderless: reason.ends_with(WITHOUT_LEADER) })
}

/// The kind of a stop or a deadline that has only the leader's `reason`.
pub(crate) fn leader_stop_kind(reason: &str) -> StopKind {
    const PHRASES: [(&str, StopKind); 14] = [
        ("needs the GPUs", StopKind::Preemption),
        ("lease of the node", StopKind::Preemption),
        ("a reservation of the node", StopKind::Preemption),
        ("a power limit", StopKind::Preemption),
        ("restored from a backup", StopKind::Preemption),
        ("the Slurm job of its guest node ends", StopKind::Preemption),
        ("time limit", StopKind::TimeLimit),
        ("requeued", StopKind::Requeue),
        ("cancelled", StopKind::Cancellation),
        ("nodes was lost", StopKind::NodeFailure),
        ("the node is being drained", StopKind::NodeFailure),
        ("GPUs is down", StopKind::NodeFailure),
        ("a worker failed", StopKind::JobFailure),
        ("stopped making progress", StopKind::JobFailure),
    ];
    let known = PHRASES.iter().find(|(phrase, _)| reason.contains(phrase));
    known.map_or(StopKind::Other, |(_, kind)| *kind)
}

/// Like [`stop_cause`], for the `reason` in a preemption notice.
pub(crate) fn notice_cause(reason: &str) -> Option<StopCause> {
    stop_cause(reason).filter(|_| reason != COMMAND_EXITED)
}

/// The causes in the `message` of a task's final status. The message separates a stop's reason from other text only if
/// the stop was leaderless, so no other stop is returned.
pub(crate) fn end_causes(message: &str, is_lost: bool) -> (EndCause, Option<StopCause>) {
    let cause = match message.strip_prefix(NOT_LAUNCHED).filter(|_| is_lost) {
        Some(error) => launch_cause(error),
        None if message.contains(OUT_OF_MEMORY) => EndCause::OutOfMemory,
        None if message.contains(KILLED_BY) => EndCause::Signal,
        None => EndCause::Other,
    };
    (cause, stop_cause(message).filter(|stop| stop.is_leaderless))
}

fn launch_cause(error: &str) -> EndCause {
    match error.strip_prefix("task-user:") {
        Some(rest) if rest.starts_with(" this node has no user ") || rest.contains(" has UID ") => {
            EndCause::NoAccount
        }
        Some(_) => EndCause::AccountFailed,
        None => EndCause::NotLaunched,
    }
}

/// The class of a GPU's `trouble`, as far as an agent depends on it.
pub(crate) fn gpu_fault(trouble: &str) -> Option<GpuFault> {
    match trouble {
        "" => None,
        _ if trouble.starts_with(GONE) => Some(GpuFault::Missing),
        _ if trouble.starts_with(UNSEEN) => Some(GpuFault::Unseen),
        _ => Some(GpuFault::Other),
    }
}

/// Whether release 0.3.0 recorded a GPU as missing. Only that release wrote the fault without an address.
pub(crate) fn is_missing_in_0_3(trouble: &str) -> bool {
    trouble == GONE
}

/// Whether a GPU whose fabric has this `problem` is registered.
pub(crate) fn is_registered(problem: Option<&str>) -> bool {
    !problem.is_some_and(|problem| problem.starts_with(UNREGISTERED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stops_of_a_released_agent_have_causes() {
        let check = |reason, kind, is_leaderless| {
            assert_eq!(stop_cause(reason), Some(StopCause { kind, is_leaderless }), "{reason}");
        };
        check("job 7 needs the GPUs", StopKind::Preemption, false);
        check("the Slurm job of its guest node ends", StopKind::Preemption, false);
        check("the node lease ran out", StopKind::NodeFailure, false);
        check("its time limit is over while no leader was available", StopKind::TimeLimit, true);
        check("no longer assigned to this node", StopKind::Other, false);
        assert_eq!(stop_cause(""), None);
    }
}
