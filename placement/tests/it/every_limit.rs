//! Tests each way of starting, keeping and reserving work against each kind of limit, at the limit's exact amount.

use rowen_placement::planned_starts;
use rowen_state::{
    command::Command,
    model::JobId,
    scheduler::{
        accounting::HOUR_MS,
        jobs::{
            JobSpec,
            JobState::{Queued, Running},
        },
        queues::{QueueSpec, Quota},
    },
};

use crate::{
    full_queues::{cluster, job, on, ranked},
    queues::queue,
    roles,
    world::World,
};

const MINUTE_MS: u64 = 60_000;

/// A way of limiting the queue `team`, or its user, to eight of sixteen GPUs.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Own,
    OfParent,
    OfModel,
    OfUser,
    OfParentsUser,
    NotLent,
}

use Kind::{NotLent, OfModel, OfParent, OfParentsUser, OfUser, Own};
const ALL: [Kind; 6] = [Own, OfParent, OfModel, OfUser, OfParentsUser, NotLent];
/// `--lend` depends on the healthy GPUs, so it is not a fixed amount while nodes are drained.
const FIXED: [Kind; 5] = [Own, OfParent, OfModel, OfUser, OfParentsUser];

fn limited(kind: Kind) -> World {
    let mut top = queue("top", 0, None);
    let mut team = QueueSpec { parent: Some("top".into()), ..queue("team", 0, None) };
    let mut owner = queue("owner", 0, None);
    match kind {
        Own => team.quota.limit_gpus = Some(8),
        OfParent => top.quota.limit_gpus = Some(8),
        OfModel => team.by_model = [("H100".into(), limit_of(8))].into(),
        OfUser => team.user_limit_gpus = Some(8),
        OfParentsUser => top.user_limit_gpus = Some(8),
        NotLent => owner = QueueSpec { lend_gpus: Some(2), ..queue("owner", 10, None) },
    }
    cluster("block a: n[1-4] x4", [top, team, owner])
}

fn limit_of(gpus: u64) -> Quota {
    Quota { guarantee_gpus: 0, limit_gpus: Some(gpus) }
}

fn lasting(workers: u32, gpus: u32, minutes: u64) -> JobSpec {
    JobSpec { time_limit_ms: Some(minutes * MINUTE_MS), ..job("team", workers, gpus, 1) }
}

fn declared(mut spec: JobSpec) -> JobSpec {
    *spec.control.checkpoint_on_notice = Some(true);
    spec
}

/// Runs a test for each kind, once with a cycle after each submission and once with one cycle for all of them.
fn check(kinds: &[Kind], test: impl Fn(&mut Case)) {
    for (kind, is_batched) in kinds.iter().flat_map(|kind| [(*kind, false), (*kind, true)]) {
        let name = format!("{kind:?}, batched: {is_batched}");
        test(&mut Case { world: limited(kind), is_batched, name });
    }
}

struct Case {
    world: World,
    is_batched: bool,
    name: String,
}

impl Case {
    /// Submits jobs, and checks which of them run.
    #[track_caller]
    fn submit<const N: usize>(&mut self, jobs: [(JobSpec, bool); N]) -> [JobId; N] {
        let expected = jobs.each_ref().map(|(_, runs)| if *runs { Running } else { Queued });
        let ids = jobs.map(|(spec, _)| match self.is_batched {
            true => self.world.submit(spec),
            false => self.world.start(spec),
        });
        self.world.run();
        assert_eq!(self.world.states(ids), expected, "{}", self.name);
        ids
    }

    /// The expected starts in whole hours from now.
    fn hours_until<const N: usize>(&self, jobs: [JobId; N]) -> [Option<u64>; N] {
        let (starts, now_ms) = (planned_starts(&self.world.cluster), self.world.now_ms);
        jobs.map(|id| Some((starts.get(&id)?.by_ms - now_ms) / HOUR_MS))
    }
}

#[test]
fn later_jobs_get_only_the_part_that_the_first_job_leaves() {
    check(&ALL, |case| {
        let [running, _, first, ..] = case.submit([
            (lasting(1, 4, 60), true),
            (lasting(1, 1, 2_880), true),
            (lasting(2, 3, 60), false),
            (lasting(1, 2, 1_440), false),
            (lasting(1, 1, 1_440), true),
            (lasting(1, 1, 1_440), false),
            (lasting(1, 3, 30), false),
            (lasting(1, 2, 61), false),
            (lasting(1, 2, 56), true),
        ]);
        assert_eq!(case.hours_until([first]), [Some(1)], "{}", case.name);
        case.world.finish(JobId(running.0 + 8), 0);
        case.world.finish(running, 0);
        case.world.run();
        assert_eq!(case.world.states([first]), [Running], "{}", case.name);
    });
}

#[test]
fn each_waiting_job_is_expected_when_those_before_it_have_returned_enough() {
    check(&[Own, OfParent, OfModel, NotLent], |case| {
        let [_, _, waiting @ ..] = case.submit([
            (lasting(1, 4, 60), true),
            (lasting(1, 3, 180), true),
            (lasting(1, 4, 600), false),
            (lasting(1, 4, 60), false),
            (lasting(1, 3, 60), false),
            (lasting(2, 4, 60), false),
        ]);
        assert_eq!(case.hours_until(waiting), [1, 3, 4, 11].map(Some), "{}", case.name);
        case.submit([(lasting(1, 1, 240), false), (lasting(1, 1, 120), true)]);
    });
}

#[test]
fn a_job_that_waits_for_nodes_reserves_its_part_too() {
    check(&FIXED, |case| {
        case.world.start(on(&["n1"], job("owner", 1, 4, 1)));
        case.submit([
            (on(&["n1", "n2"], lasting(2, 3, 60)), false),
            (on(&["n3"], lasting(1, 3, 1_440)), false),
            (on(&["n4"], lasting(1, 2, 1_440)), true),
            (on(&["n4"], lasting(1, 1, 1_440)), false),
            (on(&["n3"], lasting(1, 4, 30)), true),
        ]);
    });
}

#[test]
fn a_job_above_the_whole_limit_reserves_nothing() {
    check(&ALL, |case| {
        let [_, large, exact, _] = case.submit([
            (lasting(1, 1, 60), true),
            (lasting(3, 3, 60), false),
            (lasting(2, 4, 60), false),
            (lasting(1, 1, 1_440), false),
        ]);
        assert_eq!(case.hours_until([large, exact]), [None, Some(1)], "{}", case.name);
    });
}

#[test]
fn a_user_at_the_limit_reserves_no_nodes_for_more_than_one_job() {
    check(&[OfUser, OfParentsUser], |case| {
        let [_, waiting @ ..] = case.submit([
            (lasting(2, 4, 60), true),
            (lasting(2, 4, 60), false),
            (lasting(2, 4, 60), false),
        ]);
        assert_eq!(case.hours_until(waiting), [Some(1), None], "{}", case.name);
        case.world.principal = "operator/other";
        case.submit([(lasting(2, 4, 1_440), true)]);
    });
}

#[test]
fn an_elastic_gang_starts_with_what_is_left_and_grows_into_the_rest() {
    check(&ALL, |case| {
        let mut elastic = lasting(16, 1, 1_440);
        elastic.shape.min_workers = Some(1);
        elastic.shape.grow_after_ms = Some(MINUTE_MS);
        let [other, _, elastic] =
            case.submit([(lasting(1, 4, 60), true), (lasting(1, 1, 60), true), (elastic, true)]);
        assert_eq!(case.world.used("team"), 8, "{}", case.name);
        case.world.finish(other, 0);
        case.world.after(MINUTE_MS);
        assert_eq!(case.world.nodes_of(elastic).len(), 7, "{}", case.name);
    });
}

#[test]
fn an_interrupted_run_keeps_exactly_its_part() {
    let with_roles = roles::job([roles::role("a", 1, 3), roles::role("b", 1, 3)]);
    let with_roles = JobSpec { queue: "team".into(), restarts: 9, ..with_roles };
    for spec in [lasting(2, 3, 2_880), with_roles] {
        for lost in [&["n1"][..], &["n1", "n2"]] {
            check(&FIXED, |case| {
                let [run] = case.submit([(on(&["n1", "n2"], spec.clone()), true)]);
                case.world.drain_all(lost);
                case.submit([(lasting(1, 3, 30), false), (lasting(1, 2, 1_440), true)]);
                case.world.undrain_all(lost);
                assert_eq!(case.world.states([run]), [Running], "{}", case.name);
            });
        }
    }
}

#[test]
fn a_run_keeps_exactly_its_part_during_its_backoff() {
    let replica = JobSpec { queue: "team".into(), ..roles::job([roles::replicas(2, 2, 3)]) };
    for spec in [lasting(2, 3, 2_880), replica] {
        check(&ALL, |case| {
            let [run] = case.submit([(spec.clone(), true)]);
            let has_roles = spec.roles().is_some();
            let row = if has_roles { case.world.member(run, 0, 0).id } else { run };
            case.world.exit(row, 0, 1);
            case.world.run();
            let urgent = |gpus| ranked(99, lasting(1, gpus, 30));
            case.submit([(urgent(3), false), (urgent(2), true), (urgent(1), false)]);
            case.world.after(MINUTE_MS);
            case.world.after(MINUTE_MS);
            assert_eq!((case.world.job(row).attempt, case.world.used("team")), (2, 8));
        });
    }
}

#[test]
fn gpus_that_a_run_has_lost_still_count_as_not_lent() {
    let owner = QueueSpec { lend_gpus: Some(0), ..queue("owner", 8, None) };
    let mut world = cluster("block a: n[1-4] x4", [owner, queue("team", 0, None)]);
    world.start(on(&["n1", "n2"], job("owner", 2, 3, 48)));
    world.drain_all(&["n1"]);
    // Of the twelve idle GPUs, the run keeps three, and its queue lends none of the other five.
    let later = [(1, 4), (1, 1)].map(|(workers, gpus)| world.start(job("team", workers, gpus, 1)));
    assert_eq!(world.states(later), [Running, Queued]);
}

#[test]
fn a_provisional_attempt_gets_only_the_part_that_the_reserved_job_leaves() {
    check(&FIXED, |case| {
        case.world.start(on(&["n1"], job("owner", 1, 4, 1)));
        let [_, small] = case.submit([
            (on(&["n1", "n2"], lasting(2, 3, 60)), false),
            (declared(on(&["n2"], lasting(1, 2, 1_440))), true),
        ]);
        case.submit([(declared(on(&["n2"], lasting(1, 1, 1_440))), false)]);
        assert!(case.world.job(small).provisional_for(&case.world.cluster).is_some());
    });
}

#[test]
fn a_provisional_attempt_leaves_the_guarantee_of_a_common_parent() {
    for (guarantee, expected) in [(11, Queued), (12, Running), (7, Running)] {
        let child = |name| QueueSpec { parent: Some("top".into()), ..queue(name, 0, None) };
        let other = QueueSpec { min_run_ms: 9 * HOUR_MS, ..queue("other", 0, None) };
        let queues = [queue("top", guarantee, None), child("large"), child("small"), other];
        let mut world = cluster("block a: n[1-2] x4", queues);
        world.start(job("other", 1, 4, 1));
        world.start(job("large", 2, 4, 1));
        let small = world.start(declared(job("small", 1, 4, 24)));
        assert_eq!(world.states([small]), [expected], "{guarantee}");
    }
}

#[test]
fn extra_replicas_fill_the_limit_and_yield_it_to_a_job() {
    check(&FIXED, |case| {
        let spec = JobSpec { queue: "team".into(), ..roles::job([roles::replicas(1, 8, 2)]) };
        let [run] = case.submit([(spec, true)]);
        case.world.after(0);
        assert_eq!(case.world.gpus_of(run), 8, "{}", case.name);
        case.world.submit(lasting(1, 4, 60));
        case.world.after(0);
        assert_eq!(case.world.gpus_of(run), 4, "{}", case.name);
    });
}

#[test]
fn a_job_that_waits_for_a_minimum_run_time_keeps_the_guarantee_of_its_model() {
    let mut owner = queue("owner", 1, None);
    owner.by_model = [("H100".into(), Quota { guarantee_gpus: 9, limit_gpus: None })].into();
    let other = QueueSpec { min_run_ms: 2 * HOUR_MS, ..queue("other", 0, None) };
    let mut world = cluster("block a: n[1-3] x4", [owner, other]);
    world.start(job("other", 3, 3, 48));
    let covered = world.start(job("owner", 2, 4, 1));
    let later = [(); 2].map(|()| world.start(job("owner", 1, 1, 24)));
    assert_eq!(world.states(later), [Running, Queued]);
    world.after(2 * HOUR_MS);
    assert_eq!(world.states([covered]), [Running]);
}

#[test]
fn a_run_keeps_its_part_of_a_lowered_limit_beside_a_job_that_is_stopping() {
    let mut world = limited(Own);
    let run = world.start(on(&["n1"], lasting(1, 4, 2_880)));
    let canceled = world.start(lasting(1, 4, 2_880));
    world.drain_all(&["n1"]);
    let team = QueueSpec { parent: Some("top".into()), ..queue("team", 0, Some(5)) };
    world.apply(Command::SetQueue(team));
    world.apply(Command::CancelJob(canceled));
    let later = world.start(lasting(1, 4, 60));
    world.undrain_all(&["n1"]);
    assert_eq!(world.states([run, later]), [Running, Queued]);
}

#[test]
fn an_expected_start_follows_the_restart_of_a_run_that_is_stopping() {
    check(&FIXED, |case| {
        let [run, waiting] = case.submit([(lasting(2, 4, 180), true), (lasting(1, 1, 60), false)]);
        case.world.exit(run, 0, 1);
        assert_eq!(case.hours_until([waiting]), [Some(3)], "{}", case.name);
    });
}
