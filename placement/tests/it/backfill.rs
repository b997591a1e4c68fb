//! Tests expected start times: large gangs do not starve, and a backfilled gang never delays a backfill reservation. A
//! brute-force simulator that tries every time and domain must find the same start times.

use std::collections::BTreeMap;

use expect_test::expect;
use proptest::prelude::*;
use rowen_placement::{plan, planned_starts};
use rowen_state::{
    Cluster,
    command::Command,
    model::{JobId, reasons::PlannedStart},
    scheduler::{
        jobs::{Group, Job, JobSpec, JobState},
        nodes::{GpuSlot, Node, Owner, TaskPhase},
        plans::{Decision, Plan},
    },
};
use rowen_topology::{DomainId, Level, NodePos};

use crate::{
    told::{dry_run, explain},
    world::{World, filler, gang},
};

/// Planning takes a gang to run this long after it was bound.
const START_MS: u64 = 60_000;

fn limited(workers: u32, gpus: u32, limit_s: u64) -> JobSpec {
    let mut spec = gang(workers, gpus, None);
    (spec.time_limit_ms, spec.notice_ms) = ((limit_s > 0).then_some(limit_s * 1_000), 0);
    spec
}

fn state(world: &World, job: JobId) -> JobState {
    world.cluster.jobs().get(job).unwrap().state
}

/// Time passes: limits end gangs, and agents do as they are told.
fn pass(world: &mut World, ms: u64) {
    world.now_ms += ms;
    world.apply(Command::Tick);
    world.agents();
    world.settle();
    world.agents();
}

#[test]
fn a_large_gang_does_not_starve_behind_a_stream_of_small_ones() {
    for limit_s in [0, 900] {
        let mut world = World::new("pod p\nblock a: a[1-4] x4\n");
        let mut running: Vec<JobId> =
            (0..8).map(|_| world.submit(limited(1, 2, limit_s))).collect();
        world.settle();
        world.agents();
        let large = world.submit(limited(4, 4, limit_s));
        // One small gang ends every minute, and two more come.
        let mut minutes = 0;
        while state(&world, large) == JobState::Queued {
            let done = running.remove(0);
            running.extend([0, 1].map(|_| world.submit(limited(1, 2, limit_s))));
            world.finish(done, 0);
            pass(&mut world, 60_000);
            minutes += 1;
            assert!(minutes < 40, "limit {limit_s}: it starves:\n{}", world.picture());
        }
        assert!(minutes > 5, "limit {limit_s}: nobody was in its way");
    }
}

#[test]
fn a_short_gang_starts_beside_a_booking_and_a_long_one_does_not() {
    let mut world = World::new("pod p\nblock a: a[1-2] x4\n");
    world.submit(limited(1, 4, 3_600));
    world.settle();
    world.agents();
    world.submit(limited(2, 4, 3_600));
    world.submit(limited(1, 4, 4_000));
    world.submit(limited(1, 4, 3_000));
    expect![[r#"
        wait 2: needs 2 × 4 GPUs inside one site; only 4 of 8 GPUs available in site lab, the best match (4 used by jobs); starts by 1970-01-01 01:16:40 UTC at the latest, when job 1 reaches its time limit
        wait 3: needs 4 GPUs inside one site; no GPUs available in site lab, the best match (4 used by jobs, 4 reserved for an earlier job); starts by 1970-01-01 02:17:40 UTC at the latest, when job 2 reaches its time limit
        start 4 on a2:{0, 1, 2, 3} (free GPUs in node a2 (tightest fit), leaving room for 0 more workers)
    "#]]
    .assert_eq(&world.plan());
    let run = dry_run(&world.cluster, &limited(1, 4, 4_000));
    let planned = Some(PlannedStart { by_ms: 8_260_000, after: Some(JobId(2)) });
    assert_eq!(run.planned, planned, "beside the other long one: {}", run.reason);
    assert!(dry_run(&world.cluster, &limited(1, 4, 3_000)).planned.is_some(), "4 has the node");
    world.settle();
    let why = explain(&world.cluster, JobId(2));
    assert_eq!(why.start_estimate_ms, Some(4_600_000));
    assert!(why.summary.contains("starts by 1970-01-01 01:16:40 UTC"), "{}", why.summary);
}

/// Fillers use the GPUs that are booked for later, and leave them for a short gang.
#[test]
fn fillers_use_what_is_booked_and_leave_for_a_short_gang() {
    let mut world = World::new("pod p\nblock a: a[1-2] x4\n");
    world.submit(limited(1, 4, 3_600));
    world.settle();
    world.agents();
    world.submit(limited(2, 4, 3_600));
    world.deploy(filler("chat", 4, 9));
    world.settle();
    expect![[r#"
        a1  1111
        a2  cccc
    "#]]
    .assert_eq(&world.picture());
    let long = world.submit(limited(1, 4, 7_200));
    let short = world.submit(limited(1, 4, 1_200));
    world.settle();
    assert_eq!((state(&world, long), state(&world, short)), (JobState::Queued, JobState::Holding));
    expect![[r#"
        a1  1111
        a2  CCCC
    "#]]
    .assert_eq(&world.picture());
}

/// A share has a planned start: when the first whole GPU comes free. So has a gang that waits for one with an NVLink
/// domain for itself, because the other node of the domain comes free with it.
#[test]
fn a_share_and_a_gang_behind_an_exclusive_one_have_planned_starts() {
    let mut world = World::new("pod p\nblock a: a[1-2] x2\nnvlink pair: a[1-2]\n");
    let mut alone = limited(1, 2, 3_600);
    alone.shape.nodes.exclusive = Some(Level::Nvlink);
    world.submit(alone);
    world.settle();
    world.agents();
    let both = world.submit(limited(2, 2, 600));
    let mut notebook = limited(1, 1, 600);
    (notebook.resources.gpus, notebook.resources.gpu_milli) = (0, Some(500));
    let notebook = world.submit(notebook);
    world.settle();
    let starts = waits(&world.cluster);
    let starts_s = [both, notebook].map(|job| starts.get(&job).map(|by_ms| by_ms / 1_000));
    assert_eq!(starts_s, [Some(4_600), Some(5_260)], "{}", world.picture());
}

/// A gang that wants an NVLink domain for itself starts when all of the domain is free. What comes free there earlier
/// is for gangs that will have ended by then.
#[test]
fn a_gang_that_wants_a_domain_for_itself_has_a_planned_start() {
    let mut world = World::new("pod p\nblock a: a[1-2] x2\nnvlink pair: a[1-2]\n");
    world.submit(limited(1, 2, 600));
    world.submit(limited(1, 2, 3_600));
    world.settle();
    world.agents();
    world.finish(JobId(1), 0);
    let mut alone = limited(1, 2, 3_600);
    alone.shape.nodes.exclusive = Some(Level::Nvlink);
    let alone = world.submit(alone);
    let (long, short) = (world.submit(limited(1, 2, 7_200)), world.submit(limited(1, 2, 600)));
    world.settle();
    assert_eq!(waits(&world.cluster).get(&alone), Some(&4_600_000), "{}", world.picture());
    assert_eq!([long, short].map(|job| state(&world, job)), [JobState::Queued, JobState::Starting]);
}

/// The clock alone changes no reason, and a planned start that has hardly moved is not written again.
#[test]
fn planned_starts_do_not_fill_the_log() {
    let mut world = World::new("pod p\nblock a: a[1-4] x4\n");
    world.submit(limited(2, 4, 3_600));
    world.submit(limited(2, 4, 3_590));
    world.settle();
    for job in 0..20 {
        world.submit(limited(3 + job % 2, 4, 1_000));
    }
    world.settle();
    for _ in 0..200 {
        world.now_ms += 1_000; // the gangs are not up yet, either
        world.apply(Command::Tick);
        let said = plan(&world.cluster).decisions.len();
        world.cycle();
        assert!(said == 0 || world.now_ms == 1_061_000, "{said} said at {}", world.now_ms);
    }
    world.agents();
    let said = plan(&world.cluster).decisions.len();
    assert!(said <= 8, "8 have a planned start, {said} are said anew");
}

/// How many workers of the job a node can take at a moment, when all gangs are gone that have ended by then.
fn room(cluster: &Cluster, node: &Node, job: &Job, at_ms: u64) -> u32 {
    if !node.schedulable() {
        return 0;
    }
    let ends_ms = |id: JobId| {
        let job = cluster.jobs().get(id).unwrap();
        let from_ms = job.running_ms.unwrap_or(job.bound_ms.unwrap() + START_MS);
        let limit_ms = job.spec.time_limit_ms;
        limit_ms.map_or(u64::MAX, |limit_ms| from_ms + limit_ms + job.spec.notice_ms)
    };
    let stays = |slot: &GpuSlot| match slot.owner {
        None => false,
        Some(owner) => match cluster.allocations().get(owner).unwrap().owner {
            Owner::Gang { job, .. } => ends_ms(job) > at_ms,
            Owner::Instance { .. } => false,
        },
    };
    let claim = &job.spec.resources;
    let open_at = |node: &Node| node.mask(|slot| slot.healthy && !stays(slot)).count();
    let open = open_at(node);
    let wanted = job.spec.shape.nodes.exclusive;
    let near = |level| {
        let index = cluster.index();
        let domain = index.domain_of(cluster.pos_of(node.id).unwrap(), level);
        index.domain(domain).nodes.clone().map(|pos| cluster.node_at(NodePos(pos)))
    };
    let shared = |near: &Node| open_at(near) < near.gpus.len() as u32;
    if wanted.is_some_and(|level| near(level).any(shared)) {
        return 0;
    }
    // A gang on the node, or near it, may want all of the domain for itself.
    let alone = near(Level::Nvlink).any(|other| {
        other.owners().into_iter().any(|owner| {
            let owner = cluster.allocations().get(owner).unwrap().owner;
            let Owner::Gang { job, .. } = owner else { return false };
            let exclusive = cluster.jobs().get(job).unwrap().spec.shape.nodes.exclusive;
            let reaches = exclusive.is_some_and(|level| level < Level::Node || other.id == node.id);
            reaches && ends_ms(job) > at_ms
        })
    });
    let gpus = if alone { 0 } else { open / claim.gpus };
    let mut cpus = node.cpus.unwrap();
    for owner in node.owners() {
        let allocation = cluster.allocations().get(owner).unwrap();
        let gpus = node.mask(|slot| slot.owner == Some(owner) && stays(slot)).count();
        cpus -= allocation.resources.cpus * (gpus / allocation.resources.place_gpus());
    }
    gpus.min(cpus.checked_div(claim.cpus).unwrap_or(u32::MAX))
}

/// The first moment at which some domain has room for the first gang that waits. All moments at which a gang ends and
/// all domains are tried.
fn slowly(cluster: &Cluster, job: &Job) -> Option<u64> {
    let mut moments: Vec<u64> = (cluster.jobs().values())
        .filter(|job| job.allocation.is_some() && job.spec.time_limit_ms.is_some())
        .map(|job| {
            let from_ms = job.running_ms.unwrap_or(job.bound_ms.unwrap() + START_MS);
            from_ms + job.spec.time_limit_ms.unwrap() + job.spec.notice_ms
        })
        .collect();
    moments.sort_unstable();
    let index = cluster.index();
    let level = job.spec.required.unwrap_or(Level::Site);
    moments.into_iter().find(|at_ms| {
        (0..index.domains(level).len() as u32).any(|ordinal| {
            let nodes = index.domain(DomainId { level, ordinal }).nodes.clone();
            // A gang that asks for groups needs whole groups, each inside one domain of the group's level.
            let group = job.spec.shape.groups.first();
            let mut rooms: BTreeMap<Option<DomainId>, u32> = BTreeMap::new();
            for pos in nodes.map(NodePos) {
                let domain = group.map(|group| index.domain_of(pos, group.level));
                *rooms.entry(domain).or_default() +=
                    room(cluster, cluster.node_at(pos), job, *at_ms);
            }
            let each = group.map_or(1, |group| group.workers);
            rooms.values().map(|room| room / each * each).sum::<u32>() >= job.spec.workers
        })
    })
}

fn waits(cluster: &Cluster) -> BTreeMap<JobId, u64> {
    planned_starts(cluster).into_iter().map(|(job, start)| (job, start.by_ms)).collect()
}

pub(crate) fn some_gang((size, limit, queue, level): (u32, u32, u8, usize)) -> JobSpec {
    let mut spec = limited(1 + size % 6, 1 + (size >> 4) % 4, u64::from(limit % 40) * 100);
    spec.resources.cpus = [0, 0, 8, 24][(size >> 8) as usize % 4];
    spec.required = [None, None, Some(Level::Pod), Some(Level::Block)][level % 4];
    spec.queue = ["day", "night"][usize::from(queue % 2)].into();
    spec.shape.nodes.exclusive =
        [Some(Level::Node), Some(Level::Nvlink), None, None, None, None][(size >> 10) as usize % 6];
    if (size >> 13).is_multiple_of(4) {
        let level = if spec.required.is_none() { Level::Block } else { Level::Node };
        spec.shape.groups = vec![Group { workers: 2, level, preferred: false }];
        spec.workers = 2 * (1 + size % 3);
    }
    spec
}

proptest! {
    #![proptest_config(crate::sample::sample(96))]

    /// In worlds without fillers, where nothing breaks, the first gang that waits has the start that the slow
    /// simulator finds, and no cycle makes a planned start later. With gangs in groups or on nodes of their own,
    /// starts are compared only up to the first one that changes.
    #[test]
    fn no_planned_start_moves_later_because_of_who_starts_beside_it(
        blocks in prop::collection::vec(1u32..=3, 1..=3),
        gangs in prop::collection::vec((any::<u32>(), any::<u32>(), any::<u8>(), 0usize..4), 4..24),
        ends in prop::collection::vec((any::<u8>(), 0u64..600_000), 4..10),
        formed in any::<bool>(),
    ) {
        let block = |(at, nodes): (usize, &u32)| {
            let pair = if *nodes > 1 { format!("nvlink d{at}: b{at}n[1-2]\n") } else { String::new() };
            format!("block b{at}: b{at}n[1-{nodes}] x4\n{pair}")
        };
        let blocks: String = blocks.iter().enumerate().map(block).collect();
        let mut world = World::new(&format!("pod p0\n{blocks}"));
        let mut gangs = gangs.into_iter();
        for (ending, ms) in ends {
            for spec in gangs.by_ref().take(4) {
                let mut spec = some_gang(spec);
                if !formed {
                    spec.shape = Default::default();
                }
                world.submit(spec);
            }
            beside(&mut world, formed);
            world.agents();
            let running: Vec<JobId> = (world.cluster.jobs().values())
                .filter(|job| job.state == JobState::Running).map(|job| job.id).collect();
            if !running.is_empty() && ending % 3 == 0 {
                world.finish(running[usize::from(ending) % running.len()], 0);
            }
            world.now_ms += ms;
            world.apply(Command::Tick);
            let over = world.task_reports(|allocation, rank| {
                (allocation.stop.is_some() && allocation.tasks[rank].phase.live())
                    .then_some(TaskPhase::Exited { code: 143 })
            });
            world.apply(Command::Report(over));
        }
    }
}

fn starts(plan: &Plan, job: JobId) -> bool {
    plan.decisions.iter().any(|one| matches!(one, Decision::Start { job: id, .. } if *id == job))
}

/// Plans are carried out until nothing is left to decide.
fn beside(world: &mut World, formed: bool) {
    for _ in 0..8 {
        let before = waits(&world.cluster);
        let first = world.cluster.queue().next().cloned();
        let proposed = plan(&world.cluster);
        if let Some(job) = first.filter(|job| !starts(&proposed, job.id)) {
            let known = before.get(&job.id).copied();
            assert_eq!(known, slowly(&world.cluster, &job), "{:?}", job.spec);
        }
        world.cycle();
        let (after, next) = (waits(&world.cluster), plan(&world.cluster));
        for (job, by_ms) in &before {
            let later = after.get(job).filter(|later| *later > by_ms);
            assert_eq!(later, None, "job {job} was to start by {by_ms}:\n{}", world.picture());
            let waits = state(world, *job) == JobState::Queued && !starts(&next, *job);
            assert!(!waits || after.contains_key(job), "job {job} lost its start by {by_ms}");
            if formed && after.get(job) != Some(by_ms) {
                break; // it starts earlier, so gangs after it may start later
            }
        }
        if proposed.decisions.is_empty() {
            return;
        }
    }
    panic!("plans do not converge: {:#?}", plan(&world.cluster));
}
