//! Tests that a panic for one job or filler stops no other work.

use rowen_placement::{Basis, Planner, Subject, Waiting, dry_run, explain, what_if};
use rowen_planted::PANICS;
use rowen_state::{
    command::Command,
    model::{
        JobChange, JobId, Replan, Settings,
        reasons::{Summary, Why},
    },
    scheduler::{
        jobs::{JobSpec, JobState},
        plans::Decision,
        queues::QueueSpec,
    },
};

use crate::{
    queues::queue,
    world::{World, filler, gang},
};

const FABRIC: &str = "block a: n[1-4] x4\n";

fn panicking(spec: JobSpec) -> JobSpec {
    JobSpec { name: PANICS.into(), priority: 9, ..spec }
}

/// Plans as the leader does, and returns the skipped subjects.
fn settle(world: &mut World, planner: &mut Planner) -> Vec<Subject> {
    let mut plans = 0;
    while let Some(plan) = planner.plan(&world.cluster, Replan::All) {
        assert_eq!(world.apply(plan).rejected(), []);
        plans += 1;
        assert!(plans < 8, "plans do not converge");
    }
    planner.waiting().panics().skipped().collect()
}

fn is_skipped(world: &World, job: JobId) -> bool {
    world.job(job).reason.why() == Some(&Why::PlannerFailed)
}

#[test]
fn all_other_work_starts() {
    for (gpus, guarantee) in [(4, 0), (4, 8), (0, 0)] {
        let (mut world, mut planner) = (World::new(FABRIC), Planner::default());
        world.apply(Command::SetQueue(queue("default", guarantee, None)));
        let bad = world.submit(panicking(gang(1, gpus, None)));
        let others = [gang(2, 4, None), gang(1, 0, None)].map(|spec| world.submit(spec));
        let [bad_filler, _] = [PANICS, "chat"].map(|name| world.deploy(filler(name, 4, 2)));
        let skipped = settle(&mut world, &mut planner);
        assert_eq!(skipped, [Subject::Job(bad), Subject::Filler(bad_filler)]);
        assert_eq!(others.map(|job| world.job(job).state), [JobState::Starting; 2]);
        assert_eq!(world.cluster.allocations().len(), 4, "two jobs and two instances");
        assert!(is_skipped(&world, bad));
        let reason = &world.cluster.fillers().get(bad_filler).unwrap().reason;
        assert_eq!(reason, &Some(Why::PlannerFailed));
    }
}

#[test]
fn a_skipped_job_is_retried_after_a_minute() {
    let (mut world, mut planner) = (World::new(FABRIC), Planner::default());
    let job = world.submit(panicking(gang(1, 4, None)));
    settle(&mut world, &mut planner);
    let mut after_a_minute = |world: &mut World| {
        world.now_ms += 60_000;
        world.apply(Command::Tick);
        settle(world, &mut planner)
    };
    assert_eq!(after_a_minute(&mut world), [Subject::Job(job)]);
    let rename = Settings { name: Some("fixed".into()), ..Settings::default() };
    world.apply(Command::ChangeJob { job, index: None, change: JobChange::Set(rename) });
    assert_eq!(after_a_minute(&mut world), []);
    assert_eq!(world.job(job).state, JobState::Starting);
}

#[test]
fn any_number_of_panicking_jobs_is_skipped_in_steps() {
    let (mut world, mut planner) = (World::new(FABRIC), Planner::default());
    (0..100).for_each(|_| _ = world.submit(panicking(gang(1, 4, None))));
    let other = world.submit(gang(1, 4, None));
    assert_eq!(settle(&mut world, &mut planner).len(), 64);
    assert!(planner.waiting().panics().is_unfinished());
    assert_eq!(settle(&mut world, &mut planner).len(), 100);
    assert!(!planner.waiting().panics().is_fatal());
    assert_eq!(world.job(other).state, JobState::Starting);
}

#[test]
fn a_panic_without_a_subject_is_fatal_until_its_cause_is_gone() {
    let (mut world, mut planner) = (World::new(FABRIC), Planner::default());
    let job = world.submit(gang(1, 4, None));
    world.apply(Command::SetQueue(QueueSpec::named(PANICS)));
    assert_eq!(settle(&mut world, &mut planner), []);
    assert!(planner.waiting().panics().is_fatal());
    assert!(!planner.waiting().panics().is_unfinished());
    let basis = Basis::new(&world.cluster, planner.waiting());
    assert_eq!(dry_run(basis.clone(), &gang(1, 4, None)).reason.why, Why::PlannerFailed);
    // A follower has no results of the planner.
    for basis in [basis, Basis::new(&world.cluster, &Waiting::default())] {
        let summary = explain(basis, world.job(job)).summary;
        assert!(matches!(summary, Summary::Waits(wait) if wait.why == Why::PlannerFailed));
    }
    world.apply(Command::RemoveQueue(PANICS.into()));
    settle(&mut world, &mut planner);
    assert!(!planner.waiting().panics().is_fatal());
    assert_eq!(world.job(job).state, JobState::Starting);
}

#[test]
fn a_follower_previews_changes_beside_a_skipped_filler() {
    let mut world = World::new(FABRIC);
    world.deploy(filler(PANICS, 4, 2));
    let basis = Basis::new(&world.cluster, &Waiting::default());
    let found = what_if(basis, vec![Command::SubmitJob(gang(1, 4, None))]).unwrap();
    assert_eq!(found.idle_gpus, [16, 12]);
}

/// A follower has no planner, and the log does not have the reason yet.
#[test]
fn a_follower_explains_all_jobs_before_the_reason_is_stored() {
    let mut world = World::new(FABRIC);
    let bad = world.submit(panicking(gang(1, 4, None)));
    let [_, last] = [0; 2].map(|_| world.submit(gang(4, 4, None)));
    let Some(Command::CommitPlan(mut plan)) = Planner::default().plan(&world.cluster, Replan::All)
    else {
        panic!("the other jobs have no plan");
    };
    plan.decisions.retain(|one| !matches!(one, Decision::Wait { job, .. } if *job == bad));
    assert_eq!(world.apply(Command::CommitPlan(plan)).rejected(), []);
    assert!(!is_skipped(&world, bad));
    let waiting = Basis::new(&world.cluster, &Waiting::default()).reservations();
    let why = |job| explain(Basis::new(&world.cluster, &waiting), world.job(job));
    assert!(matches!(why(bad).summary, Summary::Waits(wait) if wait.why == Why::PlannerFailed));
    assert!(why(last).constraint.is_some());
}
