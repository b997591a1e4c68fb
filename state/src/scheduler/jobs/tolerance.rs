//! A job's tolerance: how long its tasks keep running on a node whose heartbeat timeout has expired.
//!
//! This module decides how much tolerance a job may have. The leader measures the time. See
//! `docs/designs/0014-witnesses.md`.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{FieldError, JobId, NodeId, Place, reasons::Problem},
    scheduler::{
        claims::Claims,
        jobs::{Job, JobSpec},
        nodes::{Liveness, Node},
    },
};

/// The longest tolerance that a queue can allow.
pub(crate) const MAX_TOLERANCE_MS: u64 = 3_600_000;

impl Cluster {
    /// Rejects a job that requests more tolerance than it may have.
    pub fn check_tolerance(&self, spec: &JobSpec) -> Result<(), FieldError> {
        let Some(limit_ms) = self.max_tolerance_ms(spec) else {
            return self.check_sold_tolerance(spec);
        };
        if *spec.control.tolerance_ms <= limit_ms {
            return Ok(());
        }
        let problem = Problem::ToleranceOverLimit { queue: spec.queue.clone(), limit_ms };
        Err(FieldError::invalid("tolerance", problem))
    }

    /// The tolerance of an attempt that starts now on `places`. Without a request, it is the cluster's default if the
    /// job spans several nodes.
    pub(crate) fn granted_tolerance_ms(&self, id: JobId, places: &[Place]) -> u64 {
        let job = self.jobs.get(id).expect("the caller looked it up");
        let default_ms = default_ms(self, &job.spec);
        let own = places.iter().map(|place| place.node);
        match default_ms > 0 && are_several(own.chain(nodes_of_peers(self, job))) {
            true => default_ms,
            false => self.requested_tolerance_ms(&job.spec),
        }
    }

    /// The tolerance that a job requests, within its queue's limit, which may have been lowered since the submission.
    pub(crate) fn requested_tolerance_ms(&self, spec: &JobSpec) -> u64 {
        match *spec.control.tolerance_ms {
            wanted_ms if wanted_ms == 0 || planted(Bug::ToleranceUncapped) => wanted_ms,
            wanted_ms => wanted_ms.min(self.max_tolerance_ms(spec).unwrap_or(0)),
        }
    }

    /// The limit of the job's queue. `None` for a job that is sold, which may not delay the end of a lease or of its credit.
    fn max_tolerance_ms(&self, spec: &JobSpec) -> Option<u64> {
        let is_sold = spec.is_leased() || self.hourly_payer(spec).is_some();
        let own_ms =
            self.queue_named(&spec.queue).and_then(|queue| queue.spec.tolerance_limit_ms());
        (!is_sold).then(|| own_ms.unwrap_or(self.meta.default_tolerance_ms()))
    }

    /// The unreachable nodes on which the job's attempt continues because of its tolerance.
    pub fn nodes_tolerated_by(&self, job: &Job) -> Vec<&Node> {
        let own = job.allocation.and_then(|id| self.allocations.get(id));
        let own = own.filter(|own| *own.service.tolerance_ms > 0);
        let tasks = own.iter().flat_map(|own| &own.tasks).filter(|task| task.phase.live());
        let mut nodes: Vec<&Node> = tasks
            .filter_map(|task| self.nodes.get(task.node))
            .filter(|node| node.liveness == Liveness::Silent && !node.witnessing.is_awaited)
            .collect();
        nodes.sort_by_key(|node| node.id);
        nodes.dedup_by_key(|node| node.id);
        nodes
    }
}

/// Gives the default tolerance to the replicas of a job that were bound before any peer on another node. Call this in the
/// entry that binds them all, because a tolerance must not change after a node has received it.
pub(crate) fn grant_to_first_replicas(cluster: &mut Cluster, id: JobId) {
    if cluster.meta.default_tolerance_ms() == 0 || !are_several(nodes_of_replicas(cluster, id)) {
        return;
    }
    let granted = |row: &Job| {
        let own = cluster.allocations.get(row.allocation?)?;
        let lacks_it = own.epoch == cluster.epoch() && *own.service.tolerance_ms == 0;
        lacks_it.then(|| (own.id, default_ms(cluster, &row.spec)))
    };
    for (own, ms) in cluster.tasks_of(id).filter_map(granted).collect::<Vec<_>>() {
        *cluster.allocations.get_mut(own).expect("looked up above").service.tolerance_ms = ms;
    }
}

/// The cluster's default within the queue's limit, or 0 if the job has made its own choice.
fn default_ms(cluster: &Cluster, spec: &JobSpec) -> u64 {
    match cluster.meta.default_tolerance_ms() {
        ms if ms == 0 || *spec.control.tolerance_ms > 0 || *spec.control.no_tolerance => 0,
        ms => ms.min(cluster.max_tolerance_ms(spec).unwrap_or(0)),
    }
}

fn nodes_of_peers<'a>(cluster: &'a Cluster, job: &Job) -> impl Iterator<Item = NodeId> + use<'a> {
    let whole = job.spec.is_replica().then(|| job.whole());
    whole.into_iter().flat_map(|id| nodes_of_replicas(cluster, id))
}

fn nodes_of_replicas(cluster: &Cluster, id: JobId) -> impl Iterator<Item = NodeId> {
    let bound = cluster.tasks_of(id).filter_map(|row| cluster.allocations.get(row.allocation?));
    bound.flat_map(|own| &own.tasks).map(|task| task.node)
}

fn are_several(mut nodes: impl Iterator<Item = NodeId>) -> bool {
    nodes.next().is_some_and(|first| nodes.any(|node| node != first))
}
