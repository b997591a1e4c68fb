//! Tracks the limits that apply only to workers without GPUs: task slots, ports and the GPUs' shares of the cores. The
//! draft has the unclaimed cores and memory, as for all other workers.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use rowen_state::{
    Cluster,
    model::{JobId, reasons::Why},
    scheduler::{
        index::{CpuRoom, End, Host},
        jobs::{JobSpec, Resources},
        nodes::Node,
    },
};
use rowen_topology::NodePos;

use crate::{
    ask::Claim,
    capacity::overlay::Overlay,
    grant::{COMMIT_MS, Grant, NEVER, Placement},
};

/// The nodes' capacity for workers without GPUs, including the grants of this plan.
#[derive(Clone, Default)]
pub(crate) struct CpuRooms {
    /// By position. `None` if the node takes no such worker now.
    rooms: Vec<Option<CpuRoom>>,
    /// The times from which gangs need nodes exclusively.
    closes_ms: BTreeMap<NodePos, u64>,
    /// The nodes whose GPU shares this plan changes. Until the next plan, only apply knows whether a job borrows there.
    pub(crate) changing: BTreeSet<NodePos>,
    /// The workers that this plan starts on each node, with their ends.
    started: BTreeMap<NodePos, Vec<(u64, Resources)>>,
    /// The backfill reservations, in scheduling order.
    reserved: BTreeMap<NodePos, Vec<ReservedCores>>,
}

/// A part of a node that is reserved for a waiting job.
#[derive(Clone)]
pub(crate) struct ReservedCores {
    pub(crate) job: JobId,
    pub(crate) start_ms: u64,
    pub(crate) until_ms: u64,
    pub(crate) workers: u32,
    pub(crate) claim: Resources,
    /// The node's remaining capacity after that job has started.
    pub(crate) spare: CpuRoom,
}

impl ReservedCores {
    /// Subtracts the job's workers from `room` if they run at `at_ms`.
    fn take_at(&self, at_ms: u64, room: &mut CpuRoom) {
        if (self.start_ms..self.until_ms).contains(&at_ms) {
            (0..self.workers).for_each(|_| room.take(&self.claim));
        }
    }
}

impl CpuRooms {
    pub(crate) fn of(view: &Cluster) -> CpuRooms {
        let room = |pos| {
            let node = view.node_at(NodePos(pos));
            (node.schedulable() && node.takes_jobs() && view.spare_of(node.id).is_none())
                .then(|| view.cpu_room(node))
        };
        let mut all = CpuRooms {
            rooms: (0..view.index().node_count()).map(room).collect(),
            ..CpuRooms::default()
        };
        // A replica's pending placement from cluster version 5 sets no cores aside, and can outlast an upgrade.
        for row in view.pending_jobs_with_roles().flat_map(|job| view.tasks_of(job.id)) {
            let places = row.hold.iter().flat_map(|hold| &hold.places);
            let nodes = places.filter_map(|place| view.pos_of(place.node));
            all.close(nodes.filter(|pos| !view.node_at(*pos).holders().contains(&row.id)), 0);
        }
        all
    }

    /// The free rendezvous ports of all nodes.
    pub(crate) fn ports(&self) -> u32 {
        self.rooms.iter().flatten().map(|room| room.ports).sum()
    }

    /// Closes nodes to the workers that would still run at `from_ms`.
    pub(crate) fn close(&mut self, nodes: impl IntoIterator<Item = NodePos>, from_ms: u64) {
        for pos in nodes {
            let closes_ms = self.closes_ms.entry(pos).or_insert(from_ms);
            *closes_ms = from_ms.min(*closes_ms);
        }
    }

    /// Counts the grants of a gang or a replica.
    pub(crate) fn note(&mut self, claim: &Claim, on: &[Grant]) {
        // A spare node has no workers.
        if claim.exclusive.is_some() || on.iter().all(|grant| grant.workers == 0) {
            return self.close(on.iter().map(|grant| grant.pos), 0);
        }
        for (at, grant) in on.iter().enumerate() {
            let Some(room) = &mut self.rooms[grant.pos.0 as usize] else { continue };
            if claim.needs_host() {
                room.beside_shares = Host { cpus: 0, memory_mib: 0 };
                self.changing.insert(grant.pos);
            }
            if claim.gpus == 0 {
                room.tasks = room.tasks.saturating_sub(grant.workers);
                room.ports = room.ports.saturating_sub((at == 0).into());
            }
        }
    }

    /// Counts a job without GPUs that runs until `until_ms`.
    pub(crate) fn take(&mut self, spec: &JobSpec, placement: &Placement, until_ms: u64) {
        let borrows = matches!(placement.why, Why::BorrowedCores(_)) && !spec.is_replica();
        let claim = Resources {
            preemptible: spec.resources.preemptible || borrows,
            ..spec.resources.clone()
        };
        for (at, Grant { pos, workers, .. }) in placement.on.iter().enumerate() {
            let room = self.rooms[pos.0 as usize].as_mut().expect("the job fits there");
            room.ports -= u32::from(at == 0 && spec.needs_port());
            for _ in 0..*workers {
                room.take(&claim);
                let reserved = self.reserved.get_mut(pos).into_iter().flatten();
                reserved
                    .filter(|one| one.start_ms < until_ms)
                    .for_each(|one| one.spare.take(&claim));
                self.started.entry(*pos).or_default().push((until_ms, claim.clone()));
            }
        }
    }

    /// A node's capacity for a job, unless a gang, a reservation or a lease needs the whole node too soon.
    pub(crate) fn room(
        &self,
        draft: &Overlay<'_>,
        spec: &JobSpec,
        pos: NodePos,
        node: &Node,
    ) -> Option<CpuRoom> {
        let (view, room) = (draft.view, self.rooms[pos.0 as usize]?);
        let until_ms = End::of_new(spec, view.now_ms()).unwrap_or(NEVER);
        let leaves_ms = || view.leaves_for_lease_ms(spec).saturating_add(COMMIT_MS).min(until_ms);
        let vacated = || {
            let mut owners = node.owners();
            owners.retain(|id| draft.node(pos).occupants.iter().all(|one| one.allocation != *id));
            owners
        };
        let is_open = self
            .closes_ms
            .get(&pos)
            .is_none_or(|at_ms| until_ms.saturating_add(COMMIT_MS) <= *at_ms)
            && !(view.is_taken_whole(node, &[]) && view.is_taken_whole(node, &vacated()))
            && view.kept_from_gang(&spec.queue, node.id, until_ms).is_none()
            && view.sold_from_ms(node.id).is_none_or(|take_ms| take_ms >= leaves_ms());
        is_open.then(|| CpuRoom { unclaimed: draft.room(pos).host, ..room })
    }

    /// Records the backfill reservation of a job.
    pub(crate) fn reserve(&mut self, cores: Vec<(NodePos, ReservedCores)>) {
        for (pos, new) in cores {
            let all = self.reserved.entry(pos).or_default();
            all.iter_mut().for_each(|one| new.take_at(one.start_ms, &mut one.spare));
            all.push(new);
        }
    }

    /// The backfill reservations on a node.
    pub(crate) fn reserved(&self, pos: NodePos) -> &[ReservedCores] {
        self.reserved.get(&pos).map_or(&[], Vec::as_slice)
    }

    /// The part of `room` that a job may use during an interval without delaying the node's reservations. `room` is the
    /// capacity at the start of the interval if nothing were reserved.
    pub(crate) fn beside_reservations(
        &self,
        pos: NodePos,
        mut room: CpuRoom,
        during_ms: Range<u64>,
    ) -> CpuRoom {
        let all = self.reserved(pos);
        all.iter().for_each(|one| one.take_at(during_ms.start, &mut room));
        let least = |a: Host, b: Host| Host {
            cpus: a.cpus.min(b.cpus),
            memory_mib: a.memory_mib.min(b.memory_mib),
        };
        let later =
            all.iter().filter(|one| (during_ms.start + 1..during_ms.end).contains(&one.start_ms));
        later.fold(room, |room, ReservedCores { spare, .. }| CpuRoom {
            unclaimed: least(room.unclaimed, spare.unclaimed),
            beside_shares: least(room.beside_shares, spare.beside_shares),
            tasks: room.tasks.min(spare.tasks),
            ports: room.ports,
        })
    }

    /// The workers of CPU jobs on a node, each with its end and its claim.
    pub(crate) fn workers_on(&self, draft: &Overlay<'_>, pos: NodePos) -> Vec<(u64, Resources)> {
        let view = draft.view;
        let running =
            view.node_at(pos).cpu_tasks.iter().filter_map(|id| view.allocations().get(*id));
        let running = running.map(|one| {
            (view.gone_by(one).unwrap_or(NEVER).max(view.now_ms() + 1), one.resources.clone())
        });
        running.chain(self.started.get(&pos).into_iter().flatten().cloned()).collect()
    }
}
