//! Finds why a task ended in its agent's message, for agents up to 0.5.0 and for entries up to cluster version 6.
//! Also has the phrases that apply compares with stored text.
//!
//! **Never change these rules.** They decide what apply does with such entries, and so they affect the state hash.

use crate::model::reasons::EndCause;

/// The prefix of the reason of a job whose attempt is stopping.
pub(crate) const STOPPING: &str = "stopping: ";
/// The reason of a cordon that follows Kubernetes. Apply stores and compares it in every version, so never reword it.
pub(crate) const CORDONED: &str = "cordoned in Kubernetes";
pub(crate) const NOT_LAUNCHED: &str = "it could not be launched: ";

/// The cause of a task that has exited.
pub(crate) fn of_exit(message: &str) -> EndCause {
    match () {
        () if message.contains("out of memory") => EndCause::OutOfMemory,
        () if message.contains("killed by") => EndCause::Signal,
        () => EndCause::Other,
    }
}

pub(crate) fn of_launch(error: &str) -> EndCause {
    let is_missing = error.strip_prefix("task-user: ").is_some_and(|problem| {
        problem.starts_with("this node has no user ") || problem.contains(" has UID ")
    });
    match () {
        () if is_missing => EndCause::NoAccount,
        () if error.starts_with("task-user:") => EndCause::AccountFailed,
        () => EndCause::NotLaunched,
    }
}

/// The error in the message of a failed launch, which a node's reason repeats.
pub(crate) fn launch_error(message: &str) -> &str {
    message.strip_prefix(NOT_LAUNCHED).unwrap_or(message)
}

/// The cause in a job's reason, without [`STOPPING`].
pub(crate) fn cause(reason: &str) -> &str {
    reason.trim_start_matches(STOPPING)
}
