//! Finds the *holders* of limits and usage: the queues, and the accounts of teams. They share one range of IDs.
//!
//! Guarantees and policies belong only to queues, so the code for those uses [`Cluster::queue_line`] instead.

use crate::{
    Cluster,
    model::QueueId,
    scheduler::{jobs::JobSpec, queues::Queue},
};

/// Everything that a job is charged to: its queue and those above it, and then its team and those above that.
pub fn of_job<'c>(cluster: &'c Cluster, spec: &JobSpec) -> Vec<&'c Queue> {
    let mut line = cluster.queue_line(&spec.queue);
    if let Some(team) = &*spec.team {
        line.extend(cluster.teams.line(team));
    }
    line
}

pub(crate) fn ids(cluster: &Cluster, spec: &JobSpec) -> Vec<QueueId> {
    of_job(cluster, spec).iter().map(|holder| holder.id).collect()
}

/// All queues, and then the accounts of all teams.
pub fn all(cluster: &Cluster) -> impl Iterator<Item = &Queue> {
    cluster.queues.values().chain(cluster.teams.accounts.values())
}

/// The queue or the team's account that has this ID.
pub fn get(cluster: &Cluster, id: QueueId) -> Option<&Queue> {
    cluster.queues.get(id).or_else(|| cluster.teams.account(id))
}

/// # Panics
/// If nothing has this ID.
pub(crate) fn get_mut(cluster: &mut Cluster, id: QueueId) -> &mut Queue {
    let is_queue = cluster.queues.contains(id);
    let table = if is_queue { &mut cluster.queues } else { &mut cluster.teams.accounts };
    table.get_mut(id).expect("the caller has looked it up")
}
