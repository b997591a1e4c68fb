//! Chooses nodes and victims for workers without GPUs.
//!
//! The pass prefers nodes without GPUs, then nodes that already run other jobs, and among these the node with the most
//! spare cores. A job that would otherwise wait borrows the cores of idle GPUs, if it is allowed to.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    ops::Range,
};

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    model::{
        GpuMask, Place,
        reasons::{Lack, Why},
    },
    scheduler::{
        accounting::Class,
        index::{CpuRoom, End, Host},
        jobs::Resources,
        nodes::Node,
    },
};
use rowen_topology::NodePos;

use crate::{
    ask::Candidate,
    capacity::{
        counts::Pool,
        draft::Draft,
        occupant::{Fate, Occupant},
    },
    cpu_rooms::{CpuRooms, ReservedCores},
    grant::{COMMIT_MS, Grant, NEVER, Placement},
    passes::coming,
    reason,
    timeline::periods::{Booking, UNKNOWN},
};

/// The allocations whose cores and memory a worker can claim.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rights {
    None,
    /// Filler instances and extra replicas. Jobs without GPUs would otherwise evict each other in turn.
    Fillers,
    /// All that are evictable or stopping, as for the GPUs of the same job.
    OfGang,
}

impl Rights {
    /// The rights of a whole job in a pass that uses `pool`.
    pub(super) fn of(job: &Candidate<'_>, pool: Pool) -> Rights {
        match job.ask.claim.gpus {
            _ if pool == Pool::Free || planted(Bug::FillersKeepCores) => Rights::None,
            0 => Rights::Fillers,
            _ => Rights::OfGang,
        }
    }

    /// These allocations on a node.
    fn over<'d>(self, draft: &'d Draft<'_>, pos: NodePos) -> impl Iterator<Item = &'d Occupant> {
        let view = draft.view;
        let has_any = match self {
            Rights::None => false,
            Rights::Fillers => !view.fillers().is_empty() || view.has_running_extras(),
            Rights::OfGang => draft.may_be_releasing(),
        };
        let is_filler = |one: &Occupant| {
            view.allocations().get(one.allocation).is_some_and(|one| one.is_evictable())
        };
        let all = has_any.then(|| &draft.node(pos).occupants).into_iter().flatten();
        all.filter(move |one| {
            one.fate != Fate::Staying && (self == Rights::OfGang || is_filler(one))
        })
    }

    /// A node's capacity without these allocations.
    fn widen(self, draft: &Draft<'_>, pos: NodePos, room: CpuRoom) -> CpuRoom {
        let unclaimed = self
            .over(draft, pos)
            .fold(room.unclaimed, |host, one| host.plus(one.cpus as i64, one.memory_mib as i64));
        CpuRoom { unclaimed, ..room }
    }
}

/// Places the workers on the draft. They evict allocations only if they do not fit otherwise.
pub(super) fn place(
    rooms: &CpuRooms,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    rights: Rights,
) -> Option<Placement> {
    let found = choose(rooms, draft, job, Rights::None);
    let found =
        found.or_else(|| (rights != Rights::None).then(|| choose(rooms, draft, job, rights))?)?;
    found.put_on(draft, &job.ask.claim);
    Some(found)
}

fn choose(
    rooms: &CpuRooms,
    draft: &Draft<'_>,
    job: &Candidate<'_>,
    rights: Rights,
) -> Option<Placement> {
    let (view, spec) = (draft.view, job.spec);
    let until_ms = End::of_new(spec, view.now_ms() + COMMIT_MS).unwrap_or(NEVER);
    let room = |pos, node: &Node| {
        let room = rights.widen(draft, pos, rooms.room(draft, spec, pos, node)?);
        Some(rooms.beside_reservations(pos, room, 0..until_ms))
    };
    // An allocation that is already stopping costs nothing, unless it takes longer than any filler.
    let longest_ms = coming::longest_notice_ms(view);
    let price = |one: &&Occupant| match one.fate {
        Fate::Leaving if one.notice_ms <= longest_ms => 0,
        Fate::Leaving => u64::MAX.into(),
        _ => one.loss_micros,
    };
    let victims_on = |pos, workers| {
        let mut order: Vec<&Occupant> = rights.over(draft, pos).collect();
        order.sort_by_key(price);
        order
            .first()
            .and_then(|_| draft.node(pos).needed(&job.ask.claim, workers, &order))
            .unwrap_or_default()
    };
    let borrowing = view.borrowing_claim(spec);
    let (claim, on) = [&spec.resources]
        .into_iter()
        .filter(|_| !spec.is_replica() || borrowing.is_none())
        .chain(&borrowing)
        .find_map(|claim| {
            Some((
                claim,
                find(draft, job, claim, room, |pos| victims_on(pos, 1).iter().map(price).sum())?,
            ))
        })?;
    let mut all = BTreeMap::new();
    let mut places = Vec::new();
    for &Grant { pos, gpus, workers } in &on {
        all.extend(victims_on(pos, workers).into_iter().map(|one| (one.allocation, one)));
        places.extend((0..workers).map(|_| Place { node: draft.rooms().node(pos), gpus }));
    }
    let (victims, notice_ms) =
        (all.keys().copied().collect::<Vec<_>>(), all.values().map(|one| one.notice_ms).max());
    let why = match notice_ms {
        None if *claim == spec.resources
            || spec.is_replica()
            || rooms.changing.contains(&on[0].pos) =>
        {
            Why::FreeCores(places[0].node)
        }
        None => Why::BorrowedCores(places[0].node),
        Some(within_ms) => {
            let at = reason::span(draft, on.iter().map(|grant| grant.pos));
            let loss_cents =
                reason::loss_cents(all.len(), all.values().map(|one| one.loss_micros).sum());
            let why = Why::FillersLeave {
                at,
                gpu: None,
                fillers: all.len() as u32,
                loss_cents,
                within_ms,
                others: 0,
            };
            reason::naming_jobs(view, &victims, why)
        }
    };
    Some(Placement {
        places,
        on,
        victims,
        notice_ms: notice_ms.unwrap_or(0),
        why,
        parts: Vec::new(),
    })
}

/// The claim with which a job fits on the most nodes.
fn widest_claim(view: &Cluster, job: &Candidate<'_>) -> Resources {
    view.borrowing_claim(job.spec).unwrap_or_else(|| job.spec.resources.clone())
}

fn without_fillers(
    rooms: &CpuRooms,
    draft: &Draft<'_>,
    job: &Candidate<'_>,
    pos: NodePos,
    node: &Node,
) -> Option<CpuRoom> {
    Some(Rights::of(job, Pool::Soon).widen(draft, pos, rooms.room(draft, job.spec, pos, node)?))
}

/// Whether the workers would not fit even if the cluster were empty.
pub(super) fn never_fits(draft: &Draft<'_>, job: &Candidate<'_>) -> bool {
    // A node reports its ports only when its agent first connects.
    let room = |_, node: &Node| Some(CpuRoom { ports: 1, ..CpuRoom::at_best(node) });
    find(draft, job, &job.spec.resources, room, |_| 0).is_none()
}

pub(super) fn why_not(rooms: &CpuRooms, draft: &Draft<'_>, job: &Candidate<'_>) -> Why {
    if draft.index().node_count() == 0 {
        return Why::NoNodes;
    }
    if never_fits(draft, job) {
        return Why::NoCores(Lack::Never);
    }
    let claim = widest_claim(draft.view, job);
    let fit = |claim: &Resources| {
        find(draft, job, claim, |pos, node| without_fillers(rooms, draft, job, pos, node), |_| 0)
    };
    let fits_with_ports = || {
        let room = |pos, node: &Node| {
            Some(CpuRoom { ports: 1, ..without_fillers(rooms, draft, job, pos, node)? })
        };
        job.spec.needs_port() && find(draft, job, &claim, room, |_| 0).is_some()
    };
    let found = fit(&claim);
    if found.is_none() && fits_with_ports() {
        return Why::NoCores(Lack::Ports);
    }
    match found.into_iter().flatten().find_map(|grant| rooms.reserved(grant.pos).first()) {
        Some(reserved) => Why::CoresReserved(reserved.job),
        None if !claim.preemptible && fit(&Resources { preemptible: true, ..claim }).is_some() => {
            Why::NoCores(Lack::KeptForGpus)
        }
        _ => Why::NoCores(Lack::Taken),
    }
}

/// When and where a job fits first as other CPU jobs end, and the capacity to reserve for it. `of_gangs` has further
/// releases of cores and memory, with their times.
pub(super) fn earliest(
    rooms: &CpuRooms,
    draft: &Draft<'_>,
    job: &Candidate<'_>,
    of_gangs: &BTreeMap<NodePos, Vec<(u64, Host)>>,
) -> Option<(Booking, Vec<(NodePos, ReservedCores)>)> {
    let claim = &widest_claim(draft.view, job);
    let workers: Vec<_> = draft.positions().map(|pos| rooms.workers_on(draft, pos)).collect();
    let room_during = |during_ms: Range<u64>, pos: NodePos, node: &Node| {
        let (mut room, at_ms) = (without_fillers(rooms, draft, job, pos, node)?, during_ms.start);
        let ended = workers[pos.0 as usize]
            .iter()
            .filter(|(until_ms, _)| at_ms == UNKNOWN || *until_ms <= at_ms);
        ended.for_each(|(_, claim)| room.give_back(claim));
        for (_, host) in of_gangs.get(&pos).into_iter().flatten().filter(|(ms, _)| *ms <= at_ms) {
            room.unclaimed = room.unclaimed.plus(host.cpus, host.memory_mib);
        }
        room.ports = CpuRoom::at_best(node).ports;
        Some(rooms.beside_reservations(pos, room, during_ms))
    };
    // The capacity must stay free, so that a job that fits at one time also fits at all later ones.
    let fit =
        |at_ms| find(draft, job, claim, |pos, node| room_during(at_ms..NEVER, pos, node), |_| 0);
    let reserved = draft.positions().flat_map(|pos| rooms.reserved(pos)).map(|one| one.until_ms);
    let ends = workers.iter().flatten().map(|(until_ms, _)| UNKNOWN.min(*until_ms));
    let ends = ends.chain(reserved.filter(|until_ms| *until_ms < UNKNOWN));
    let ends = ends.chain(of_gangs.values().flatten().map(|(at_ms, _)| *at_ms));
    let ends: Vec<u64> = ends.collect::<BTreeSet<_>>().into_iter().collect();
    let start_ms = *ends.get(ends.partition_point(|at_ms| fit(*at_ms).is_none()))?;
    let booking = Booking { start_ms, after: None, on: fit(start_ms)?.into(), claims: Vec::new() };
    let until_ms = booking.until_ms(job.spec);
    let reserve = |&Grant { pos, workers, .. }: &Grant| {
        let mut spare = room_during(start_ms..start_ms + 1, pos, draft.view.node_at(pos))?;
        (0..workers).for_each(|_| spare.take(claim));
        let claim = claim.clone();
        Some((pos, ReservedCores { job: job.id, start_ms, until_ms, workers, claim, spare }))
    };
    let cores = booking.on.iter().filter_map(reserve).collect();
    Some((booking, cores))
}

/// The best nodes in the first domain that holds all workers, given each node's capacity from `room` and the cost
/// of its first worker.
fn find(
    draft: &Draft<'_>,
    job: &Candidate<'_>,
    claim: &Resources,
    room: impl Fn(NodePos, &Node) -> Option<CpuRoom>,
    loss_micros: impl Fn(NodePos) -> u128,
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
        // A replica does not leave for any gang, so it prefers nodes whose GPUs are all taken, and then those in use.
        let is_unused = if job.spec.is_replica() {
            let open = draft.free_at(pos) + draft.evictable(pos).gpus.count();
            (
                open > 0,
                open as usize == node.gpus.len() && room.tasks == CpuRoom::at_best(node).tasks,
            )
        } else {
            (is_unused, false)
        };
        let workers = room.holds(claim).min(most);
        (workers > 0).then(|| {
            (
                failed,
                loss_micros(pos),
                !node.gpus.is_empty(),
                is_unused,
                Reverse(spare),
                pos,
                workers,
            )
        })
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
        on.sort_by_key(|grant| grant.pos); // Ranks follow the order of the nodes, as in Slurm.
        Some(on)
    })
}
