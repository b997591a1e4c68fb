//! Tests guaranteed shapes: a queue receives its whole domains within one grace period, regardless of the work that was
//! running there.

use expect_test::expect;
use proptest::prelude::*;
use rowen_state::{
    command::Command,
    model::{GpuMask, GuaranteedShape, JobId, Place, reasons::Why},
    scheduler::{
        jobs::{Job, JobSpec, JobState, Resources, Shape},
        nodes::{Owner, TaskPhase},
        plans::{Decision, Plan},
        queues::{Cell, QueueSpec},
    },
};
use rowen_topology::Level;

use crate::{
    queues::{job, queue},
    told::{dry_run, explain, reason},
    world::{World, filler, gang},
};

/// Four NVLink domains of two nodes with two GPUs.
const FABRIC: &str = "pod p
block a: a[1-4] x2
block b: b[1-4] x2
nvlink a-left: a[1-2]
nvlink a-right: a[3-4]
nvlink b-left: b[1-2]
nvlink b-right: b[3-4]
";
const LONGEST_NOTICE_MS: u64 = 120_000;

fn shape(count: u32, level: Level, nodes: u32) -> GuaranteedShape {
    GuaranteedShape { count, level, nodes: (nodes > 0).then_some(nodes) }
}

fn guaranteed(name: &str, shapes: Vec<GuaranteedShape>) -> QueueSpec {
    QueueSpec { shapes, ..queue(name, 0, None) }
}

fn world(queues: &[QueueSpec]) -> World {
    let mut world = World::new(FABRIC);
    for queue in queues {
        world.apply(Command::SetQueue(queue.clone()));
    }
    world
}

/// A gang that needs a whole NVLink domain.
fn domain(queue: &str) -> JobSpec {
    JobSpec { queue: queue.into(), ..gang(2, 2, Some(Level::Nvlink)) }
}

fn state(world: &World, job: JobId) -> JobState {
    world.cluster.jobs().get(job).unwrap().state
}

fn cells(world: &World, name: &str) -> String {
    let queue = world.cluster.queue_named(name).unwrap();
    let name = |node| world.cluster.nodes().get(node).unwrap().name.clone();
    let cell =
        |cell: &Cell| cell.nodes.iter().map(|node| name(*node)).collect::<Vec<_>>().join(" ");
    queue.cells.iter().map(cell).collect::<Vec<_>>().join(", ")
}

#[test]
fn a_shape_is_taken_back_whole_from_gangs_that_have_not_had_their_minimum_run() {
    let batch = QueueSpec { min_run_ms: 600_000, ..queue("batch", 16, None) };
    let mut world = world(&[batch, guaranteed("lab", vec![shape(1, Level::Nvlink, 0)])]);
    for _ in 0..16 {
        world.submit(job("batch", 1, 1, 0));
    }
    world.settle();
    world.agents();
    assert!(!world.picture().contains('.'), "all is lent");
    let run = dry_run(&world.cluster, &domain("lab"));
    assert_eq!((run.victims.len(), run.start_in_ms), (4, Some(120_000)), "{}", run.reason);
    let wants = world.submit(domain("lab"));
    let more = world.submit(domain("lab"));
    world.settle();
    assert_eq!([wants, more].map(|job| state(&world, job)), [JobState::Holding, JobState::Queued]);
    world.agents();
    assert_eq!(state(&world, wants), JobState::Starting);
    expect!["its GPUs became free after 0 ms (plan at index 33)"]
        .assert_eq(&reason(&world.cluster, wants));
    expect!["job 18 waits: needs 2 × 2 GPUs inside one NVLink domain; no GPUs available in NVLink domain a-left, the best match (4 used by jobs within their guarantee); GPUs are reserved for it as they become free"].assert_eq(&explain(&world.cluster, more).summary);
    // No other queue takes the domain back, not even one that has less than it is guaranteed.
    world.agents();
    world.now_ms += 600_000;
    world.settle();
    assert_eq!(state(&world, wants), JobState::Running);
}

#[test]
fn a_guest_that_keeps_its_place_for_the_next_attempt_claims_its_cores_once() {
    for (cpus, at_first) in [(14, JobState::Starting), (20, JobState::Holding)] {
        let mut world = World::new("block a: a[1-2] x2\n");
        for queue in [guaranteed("lab", vec![shape(1, Level::Node, 0)]), queue("batch", 4, None)] {
            world.apply(Command::SetQueue(queue));
        }
        let with_cores = |queue, workers, cpus| {
            let mut spec = job(queue, workers, 1, 0);
            spec.resources.cpus = cpus;
            spec
        };
        // A node has 32 cores, so the guest has one worker on each.
        world.submit(with_cores("batch", 2, 18));
        world.run();
        let home = world.node(&cells(&world, "lab"));
        let lost = world.task_reports(|allocation, rank| {
            (allocation.tasks[rank].node != home).then_some(TaskPhase::Lost)
        });
        world.apply(Command::Report(lost));
        world.settle();
        let wants = world.submit(with_cores("lab", 1, cpus));
        world.settle();
        assert_eq!(state(&world, wants), at_first, "with {cpus} cores");
        world.agents();
        assert_ne!(state(&world, wants), JobState::Holding);
        for node in world.cluster.nodes().values() {
            assert!(world.cluster.claimed(node).0 <= 32, "{} with {cpus} cores", node.name);
        }
    }
}

/// A gang may be evicted from what it has beyond its queue's cells, but not from the cells. It would come back there
/// at once, and the gang that had got them would leave in turn.
#[test]
fn a_gang_that_stands_partly_in_its_cell_does_not_leave_for_that_cell() {
    let mut world = World::new("block a: a[1-2] x2\n");
    for queue in [guaranteed("lab", vec![shape(1, Level::Node, 0)]), queue("batch", 4, None)] {
        world.apply(Command::SetQueue(queue));
    }
    let grows = Shape { min_workers: Some(1), grow_after_ms: Some(1_000), ..Shape::default() };
    let partly = world.submit(JobSpec { shape: grows, ..job("lab", 2, 2, 0) });
    let settle = |world: &mut World| {
        for _ in 0..4 {
            world.now_ms += 60_000;
            world.apply(Command::Tick);
            world.settle();
            world.agents();
        }
    };
    settle(&mut world);
    assert!(!world.picture().contains('.'), "it has grown");
    let both = world.submit(job("batch", 2, 2, 0));
    settle(&mut world);
    assert_eq!([partly, both].map(|job| state(&world, job)), [JobState::Running, JobState::Queued]);
    let one = world.submit(job("batch", 1, 2, 0));
    settle(&mut world);
    assert_eq!([partly, one].map(|job| state(&world, job)), [JobState::Running; 2]);
    assert_eq!(world.cluster.meta().evictions, 1);
}

/// Small gangs of the queue come without end. A large one that came before them waits for the same cell.
#[test]
fn a_large_gang_is_not_passed_for_ever_in_its_own_cells() {
    let lab = guaranteed("lab", vec![shape(1, Level::Block, 0)]);
    let mut world = world(&[lab, queue("batch", 0, None)]);
    let mut running: Vec<JobId> = (0..4).map(|_| world.submit(job("lab", 1, 2, 0))).collect();
    world.submit(job("batch", 4, 2, 0)); // has the other block
    world.settle();
    world.agents();
    let large = world.submit(JobSpec { queue: "lab".into(), ..gang(4, 2, Some(Level::Block)) });
    for minutes in (0..).step_by(5) {
        if state(&world, large) != JobState::Queued {
            break;
        }
        assert!(minutes < 60, "{}", world.picture());
        running.push(world.submit(job("lab", 1, 2, 0)));
        world.now_ms += 300_000;
        let at = running.iter().position(|job| state(&world, *job) == JobState::Running);
        world.finish(running.remove(at.expect("somebody runs")), 0);
        world.settle();
        world.agents();
    }
}

/// Half of the queue's cell is free, but only as single GPUs. If the gang that finds no room there ran elsewhere, the
/// next one would be refused what the queue is guaranteed.
#[test]
fn a_queue_at_its_limit_stays_in_its_cells() {
    let mut lab = guaranteed("lab", vec![shape(1, Level::Block, 0)]);
    lab.quota.limit_gpus = Some(8);
    let mut world = world(&[lab]);
    let singles: Vec<JobId> = (0..8).map(|_| world.submit(job("lab", 1, 1, 0))).collect();
    world.settle();
    world.agents();
    singles.iter().step_by(2).for_each(|job| world.finish(*job, 0));
    let whole = world.submit(job("lab", 2, 2, 0));
    world.settle();
    expect!["queue lab is limited to its guaranteed shapes, and its own jobs are using them"]
        .assert_eq(&reason(&world.cluster, whole));
    let scattered = world.submit(JobSpec { time_limit_ms: Some(60_000), ..job("lab", 4, 1, 0) });
    world.settle();
    assert_eq!(state(&world, scattered), JobState::Starting, "{}", world.picture());
    // A gang that is too large for the queue's cells goes where there is room.
    let mut more = guaranteed("lab", vec![shape(1, Level::Block, 0)]);
    more.quota.limit_gpus = Some(18);
    world.apply(Command::SetQueue(more));
    world.apply(Command::CancelJob(whole));
    let large = world.submit(job("lab", 5, 2, 0));
    singles.iter().skip(1).step_by(2).for_each(|job| world.finish(*job, 0));
    world.agents();
    world.finish(scattered, 0);
    world.settle();
    assert_eq!(state(&world, large), JobState::Starting, "{}", world.picture());
}

/// What a queue's gang has counts for the queues above it, also after the queue was moved below another.
#[test]
fn a_queue_with_spare_nodes_in_a_cell_moves_below_another() {
    let below = |parent: &str| QueueSpec { parent: Some(parent.into()), ..queue("below", 0, None) };
    let mut world = world(&[
        guaranteed("lab", vec![shape(1, Level::Block, 0)]),
        queue("other", 0, None),
        below("lab"),
    ]);
    let mut spec = JobSpec { queue: "below".into(), ..gang(1, 2, None) };
    spec.shape.spares = 1;
    let job = world.submit(spec);
    world.settle();
    world.agents();
    assert_eq!(world.cluster.jobs().get(job).unwrap().spares.len(), 1);
    world.apply(Command::SetQueue(below("other")));
    assert_eq!(world.cluster.verify(), []);
    assert_eq!(world.cluster.jobs().get(job).unwrap().spares.len(), 0, "it is lab's again");
}

#[test]
fn guarantees_that_cannot_be_met_any_more_can_be_lowered() {
    let two = |name| guaranteed(name, vec![shape(2, Level::Nvlink, 0)]);
    let mut world = world(&[two("lab"), two("prod")]);
    world.apply(Command::SetFabric(rowen_topology::drawing::parse("block a: a[1-4] x2").unwrap()));
    assert!(world.try_apply(Command::SetQueue(two("more"))).is_err());
    world.apply(Command::SetQueue(queue("new", 0, None)));
    world.apply(Command::SetQueue(guaranteed("lab", vec![shape(1, Level::Nvlink, 0)])));
    assert_eq!(world.cluster.verify(), []);
}

#[test]
fn shapes_that_do_not_fit_are_refused() {
    let lab = guaranteed("lab", vec![shape(3, Level::Nvlink, 0)]);
    let mut world = world(std::slice::from_ref(&lab));
    let refused = |world: &mut World, spec| world.try_apply(Command::SetQueue(spec)).unwrap_err();
    let prod = guaranteed("prod", vec![shape(1, Level::Block, 0)]);
    expect!["field: shapes: 1xblock does not fit; the fabric has 2 domains at that level: queue lab is guaranteed 3xnvlink; guarantee fewer shapes to this queue or to others"].assert_eq(&refused(&mut world, prod.clone()));
    let mut small = lab;
    small.quota.limit_gpus = Some(8);
    expect!["field: limit_gpus: 8 is less than the 12 GPUs of the guaranteed shapes; raise the limit or guarantee fewer shapes"].assert_eq(&refused(&mut world, small));
    // Both NVLink domains of lab can lie in one block, wherever they are now. Then the other block can be guaranteed
    // whole.
    world.apply(Command::SetQueue(guaranteed("lab", vec![shape(2, Level::Nvlink, 0)])));
    world.apply(Command::SetQueue(prod));
    expect!["a1 a2, a3 a4; b1 b2 b3 b4"].assert_eq(&format!(
        "{}; {}",
        cells(&world, "lab"),
        cells(&world, "prod")
    ));
    assert_eq!(world.cluster.verify(), []);
}

#[test]
fn a_cell_out_of_service_moves_unless_it_is_used() {
    let mut world = world(&[guaranteed("lab", vec![shape(1, Level::Block, 3)])]);
    expect!["a1 a2 a3"].assert_eq(&cells(&world, "lab"));
    let drain = |world: &mut World, name| {
        let node = world.node(name);
        world.apply(Command::CordonNode { node, reason: "fan".into() });
        world.apply(Command::Tick);
        assert_eq!(world.cluster.verify(), []);
    };
    drain(&mut world, "a1");
    expect!["a2 a3 a4"].assert_eq(&cells(&world, "lab"));
    drain(&mut world, "a2");
    expect!["b1 b2 b3"].assert_eq(&cells(&world, "lab"));
    world.submit(JobSpec { queue: "lab".into(), ..gang(1, 1, None) });
    world.settle();
    drain(&mut world, "b1");
    expect!["b1 b2 b3"].assert_eq(&cells(&world, "lab"));
}

#[test]
fn a_hold_of_a_guest_gives_way() {
    let mut world =
        world(&[queue("batch", 0, None), guaranteed("lab", vec![shape(4, Level::Nvlink, 0)])]);
    world.deploy(filler("web", 1, 16));
    world.settle();
    world.agents();
    let guest = world.submit(JobSpec { queue: "batch".into(), ..gang(4, 2, None) });
    world.settle();
    let wants = (0..4).map(|_| world.submit(domain("lab"))).collect::<Vec<_>>();
    world.now_ms += 1_000;
    expect![[r#"
        hold 2 on b1:{0, 1} b2:{0, 1}, evicting [9, 10, 11, 12] (NVLink domain b-left, guaranteed to its queue: evicts 4 borrowers within 5000 ms)
        hold 3 on b3:{0, 1} b4:{0, 1}, evicting [13, 14, 15, 16] (NVLink domain b-right, guaranteed to its queue: evicts 4 borrowers within 5000 ms)
        yield 1 to 4 (the GPUs are guaranteed to another queue)
        hold 4 on a1:{0, 1} a2:{0, 1}, evicting [1, 2, 3, 4] (NVLink domain a-left, guaranteed to its queue: evicts 4 borrowers within 5000 ms)
        hold 5 on a3:{0, 1} a4:{0, 1}, evicting [5, 6, 7, 8] (NVLink domain a-right, guaranteed to its queue: evicts 4 borrowers within 5000 ms)
    "#]].assert_eq(&world.plan());
    world.settle();
    assert_eq!(state(&world, guest), JobState::Queued);
    world.agents();
    assert!(wants.iter().all(|job| state(&world, *job) == JobState::Starting));
}

/// One thing that happens: what, and two numbers that say to whom and how.
type Event = (u8, u32, u32);

const QUEUES: [&str; 4] = ["lab", "prod", "batch", "vision"];

fn some_job(a: u32, b: u32) -> JobSpec {
    let mut spec = job(QUEUES[b as usize % 4], 1 + a % 5, 1 + (a >> 3) % 2, (a >> 6) % 3);
    spec.required = [None, None, Some(Level::Block), Some(Level::Nvlink)][(a >> 8) as usize % 4];
    spec.resources.cpus = [0, 0, 0, 30][(a >> 10) as usize % 4];
    let alone = [Some(Level::Node), Some(Level::Nvlink), None, None, None, None, None, None];
    spec.shape.nodes.exclusive = alone[(a >> 12) as usize % 8];
    spec.shape.spares = u32::from((a >> 24).is_multiple_of(6));
    spec.shape.move_after_ms = (a >> 21).is_multiple_of(2).then_some(20_000);
    spec.notice_ms = [0, 30_000, LONGEST_NOTICE_MS][(a >> 15) as usize % 3];
    if (a >> 17).is_multiple_of(8) {
        spec.workers = 1;
        spec.shape.spares = 0;
        spec.resources = Resources { gpus: 0, gpu_milli: Some(400), ..spec.resources };
    }
    spec
}

/// Time passes. Tasks whose notice is over are gone.
fn pass(world: &mut World, ms: u64) {
    world.now_ms += ms;
    let now_ms = world.now_ms;
    let over = world.task_reports(|allocation, rank| {
        let over = allocation.stop.is_some_and(|stop| stop.deadline_ms <= now_ms);
        (over && allocation.tasks[rank].phase.live()).then_some(TaskPhase::Exited { code: 143 })
    });
    world.apply(Command::Report(over));
}

fn happen(world: &mut World, (what, a, b): Event) {
    pass(world, u64::from(b % 40_000));
    let jobs: Vec<JobId> = world.cluster.jobs().iter().map(|(id, _)| id).collect();
    let some = (!jobs.is_empty()).then(|| jobs[a as usize % jobs.len()]);
    let command = match what {
        0..=59 => Command::SubmitJob(some_job(a, b)),
        60..=74 => return world.agents(),
        75..=84 => return some.map_or((), |job| world.finish(job, 0)),
        85..=89 => Command::DeployFiller(filler(["x", "y"][a as usize % 2], 1 + b % 2, 1 + a % 16)),
        _ => Command::Tick,
    };
    let _refused_is_fine = world.try_apply(command);
}

/// How many cells of a queue are used by none of its gangs, counted GPU by GPU.
fn unused(world: &World, name: &str) -> usize {
    let below = |queue: &str| queue == name || (name == "lab" && queue == "vision");
    let queue = world.cluster.queue_named(name).unwrap();
    let used = |cell: &&Cell| {
        let spares = cell.nodes.iter().filter_map(|id| world.cluster.spare_of(*id));
        let slots = cell.nodes.iter().flat_map(|id| &world.cluster.nodes().get(*id).unwrap().gpus);
        let jobs = slots.flat_map(|slot| {
            let owners = slot.owners().map(|id| world.cluster.allocations().get(id).unwrap().owner);
            let jobs = owners.filter_map(|owner| match owner {
                Owner::Gang { job, .. } => Some(job),
                Owner::Instance { .. } => None,
            });
            jobs.chain(slot.held).collect::<Vec<_>>()
        });
        spares.chain(jobs).any(|job| below(&world.cluster.jobs().get(job).unwrap().spec.queue))
    };
    queue.cells.iter().filter(|cell| !used(cell)).count()
}

proptest! {
    #![proptest_config(crate::sample::sample(192))]

    /// HiveD's promise: a queue gets every guaranteed domain that it does not use yet after one notice at most,
    /// whatever other queues did before.
    #[test]
    fn a_shape_is_there_at_once_or_after_one_notice(
        events in prop::collection::vec((0u8..100, any::<u32>(), any::<u32>()), 4..40),
    ) {
        let vision = QueueSpec { parent: Some("lab".into()), ..queue("vision", 4, None) };
        let batch = QueueSpec { min_run_ms: 90_000, preempts: true, ..queue("batch", 8, None) };
        let lab = guaranteed("lab", vec![shape(2, Level::Nvlink, 0)]);
        let prod = guaranteed("prod", vec![shape(1, Level::Nvlink, 0)]);
        let mut world = world(&[lab, prod, batch, vision]);
        for event in events {
            happen(&mut world, event);
            world.cycle();
        }
        // A gang of the same queue that has waited long keeps nodes of the shape for itself.
        let waits = |job: &&Job| {
            job.state == JobState::Queued && job.spec.queue != "batch"
        };
        let waiting: Vec<JobId> = world.cluster.jobs().values().filter(waits).map(|job| job.id).collect();
        waiting.into_iter().for_each(|job| drop(world.apply(Command::CancelJob(job))));
        let mut wants = Vec::new();
        for name in ["lab", "prod"] {
            wants.extend((0..unused(&world, name)).map(|_| world.submit(domain(name))));
        }
        world.cycle();
        for job in &wants {
            let found = world.cluster.jobs().get(*job).unwrap();
            let soon = found.hold.as_ref().is_some_and(|hold| {
                hold.deadline_ms <= world.cluster.now_ms() + LONGEST_NOTICE_MS
            });
            prop_assert!(soon || found.state == JobState::Starting, "{found:#?}\n{}", world.picture());
        }
        world.agents();
        for job in wants {
            prop_assert!(matches!(state(&world, job), JobState::Starting | JobState::Running));
        }
    }
}

/// The first gang takes the GPUs of job 1 and of one worker of job 3. The other worker of job 3 leaves as well, and
/// its GPU is enough for the second gang. So job 2 beside it stays.
#[test]
fn a_guest_that_leaves_one_node_counts_as_gone_from_all() {
    let lab = guaranteed("lab", vec![shape(1, Level::Nvlink, 0)]);
    let mut world = world(&[lab, queue("batch", 0, None)]);
    let place =
        |world: &World, node, gpu| Place { node: world.node(node), gpus: GpuMask(1u64 << gpu) };
    for places in [vec![("a1", 0)], vec![("a2", 0)], vec![("a1", 1), ("a2", 1)]] {
        let job = world.submit(job("batch", places.len() as u32, 1, 0));
        let places = places.into_iter().map(|(node, gpu)| place(&world, node, gpu)).collect();
        let decisions = vec![Decision::Start { job, places, why: Why::Said("a test".into()) }];
        let plan = Plan { based_on: world.cluster.applied(), decisions };
        assert_eq!(world.apply(Command::CommitPlan(plan)).rejected(), []);
    }
    world.agents();
    world.submit(job("lab", 1, 2, 0));
    world.submit(job("lab", 1, 1, 0));
    world.settle();
    assert_eq!(state(&world, JobId(2)), JobState::Running, "{}", world.picture());
    world.agents();
    world.settle();
    world.agents();
    assert_eq!([4, 5].map(|job| state(&world, JobId(job))), [JobState::Running; 2]);
}
