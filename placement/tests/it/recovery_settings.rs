//! Tests the default tolerance, the grace period after failures and the restart limits of gangs, arrays and roles.

use rowen_state::{
    command::Command,
    model::{JobChange, JobId, Settings},
    scheduler::{
        defaults::ClusterDefaults,
        jobs::{HangStage, JobSpec, JobState, ProgressDeadline},
        nodes::Allocation,
        queues::QueueSpec,
        roles::JobRole,
    },
};

use crate::{
    roles::{job, replicas, role},
    world::{World, array, gang},
};

const NODES: &str = "block a: n[1-2] x8";

fn adopted() -> World {
    let mut world = World::with_ports(NODES);
    world.apply(Command::SetDefaults(ClusterDefaults::recommended(10_000)));
    world
}

fn with(mut spec: JobSpec, change: impl FnOnce(&mut JobSpec)) -> JobSpec {
    change(&mut spec);
    spec
}

fn start(world: &mut World, spec: JobSpec) -> JobId {
    let id = world.submit(spec);
    world.after(0);
    id
}

fn tolerances_s(mut world: World, spec: JobSpec) -> Vec<u64> {
    start(&mut world, spec);
    world.cluster.allocations().values().map(|own| *own.service.tolerance_ms / 1_000).collect()
}

fn allocation(world: &World, id: JobId) -> &Allocation {
    world.cluster.allocations().get(world.job(id).allocation.unwrap()).unwrap()
}

fn checkpoint(world: &mut World, id: JobId) {
    let own = allocation(world, id);
    world.apply(Command::Checkpoint {
        node: own.tasks[0].node,
        allocation: own.id,
        epoch: own.epoch,
    });
}

fn crash(world: &mut World, id: JobId) {
    world.finish(id, 1);
    world.after(60_000);
}

fn hang(world: &mut World, id: JobId, stage: HangStage) {
    world.apply(Command::Hang(allocation(world, id).id, stage));
}

fn watched(spec: JobSpec, restarts: u32) -> JobSpec {
    let deadline = ProgressDeadline {
        timeout_ms: 60_000,
        restarts,
        diagnostic: vec!["dump".into()],
        diagnostic_timeout_ms: 60_000,
    };
    with(spec, |spec| *spec.control.progress = Some(deadline.into()))
}

fn limits(restarts: Option<u32>, hang_restarts: Option<u32>) -> JobChange {
    let (restarts, hang_restarts) = (restarts.into(), hang_restarts.into());
    JobChange::Set(Settings { restarts, hang_restarts, ..Settings::default() })
}

#[test]
fn only_a_job_on_several_nodes_has_the_default_tolerance() {
    let wide = || gang(2, 8, None);
    assert_eq!(tolerances_s(World::new(NODES), wide()), [0], "an upgraded cluster");
    assert_eq!(tolerances_s(adopted(), wide()), [45]);
    assert_eq!(tolerances_s(adopted(), gang(1, 8, None)), [0]);
    assert_eq!(tolerances_s(adopted(), array("0-1")).iter().sum::<u64>(), 0);
    assert_eq!(
        tolerances_s(adopted(), with(wide(), |spec| *spec.control.no_tolerance = true)),
        [0]
    );
    assert_eq!(
        tolerances_s(adopted(), with(wide(), |spec| *spec.control.tolerance_ms = 5_000)),
        [5]
    );
    let roles = |gpus| job([role("a", 1, gpus), role("b", 1, gpus)]);
    assert_eq!(tolerances_s(adopted(), roles(8)), [45, 45]);
    assert_eq!(
        tolerances_s(adopted(), with(roles(8), |spec| *spec.control.no_tolerance = true)),
        [0, 0]
    );
    assert_eq!(
        tolerances_s(
            adopted(),
            with(roles(1), |spec| spec.required = Some(rowen_topology::Level::Node))
        ),
        [0, 0]
    );
}

#[test]
fn the_limit_of_a_queue_caps_the_default_and_otherwise_is_the_default() {
    for (limit_s, forbids, expected_s) in
        [(0, false, 45), (0, true, 0), (20, false, 20), (90, false, 45)]
    {
        let (mut world, spec) = (adopted(), gang(2, 8, None));
        world.apply(Command::SetQueue(QueueSpec {
            max_tolerance_ms: (limit_s * 1_000).into(),
            forbids_tolerance: forbids.into(),
            ..QueueSpec::named(&spec.queue)
        }));
        let allows = |s: u64| {
            let spec = with(spec.clone(), |spec| *spec.control.tolerance_ms = s * 1_000);
            world.cluster.check_tolerance(&spec).is_ok()
        };
        let most_s = limit_s.max(expected_s);
        assert!(allows(most_s) && !allows(most_s + 1));
        assert_eq!(tolerances_s(world, spec), [expected_s]);
    }
}

#[test]
fn replicas_have_the_failure_notice_of_their_job_unless_it_is_longer_than_the_notice() {
    for (own_ms, expected_ms) in [(10_000, Some(10_000)), (600_000, None)] {
        let mut world = adopted();
        let spec = with(job([role("a", 1, 8)]), |spec| {
            (spec.notice_ms, *spec.control.failure_notice_ms) = (120_000, Some(own_ms));
        });
        let id = start(&mut world, spec);
        assert_eq!(
            *allocation(&world, world.member(id, 0, 0).id).service.failure_notice_ms,
            expected_ms
        );
    }
}

#[test]
fn a_running_job_can_receive_more_restarts() {
    let mut world = adopted();
    let id = start(&mut world, gang(1, 8, None));
    assert!(world.change(id, None, limits(None, Some(1))).is_err(), "it has no progress deadline");
    assert!(world.change(id, None, limits(Some(1_001), None)).is_err());
    world.change(id, None, limits(Some(1), None)).unwrap();
    crash(&mut world, id);
    assert_eq!((world.shown(id), world.job(id).failures), (JobState::Running, 1));
    assert!(world.change(id, None, limits(Some(0), None)).is_err(), "it has used a restart");
    checkpoint(&mut world, id);
    crash(&mut world, id);
    assert_eq!(world.shown(id), JobState::Failed, "it did not ask for a reset");
}

#[test]
fn new_limits_reach_array_tasks_and_replicas() {
    let mut world = adopted();
    let server = JobRole { must_finish: false, ..role("server", 1, 1) };
    for spec in [array("0-1"), job([replicas(2, 2, 1), server])] {
        let id = start(&mut world, watched(spec, 0));
        world.change(id, None, limits(Some(7), Some(5))).unwrap();
        assert!(world.cluster.tasks_of(id).count() >= 2);
        for row in world.cluster.tasks_of(id).chain([world.job(id)]) {
            assert!(row.spec.gangs().all(|gang| gang.restarts == 7));
            assert!(row.spec.control.progress.iter().all(|deadline| deadline.restarts == 5));
        }
    }
}

#[test]
fn a_checkpoint_resets_the_counts_unless_the_job_hangs() {
    let mut world = adopted();
    let spec = with(watched(gang(1, 8, None), 1), |spec| {
        (spec.restarts, *spec.control.checkpoint_resets_restarts) = (1, true);
    });
    let id = start(&mut world, spec);
    let counts = |world: &World| (world.job(id).failures, world.job(id).hang.unwrap().number);
    for _ in 0..2 {
        crash(&mut world, id);
        hang(&mut world, id, HangStage::Detected);
        checkpoint(&mut world, id);
        hang(&mut world, id, HangStage::Diagnosed);
        checkpoint(&mut world, id);
        assert_eq!(counts(&world), (1, 1));
        world.after(0);
        world.after(60_000);
        checkpoint(&mut world, id);
        assert_eq!((world.shown(id), counts(&world)), (JobState::Running, (0, 0)));
    }
}

#[test]
fn the_checkpoint_of_one_replica_resets_all() {
    let mut world = adopted();
    let spec =
        with(job([replicas(2, 2, 1)]), |spec| *spec.control.checkpoint_resets_restarts = true);
    let id = start(&mut world, spec);
    let [first, second] = [0, 1].map(|replica| world.member(id, 0, replica).id);
    crash(&mut world, first);
    assert_eq!(world.job(first).failures, 1);
    checkpoint(&mut world, second);
    assert_eq!(world.job(first).failures, 0);
}
