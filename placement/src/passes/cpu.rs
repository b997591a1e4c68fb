//! Places jobs without GPUs, after all gangs and without evicting anything.
//!
//! The pass prefers nodes without GPUs, then nodes that already run other jobs, and among these the node with the most
//! spare cores. A job that would otherwise wait borrows the cores of idle GPUs, if it is allowed to. The first job of
//! each queue that still cannot start receives a backfill reservation.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
};

use rowen_state::{
    Class, CpuRoom, End, Feature, GpuMask, Host, JobId, JobSpec, Lack, Node, Place, PlannedStart,
    Resources, Start, Wait, Why,
};
use rowen_topology::NodePos;

use crate::{
    ask::{Ask, Candidate},
    capacity::draft::Draft,
    grant::{COMMIT_MS, Given, Grant, NEVER, Placement},
    timeline::periods::UNKNOWN,
};

/// The nodes' capacity for jobs without GPUs, including the starts in this plan.
#[derive(Clone)]
pub(crate) struct CpuRooms {
    /// By position. `None` if the node takes no such job now.
    rooms: Vec<Option<CpuRoom>>,
    /// The workers that this plan starts on each node, with their ends.
    started: BTreeMap<NodePos, Vec<(u64, Resources)>>,
    reserved: BTreeMap<NodePos, Reserved>,
    /// The queues whose first waiting job has a reservation.
    served: BTreeSet<String>,
    /// Jobs that did not fit, with the reason. Nodes only get fuller during a cycle.
    unplaceable: BTreeMap<Kind, Why>,
}

/// A part of a node that is reserved for a waiting job.
#[derive(Clone)]
struct Reserved {
    job: JobId,
    start_ms: u64,
    /// The node's remaining capacity after that job has started.
    spare: CpuRoom,
}

/// All that decides where a job fits: its request, queue, time limit and grace period, whether it is preemptible or may
/// be, and whether it needs a port.
type Kind = (Ask, String, Option<u64>, u64, [bool; 3]);

impl CpuRooms {
    /// `closed` has the nodes on which this plan grants resources to a gang. Only the next plan sees their remaining
    /// capacity.
    pub(crate) fn new(draft: &Draft<'_>, closed: &BTreeSet<NodePos>) -> CpuRooms {
        let view = draft.view;
        let room = |pos| {
            let node = view.node_at(pos);
            let is_kept = view.is_taken_whole(node, &[]) || view.spare_of(node.id).is_some();
            let is_open = node.schedulable() && !is_kept && !closed.contains(&pos);
            // The draft also accounts for the cores that backfill reservations need.
            is_open.then(|| CpuRoom { unclaimed: draft.room(pos).host, ..view.cpu_room(node) })
        };
        CpuRooms {
            rooms: draft.positions().map(room).collect(),
            started: BTreeMap::new(),
            reserved: BTreeMap::new(),
            served: BTreeSet::new(),
            unplaceable: BTreeMap::new(),
        }
    }

    /// Counts the members without GPUs that this plan has already placed. The draft has their cores, but not their task
    /// slots and ports.
    pub(crate) fn after(mut self, given: &[Given]) -> CpuRooms {
        for member in given.iter().filter(|given| given.claim.gpus == 0) {
            for (at, grant) in member.on.iter().enumerate() {
                if let Some(room) = &mut self.rooms[grant.pos.0 as usize] {
                    room.tasks = room.tasks.saturating_sub(grant.workers);
                    room.ports = room.ports.saturating_sub((at == 0).into());
                }
            }
        }
        self
    }

    /// Closes nodes on which the members of a job were placed. Only the next plan sees their remaining capacity.
    pub(crate) fn close(&mut self, nodes: impl Iterator<Item = NodePos>) {
        nodes.for_each(|pos| self.rooms[pos.0 as usize] = None);
    }

    /// Places a job on the draft, or returns the reason for waiting.
    pub(crate) fn place(
        &mut self,
        draft: &mut Draft<'_>,
        job: &Candidate<'_>,
    ) -> Result<Placement, Wait> {
        let wait = |why| Wait { why, start: Start::Unknown };
        if self.rooms.is_empty() {
            return Err(wait(Why::NoNodes));
        }
        let (spec, borrowing) = (job.spec, draft.view.borrowing_claim(job.spec));
        let flags = [spec.resources.preemptible, borrowing.is_some(), spec.needs_port()];
        let kind = (job.ask, spec.queue.clone(), spec.time_limit_ms, spec.notice_ms, flags);
        if let Some(why) = self.unplaceable.get(&kind) {
            return Err(wait(why.clone()));
        }
        let until_ms = End::of_new(spec, draft.view.now_ms() + COMMIT_MS).unwrap_or(NEVER);
        let claims = [Some(&spec.resources), borrowing.as_ref()];
        let found = claims.into_iter().flatten().find_map(|claim| {
            let room = |pos, node: &Node| {
                self.beside_reservation(pos, self.room(draft, spec, pos, node)?, until_ms).into()
            };
            Some((claim, find(draft, job, claim, room)?))
        });
        let Some((claim, on)) = found else {
            let claim = borrowing.as_ref().unwrap_or(&spec.resources);
            let why = self.why_not(draft, job, claim);
            self.unplaceable.insert(kind, why.clone());
            let start = if why == Why::NoCores(Lack::Never) {
                None
            } else {
                self.reserve(draft, job, claim)
            };
            return Err(Wait { why, start: start.unwrap_or(Start::Unknown) });
        };
        let mut places = Vec::new();
        for Grant { pos, gpus, workers } in on.iter().copied() {
            let room = self.rooms[pos.0 as usize].as_mut().expect("the job fits there");
            room.ports -= u32::from(places.is_empty() && spec.needs_port());
            for _ in 0..workers {
                room.take(claim);
                if let Some(reserved) =
                    self.reserved.get_mut(&pos).filter(|one| one.start_ms < until_ms)
                {
                    reserved.spare.take(claim);
                }
                self.started.entry(pos).or_default().push((until_ms, claim.clone()));
                places.push(Place { node: draft.rooms().node(pos), gpus });
            }
            draft.take_free(pos, gpus, &job.ask.claim, workers);
        }
        let why = if *claim == spec.resources { Why::FreeCores } else { Why::BorrowedCores };
        Ok(Placement { why: why(places[0].node), places, on, victims: Vec::new(), notice_ms: 0 })
    }

    /// A node's capacity for a job, unless a reservation or a lease needs the node too soon.
    fn room(
        &self,
        draft: &Draft<'_>,
        spec: &JobSpec,
        pos: NodePos,
        node: &Node,
    ) -> Option<CpuRoom> {
        let view = draft.view;
        let until_ms = End::of_new(spec, view.now_ms()).unwrap_or(NEVER);
        let leaves_ms = || view.leaves_for_lease_ms(spec).saturating_add(COMMIT_MS).min(until_ms);
        self.rooms[pos.0 as usize]
            .filter(|_| view.kept_from_gang(&spec.queue, node.id, until_ms).is_none())
            .filter(|_| view.sold_from_ms(node.id).is_none_or(|take_ms| take_ms >= leaves_ms()))
    }

    /// The part of `room` that a job may use until `until_ms` without delaying the node's reservation.
    fn beside_reservation(&self, pos: NodePos, room: CpuRoom, until_ms: u64) -> CpuRoom {
        let Some(Reserved { spare, .. }) =
            self.reserved.get(&pos).filter(|one| one.start_ms < until_ms)
        else {
            return room;
        };
        let least = |a: Host, b: Host| Host {
            cpus: a.cpus.min(b.cpus),
            memory_mib: a.memory_mib.min(b.memory_mib),
        };
        CpuRoom {
            unclaimed: least(room.unclaimed, spare.unclaimed),
            beside_shares: least(room.beside_shares, spare.beside_shares),
            tasks: room.tasks.min(spare.tasks),
            ports: room.ports,
        }
    }

    fn why_not(&self, draft: &Draft<'_>, job: &Candidate<'_>, claim: &Resources) -> Why {
        // A node reports its ports only when its agent first connects.
        if find(draft, job, claim, |_, node| Some(CpuRoom { ports: 1, ..CpuRoom::at_best(node) }))
            .is_none()
        {
            return Why::NoCores(Lack::Never);
        }
        let now = |pos, node: &Node| self.room(draft, job.spec, pos, node);
        let reserved = find(draft, job, claim, now)
            .into_iter()
            .flatten()
            .find_map(|grant| self.reserved.get(&grant.pos));
        match reserved {
            Some(reserved) if draft.view.has(Feature::BorrowedCores) => {
                Why::CoresReserved(reserved.job)
            }
            None if find(draft, job, &Resources { preemptible: true, ..claim.clone() }, now)
                .is_some() =>
            {
                Why::NoCores(Lack::KeptForGpus)
            }
            _ => Why::NoCores(Lack::Taken),
        }
    }

    /// Reserves the nodes on which a job fits first as other CPU jobs end, if it is the first such job of its queue.
    fn reserve(
        &mut self,
        draft: &Draft<'_>,
        job: &Candidate<'_>,
        claim: &Resources,
    ) -> Option<Start> {
        if self.served.contains(&job.spec.queue) {
            return None;
        }
        let workers: Vec<_> = draft.positions().map(|pos| self.workers_on(draft, pos)).collect();
        let room_at = |at_ms: u64, pos: NodePos, node: &Node| {
            let mut room = self
                .room(draft, job.spec, pos, node)
                .filter(|_| !self.reserved.contains_key(&pos))?;
            let ended = workers[pos.0 as usize]
                .iter()
                .filter(|(until_ms, _)| at_ms == UNKNOWN || *until_ms <= at_ms);
            ended.for_each(|(_, claim)| room.give_back(claim));
            Some(CpuRoom { ports: CpuRoom::at_best(node).ports, ..room })
        };
        let fit = |at_ms| find(draft, job, claim, |pos, node| room_at(at_ms, pos, node));
        let ends = workers.iter().flatten().map(|(until_ms, _)| UNKNOWN.min(*until_ms));
        let ends: Vec<u64> = ends.collect::<BTreeSet<_>>().into_iter().collect();
        let start_ms = *ends.get(ends.partition_point(|at_ms| fit(*at_ms).is_none()))?;
        let reserve = |Grant { pos, workers, .. }| {
            let mut spare = room_at(start_ms, pos, draft.view.node_at(pos))?;
            (0..workers).for_each(|_| spare.take(claim));
            Some((pos, Reserved { job: job.id, start_ms, spare }))
        };
        let reserved: Vec<_> = fit(start_ms)?.into_iter().filter_map(reserve).collect();
        self.reserved.extend(reserved);
        self.served.insert(job.spec.queue.clone());
        Some(if start_ms == UNKNOWN {
            Start::Kept
        } else {
            Start::By(PlannedStart { by_ms: start_ms, after: None })
        })
    }

    /// The workers of CPU jobs on a node, each with its end and its claim.
    fn workers_on(&self, draft: &Draft<'_>, pos: NodePos) -> Vec<(u64, Resources)> {
        let view = draft.view;
        let running =
            view.node_at(pos).cpu_tasks.iter().filter_map(|id| view.allocations().get(*id));
        let running = running.map(|one| {
            (view.gone_by(one).unwrap_or(NEVER).max(view.now_ms() + 1), one.resources.clone())
        });
        running.chain(self.started.get(&pos).into_iter().flatten().cloned()).collect()
    }
}

/// The best nodes in the first domain that holds all workers, given each node's capacity from `room`.
fn find(
    draft: &Draft<'_>,
    job: &Candidate<'_>,
    claim: &Resources,
    room: impl Fn(NodePos, &Node) -> Option<CpuRoom>,
) -> Option<Vec<Grant>> {
    let most = job.spec.shape.spread.first().map_or(u32::MAX, |spread| spread.workers);
    let (wanted, suspects) =
        (job.ask.claim.without_link_or_risk_limits(), draft.view.last_resorts());
    let offer = |pos| {
        let node = draft.view.node_at(pos);
        let room = room(pos, node).filter(|room| room.ports > 0 || !job.spec.needs_port())?;
        let failed = suspects.contains(&node.id)
            || job.retry.is_some_and(|retry| retry.failed_on.contains(&node.id));
        let spare = if claim.preemptible { room.unclaimed } else { room.beside_shares };
        let spare = if claim.cpus == 0 { room.tasks.into() } else { spare.cpus };
        // A job that is not preemptible would block the whole node for gangs that need exclusive nodes.
        let is_unused = !claim.preemptible
            && !node.gpus.is_empty()
            && room.tasks == CpuRoom::at_best(node).tasks
            && node.gpus.iter().all(|slot| slot.meter.split_milli[Class::Gang as usize] == 0);
        // A member does not leave for a gang, so it prefers the nodes whose GPUs are all taken.
        let is_unused = if job.spec.is_member() {
            draft.free_at(pos) + draft.evictable(pos).gpus.count() > 0
        } else {
            is_unused
        };
        let workers = room.holds(claim).min(most);
        (workers > 0).then_some((
            failed,
            !node.gpus.is_empty(),
            is_unused,
            Reverse(spare),
            pos,
            workers,
        ))
    };
    draft.index().domains(job.ask.required).iter().find_map(|domain| {
        let nodes = domain.nodes.clone().map(NodePos).filter(|pos| draft.admits(&wanted, *pos));
        let mut offers: BinaryHeap<_> = nodes.filter_map(offer).map(Reverse).collect();
        let (mut on, mut lacks) = (Vec::new(), job.ask.workers);
        while lacks > 0 {
            let Reverse((.., pos, workers)) = offers.pop()?;
            on.push(Grant { pos, gpus: GpuMask::NONE, workers: workers.min(lacks) });
            lacks = lacks.saturating_sub(workers);
        }
        Some(on)
    })
}
