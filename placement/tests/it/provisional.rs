//! Tests jobs that save a checkpoint on notice: their provisional attempts, their moves, and the queue's default.

use expect_test::expect;
use rowen_placement::planned_starts;
use rowen_state::{
    command::Command,
    model::{JobChange, JobId, NewLimit, Settings},
    scheduler::{
        jobs::{JobSpec, JobState, MAX_INTERRUPTIONS, Resources},
        queues::{QueueSpec, Quota},
        steps::JobKind,
    },
};
use rowen_topology::Level;

use crate::{
    told::{dry_run, explain},
    world::{World, filler, gang},
};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

fn limited(workers: u32, limit_ms: u64) -> JobSpec {
    JobSpec { time_limit_ms: Some(limit_ms), ..gang(workers, 4, None) }
}

fn declared(mut spec: JobSpec) -> JobSpec {
    *spec.control.checkpoint_on_notice = Some(true);
    spec
}

/// Job 1 has one of three nodes for an hour, and job 2 has reserved all three.
fn reserved(set_up: impl FnOnce(&mut World)) -> World {
    let mut world = World::new("block a: a[1-3] x4");
    set_up(&mut world);
    world.submit(limited(1, HOUR_MS));
    world.run();
    world.submit(limited(3, HOUR_MS));
    world.run();
    world
}

/// Job 3 runs provisionally on the other two nodes.
fn borrowed() -> World {
    let mut world = reserved(|_| ());
    world.submit(declared(limited(2, 9 * HOUR_MS)));
    world.run();
    assert!(is_provisional(&world, JobId(3)));
    world
}

fn is_provisional(world: &World, job: JobId) -> bool {
    world.job(job).provisional_for(&world.cluster).is_some()
}

fn wait(world: &mut World, ms: u64) {
    world.now_ms += ms;
    world.apply(Command::Tick);
}

#[test]
fn only_a_declared_job_starts_on_reserved_nodes() {
    let mut world = reserved(|_| ());
    let (plain, expected) = (limited(1, 9 * HOUR_MS), world.said(JobId(2)));
    assert!(!dry_run(&world.cluster, &plain).fits_now);
    assert!(dry_run(&world.cluster, &declared(plain.clone())).fits_now);
    let mut movable = plain.clone();
    movable.shape.move_after_ms = Some(1);
    let [plain, movable, small] =
        [plain.clone(), movable, declared(plain)].map(|spec| world.submit(spec));
    world.run();
    assert_eq!([plain, movable].map(|id| world.job(id).state), [JobState::Queued; 2]);
    expect!["job 5 is running provisionally, on GPUs reserved for job 2; stops with its grace period when another job needs them"].assert_eq(&explain(&world.cluster, small).summary);
    assert_eq!((world.plan(), world.said(JobId(2))), (String::new(), expected));
}

#[test]
fn it_starts_in_the_same_plan_as_a_job_without_gpus() {
    let mut world = reserved(|_| ());
    let resources = Resources { cpus: 1, preemptible: true, ..Resources::default() };
    let other = world.submit(JobSpec { resources, ..limited(1, MINUTE_MS) });
    let small = world.submit(declared(limited(2, 9 * HOUR_MS)));
    world.cycle();
    assert_eq!([other, small].map(|id| world.job(id).state), [JobState::Starting; 2]);
    assert!(is_provisional(&world, small));
}

#[test]
fn the_reserved_job_preempts_it_as_soon_as_it_fits_despite_a_minimum_run_time() {
    let mut world = reserved(|world| {
        world.apply(Command::SetQueue(QueueSpec {
            min_run_ms: HOUR_MS,
            ..QueueSpec::named("default")
        }));
    });
    let small = world.submit(declared(limited(2, 9 * HOUR_MS)));
    let later = world.submit(limited(2, 9 * HOUR_MS));
    world.run();
    world.finish(JobId(1), 0);
    expect!["hold 2 on a1:{0, 1, 2, 3} a2:{0, 1, 2, 3} a3:{0, 1, 2, 3}, evicting [2] (block a-leaf: evicts job 3 (queue default) within 120000 ms)"].assert_eq(world.plan().lines().next().unwrap());
    world.run();
    world.run();
    assert_eq!(world.job(JobId(2)).state, JobState::Running);
    assert_eq!((world.job(small).failures, *world.job(small).interruptions), (0, 1));
    // It has kept its place.
    world.finish(JobId(2), 0);
    world.run();
    assert_eq!([small, later].map(|id| world.job(id).state), [JobState::Running, JobState::Queued]);
    assert!(!is_provisional(&world, small));
}

#[test]
fn it_stops_in_time_if_the_jobs_in_the_way_reach_their_limits() {
    let mut world = borrowed();
    wait(&mut world, HOUR_MS - MINUTE_MS - 1);
    assert_eq!(world.plan(), "");
    wait(&mut world, 1);
    expect![[r#"
        Interrupt { job: JobId(3), by: JobId(2) }
    "#]]
    .assert_eq(&world.plan());
    world.run();
    world.run();
    assert_eq!(
        world.job(JobId(3)).state,
        JobState::Queued,
        "too little time is left to start again"
    );
}

#[test]
fn it_becomes_ordinary_when_no_earlier_job_needs_its_nodes() {
    let mut world = borrowed();
    world.apply(Command::CancelJob(JobId(2)));
    let later = world.submit(limited(2, HOUR_MS));
    expect![[r#"
        Confirm(JobId(3))
    "#]]
    .assert_eq(&world.plan());
    world.run();
    assert!(!is_provisional(&world, JobId(3)));
    assert_eq!((world.job(JobId(3)).attempt, world.job(later).state), (1, JobState::Queued));
}

#[test]
fn it_preempts_fillers_and_is_preempted_after_them() {
    let mut world = reserved(|world| _ = world.deploy(filler("chat", 4, 9)));
    world.run();
    let small = world.submit(declared(limited(1, 9 * HOUR_MS)));
    let expected = planned_starts(&world.cluster)[&JobId(2)];
    world.settle();
    assert_eq!(world.job(small).state, JobState::Holding);
    assert_eq!(planned_starts(&world.cluster)[&JobId(2)], expected);
    world.agents();
    world.run();
    assert!(is_provisional(&world, small));
    // Neither another declared job nor a job without GPUs takes its node.
    let cores =
        JobSpec { resources: Resources { cpus: 60, ..Resources::default() }, ..gang(1, 0, None) };
    for spec in [declared(limited(2, 9 * HOUR_MS)), limited(1, 10 * MINUTE_MS), cores] {
        world.submit(spec);
        (0..3).for_each(|_| world.run());
    }
    expect![[r#"
        a1  1111
        a2  3333
        a3  5555
    "#]]
    .assert_eq(&world.picture());
    assert_eq!(world.job(small).attempt, 1);
}

#[test]
fn an_exclusive_job_borrows_only_nodes_whose_gpus_it_all_uses() {
    for (gpus, starts) in [(4, true), (2, false)] {
        let mut world = reserved(|_| ());
        let mut spec = declared(gang(1, gpus, None));
        spec.shape.nodes.exclusive = Some(Level::Node);
        let small = world.submit(spec);
        world.run();
        assert_eq!(is_provisional(&world, small), starts);
        world.finish(JobId(1), 0);
        (0..2).for_each(|_| world.run());
        assert_eq!(world.job(JobId(2)).state, JobState::Running);
    }
}

#[test]
fn it_keeps_no_gpus_after_a_crash() {
    let mut world = reserved(|_| ());
    let small = world.submit(declared(JobSpec { restarts: 3, ..limited(2, 9 * HOUR_MS) }));
    world.run();
    world.finish(small, 1);
    world.finish(JobId(1), 0);
    world.run();
    assert_eq!(
        [JobId(2), small].map(|id| world.job(id).state),
        [JobState::Running, JobState::Queued]
    );
}

#[test]
fn it_leaves_the_limit_and_the_guarantee_that_a_reserved_job_needs() {
    let quota = |guarantee_gpus, limit_gpus| Quota { guarantee_gpus, limit_gpus };
    for (quota, starts) in
        [(quota(0, Some(16)), false), (quota(12, None), false), (quota(8, Some(20)), true)]
    {
        let mut world = reserved(|world| {
            world.apply(Command::SetQueue(QueueSpec { quota, ..QueueSpec::named("default") }));
        });
        let small = world.submit(declared(gang(1, 4, None)));
        world.run();
        assert_eq!(is_provisional(&world, small), starts, "{quota:?}");
    }
}

#[test]
fn interruptions_are_bounded() {
    let mut world = borrowed();
    for _ in 0..MAX_INTERRUPTIONS {
        assert!(is_provisional(&world, JobId(3)));
        let short = world.submit(limited(1, MINUTE_MS));
        (0..2).for_each(|_| world.run());
        world.finish(short, 0);
        world.run();
    }
    assert_eq!(
        (world.job(JobId(3)).state, world.job(JobId(3)).attempt),
        (JobState::Queued, MAX_INTERRUPTIONS)
    );
    assert_eq!(world.job(JobId(3)).moves_ms(), None);
}

#[test]
fn a_declared_job_moves_after_its_minimum_run_time() {
    for (min_run_ms, due_ms) in [(0, 30 * MINUTE_MS), (HOUR_MS, HOUR_MS)] {
        let mut world = World::new("block a: a[1-2] x4\nblock b: b[1-2] x4");
        world.apply(Command::SetQueue(QueueSpec { min_run_ms, ..QueueSpec::named("default") }));
        let specs = [gang(1, 4, None), gang(1, 4, None), declared(gang(1, 4, None))];
        let [_, brief, small] = specs.map(|spec| world.submit(spec));
        world.run();
        world.finish(brief, 0);
        let large = world.submit(gang(2, 4, Some(Level::Block)));
        wait(&mut world, due_ms - 1);
        world.run();
        assert_eq!(world.job(large).state, JobState::Queued);
        wait(&mut world, 1);
        (0..2).for_each(|_| world.run());
        assert_eq!(world.picture(), "a1  1111\na2  3333\nb1  4444\nb2  4444\n");
        assert_eq!((world.job(small).failures, *world.job(small).interruptions), (0, 1));
    }
}

#[test]
fn a_queues_default_applies_to_new_small_jobs_that_can_be_requeued() {
    let mut world = World::new("block a: a[1-3] x4");
    let existing = world.submit(gang(1, 4, None));
    let mut parent = QueueSpec::named("all");
    *parent.policy.checkpoint_on_notice_gpus = 4;
    world.apply(Command::SetQueue(parent));
    world.apply(Command::SetQueue(QueueSpec {
        parent: Some("all".into()),
        ..QueueSpec::named("default")
    }));
    assert!(!world.job(existing).spec.saves_on_notice());
    type Change = fn(&mut JobSpec);
    let cases: [(Change, bool); 6] = [
        (|_| (), true),
        (|spec| spec.workers = 2, false),
        (|spec| *spec.control.checkpoint_on_notice = Some(false), false),
        (|spec| *spec.control.no_requeue = true, false),
        (|spec| *spec.run.kind = JobKind::Interactive, false),
        (|spec| spec.resources.gpus = 0, false),
    ];
    for (at, (change, saves)) in cases.into_iter().enumerate() {
        let mut spec = gang(1, 4, None);
        change(&mut spec);
        let id = world.submit(spec);
        assert_eq!(world.job(id).spec.saves_on_notice(), saves, "case {at}");
    }
    let mut spec = declared(gang(1, 4, None));
    *spec.control.no_requeue = true;
    expect!["field: checkpoint_on_notice: an interactive or --no-requeue job cannot continue after an interruption; remove it"].assert_eq(&world.try_apply(Command::SubmitJob(spec)).unwrap_err());
}

#[test]
fn a_job_that_would_wait_for_it_is_backfilled_only_if_both_fit_before_the_reservation() {
    // Two grace periods and a minute must fit into the first job's hour and grace period.
    for (limit_ms, state) in
        [(56 * MINUTE_MS, JobState::Running), (58 * MINUTE_MS, JobState::Queued)]
    {
        let mut world = borrowed();
        let short = world.submit(limited(1, limit_ms));
        world.run();
        world.run();
        assert_eq!(world.job(short).state, state, "{limit_ms}");
    }
}

#[test]
fn it_stays_provisional_while_the_reserved_job_is_held_or_waits_for_a_node() {
    let mut world = reserved(|_| ());
    let small = world.submit(declared(limited(1, 9 * HOUR_MS)));
    world.run();
    world.change(JobId(2), None, JobChange::Hold).unwrap();
    world.run();
    assert!(is_provisional(&world, small));
    world.change(JobId(2), None, JobChange::Release).unwrap();
    world.apply(Command::CordonNode { node: world.node("a3"), reason: "fan".into() });
    world.run();
    assert!(is_provisional(&world, small));
    world.change(JobId(2), None, JobChange::Cancel).unwrap();
    world.run();
    assert!(!is_provisional(&world, small));
}

#[test]
fn its_own_reservation_does_not_count_against_its_limit() {
    let mut world = reserved(|world| {
        let quota = Quota { limit_gpus: Some(4), ..Quota::default() };
        world.apply(Command::SetQueue(QueueSpec::named("default")));
        world.apply(Command::SetQueue(QueueSpec { quota, ..QueueSpec::named("small") }));
    });
    let small =
        world.submit(JobSpec { queue: "small".into(), ..declared(limited(1, 9 * HOUR_MS)) });
    world.run();
    assert!(is_provisional(&world, small));
}

#[test]
fn the_expected_start_includes_the_grace_period_of_an_attempt_that_is_stopping() {
    let mut world = reserved(|_| ());
    world.submit(JobSpec { notice_ms: 40 * MINUTE_MS, ..declared(limited(1, 9 * HOUR_MS)) });
    world.run();
    let time_limit = Some(NewLimit::To(Some(20 * MINUTE_MS)));
    let change = JobChange::Set(Settings { time_limit, ..Settings::default() });
    world.change(JobId(1), None, change).unwrap();
    world.settle();
    assert_eq!(world.job(JobId(3)).state, JobState::Stopping);
    let by_ms = planned_starts(&world.cluster)[&JobId(2)].by_ms;
    assert!(by_ms >= world.now_ms + 39 * MINUTE_MS, "{}", by_ms - world.now_ms);
}

#[test]
fn it_starts_only_if_the_reservation_is_eleven_minutes_and_its_grace_period_away() {
    for (before_ms, starts) in [(13 * MINUTE_MS, true), (13 * MINUTE_MS - 1, false)] {
        let mut world = reserved(|_| ());
        let left_ms = planned_starts(&world.cluster)[&JobId(2)].by_ms - world.now_ms;
        wait(&mut world, left_ms - before_ms);
        let small = world.start(declared(limited(1, 9 * HOUR_MS)));
        assert_eq!(is_provisional(&world, small), starts, "{before_ms}");
    }
}

#[test]
fn after_a_crash_it_avoids_the_node_on_which_it_failed() {
    let mut world = reserved(|_| ());
    let small = world.start(declared(JobSpec { restarts: 3, ..limited(1, 9 * HOUR_MS) }));
    let first = world.nodes_of(small);
    world.crash(small, 0);
    world.after(MINUTE_MS);
    assert!(is_provisional(&world, small));
    assert_ne!(world.nodes_of(small), first);
}
