//! What the promises to leases mean for the jobs and fillers on a node.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{Earlier, NodeId},
    scheduler::{
        claims::{Claims, Promise},
        index::End,
        jobs::{Job, JobSpec},
        nodes::{Allocation, Node, Owner},
        queues::reservation::CLEAR_MS,
    },
};

impl Cluster {
    pub(crate) fn promises_of(&self, node: NodeId) -> &[Promise] {
        self.has_promises()
            .then(|| self.pos_of(node))
            .flatten()
            .map_or(&[], |pos| self.promises(pos))
    }

    /// When the next lease closes a node to others. That may be in the past.
    pub fn sold_from_ms(&self, node: NodeId) -> Option<u64> {
        self.promises_of(node).iter().map(|promise| promise.take_ms).min()
    }

    /// When a job that starts now could have left its nodes for a lease. It may not start where a lease begins earlier.
    pub fn leaves_for_lease_ms(&self, spec: &JobSpec) -> u64 {
        match self.has(Earlier::LeasePreemption) {
            true => self.meta.now_ms + spec.notice_ms + CLEAR_MS,
            false => End::of_new(spec, self.meta.now_ms).unwrap_or(u64::MAX),
        }
    }

    /// When the grace period of a running job begins because a lease takes one of its nodes. `None`: no lease does so
    /// before the job's time limit.
    pub fn preempted_for_lease_ms(&self, job: &Job) -> Option<u64> {
        let may_be =
            self.has_promises() && self.has(Earlier::LeasePreemption) && !job.spec.is_leased();
        let own = self.allocations.get(job.allocation.filter(|_| may_be)?)?;
        let take_ms =
            self.reach(own).into_iter().filter_map(|node| self.sold_from_ms(node)).min()?;
        let is_in_the_way =
            own.stop.is_none() && self.gone_by(own).is_none_or(|by_ms| by_ms > take_ms);
        is_in_the_way.then(|| take_ms.saturating_sub(own.notice_ms + CLEAR_MS))
    }

    /// Whether a lease wants a node before a new instance of a filler has been there for `stay_ms`.
    pub fn is_sold_within(&self, node: NodeId, stay_ms: u64) -> bool {
        self.sold_from_ms(node)
            .is_some_and(|take_ms| self.meta.now_ms + stay_ms + CLEAR_MS >= take_ms)
    }

    /// Whether a job may be given GPUs of a node now. A leased node is open only to its tenant's jobs.
    pub(crate) fn is_open_to(&self, node: &Node, spec: &JobSpec) -> bool {
        !*node.is_late && self.is_usable_by(node, spec)
    }

    /// Like [`Cluster::is_open_to`], but the node may be late.
    pub(crate) fn is_usable_by(&self, node: &Node, spec: &JobSpec) -> bool {
        match spec.is_leased() {
            true => node.in_service() && self.is_leased_to(node, &spec.tenant),
            false => node.is_usable() && (node.takes_jobs() || planted(Bug::GuestRunsJobs)),
        }
    }

    /// Whether an allocation is a job in the queue of leased nodes.
    pub(crate) fn is_leased(&self, allocation: &Allocation) -> bool {
        let Owner::Gang { job, .. } = allocation.owner else { return false };
        self.jobs.get(job).is_some_and(|job| job.spec.is_leased())
    }

    /// How long the fillers and preemptible jobs on these nodes take to stop, from now.
    pub fn clear_ms(&self, nodes: &[NodeId]) -> u64 {
        let owners = nodes.iter().filter_map(|id| self.nodes.get(*id)).flat_map(Node::owners);
        let guests =
            owners.filter(|id| !self.is_gang(*id)).filter_map(|id| self.allocations.get(id));
        guests.map(|one| one.notice_ms + CLEAR_MS).max().unwrap_or(0)
    }

    /// The same for the filler with the longest notice.
    pub fn longest_clear_ms(&self) -> u64 {
        self.fillers.values().map(|filler| filler.spec.notice_ms + CLEAR_MS).max().unwrap_or(0)
    }

    /// The same for the preemptible job with the longest grace period. Extra replicas do not affect sales.
    pub fn longest_job_clear_ms(&self) -> u64 {
        let all = self.has_cpu_tasks().then(|| self.allocations.values()).into_iter().flatten();
        all.filter(|one| one.resources.preemptible && !one.resources.is_extra())
            .map(|one| one.notice_ms + CLEAR_MS)
            .max()
            .unwrap_or(0)
    }
}
