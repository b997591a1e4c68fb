//! Decides which replicas of a job are *peers*, which can open each other's GPUs on a node, as NCCL requires.
//!
//! An open device file cannot be revoked. Only replicas that are launched together and restart together are therefore
//! peers. Like a worker of a gang, a replica that has exited keeps its GPUs until no task can open them any more.

use crate::{
    Cluster,
    model::{AllocationId, Earlier, NodeId, Outcome},
    scheduler::{
        jobs::{Job, JobState},
        nodes::Allocation,
    },
};

impl Cluster {
    /// The peer group of a member's new allocation, `own`. The components of a batch job have none, because each can be
    /// canceled alone.
    pub(crate) fn peer_group(&self, member: &Job, own: AllocationId) -> Option<AllocationId> {
        let (job, role) = self.role_of(member).filter(|_| self.has(Earlier::SharedChannels))?;
        if role.restarts_alone || role.resources.is_cpu_only() || job.spec.runs_once() {
            return None;
        }
        let group = self
            .tasks_of(job.id)
            .filter(|row| self.role_of(row).is_some_and(|(_, other)| other.after == role.after))
            .find_map(|row| *self.allocations.get(row.allocation?)?.service.peer_group);
        group.or(Some(own))
    }

    /// Whether all tasks of an allocation have ended, but a peer can still open its GPUs.
    pub(crate) fn awaits_peers(&self, own: &Allocation) -> bool {
        self.is_exited_peer(own)
            && own.tasks.iter().any(|task| !task.released && self.has_live_peer(own, task.node))
    }

    fn has_live_peer(&self, own: &Allocation, node: NodeId) -> bool {
        let mut tasks = self.peers_on(own, node).flat_map(|peer| self.tasks_at(peer, node));
        tasks.any(|task| task.phase.live())
    }

    /// Whether a member has exited, and keeps its GPUs only for its peers.
    pub fn has_exited(&self, member: &Job) -> bool {
        let own = member.allocation.and_then(|id| self.allocations.get(id));
        own.is_some_and(|own| self.is_exited_peer(own))
    }

    /// The number of a role's replicas that have completed, including those that still keep their GPUs.
    pub(crate) fn completed_replicas(&self, job: &Job, role: usize) -> u32 {
        let has_succeeded = |row: &&Job| {
            let goes_on = row.spec.control.requeue_at_limit && row.is_warned();
            row.stopping.is_none() && !goes_on && self.has_exited(row)
        };
        let ended = job.members.as_ref().map_or(0, |all| all.ended(role, JobState::Completed));
        ended + self.replicas_of(job, role).filter(has_succeeded).count() as u32
    }

    /// Releases the GPUs of a completed replica on the nodes where no peer can open them any more.
    pub(crate) fn release_unshared(&mut self, id: AllocationId, outcome: &mut Outcome) {
        let Some(own) = self.allocations.get(id) else { return };
        let has_completed = own.stop.is_none() && self.is_exited_peer(own);
        if !has_completed || !self.has(Earlier::EarlyRelease) {
            return;
        }
        let ranks = (0..).zip(&own.tasks).filter(|(_, task)| !self.has_live_peer(own, task.node));
        for rank in ranks.map(|(rank, _)| rank).collect::<Vec<_>>() {
            self.release_task(id, rank, outcome);
        }
    }

    /// Finishes the attempts that were waiting only for this task to end.
    pub(crate) fn release_peers(&mut self, id: AllocationId, rank: usize, outcome: &mut Outcome) {
        let own = self.allocations.get(id).expect("the caller looked it up");
        let (node, ended_ms) = (own.tasks[rank].node, own.tasks[rank].since_ms);
        for id in self.peers_on(own, node).map(|peer| peer.id).collect::<Vec<_>>() {
            let service = &mut self.allocations.get_mut(id).expect("it was just listed").service;
            *service.peer_ended_ms = ended_ms.max(*service.peer_ended_ms);
            if self.allocations.get(id).is_some_and(|peer| self.is_exited_peer(peer)) {
                self.gang_changed(id, 0, outcome);
            }
        }
    }

    fn is_exited_peer(&self, own: &Allocation) -> bool {
        own.service.peer_group.is_some() && self.tally(own).live == 0
    }

    fn peers_on(&self, own: &Allocation, node: NodeId) -> impl Iterator<Item = &Allocation> {
        let (id, group) = (own.id, *own.service.peer_group);
        let owners =
            group.and_then(|_| self.nodes.get(node)).into_iter().flat_map(|node| node.owners());
        owners
            .filter_map(|owner| self.allocations.get(owner))
            .filter(move |other| other.id != id && *other.service.peer_group == group)
    }
}
