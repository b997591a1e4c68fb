//! The rules for the Unix accounts of tasks that the leader and the agents must apply alike.

use crate::v1::{DesiredTask, OwnerKind};

/// The value of `{user}` for filler instances, which belong to no person.
pub const FILLER_USER: &str = "rowen-filler";
/// The queue of jobs that run on leased nodes.
const LEASED_QUEUE: &str = "@leased";

/// The account that a value of `--task-user` selects for a task's `tenant` and `user`.
pub fn expand(rule: &str, tenant: &str, user: &str) -> String {
    let user = if user.is_empty() { FILLER_USER } else { user };
    // Replace both placeholders in one pass, so that `{user}` in a tenant's name is not expanded.
    let parts = rule.split("{tenant}").map(|part| part.replace("{user}", user));
    parts.collect::<Vec<_>>().join(tenant)
}

/// Whether the task is a buyer's SSH server or job.
pub fn is_buyers(task: &DesiredTask) -> bool {
    let is_ssh = task.owner.as_ref().is_some_and(|owner| owner.kind() == OwnerKind::Lease);
    is_ssh || task.queue == LEASED_QUEUE || task.billed_hourly
}
