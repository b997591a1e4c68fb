//! Tests changes to the conditions for a job's start, and requeues at the time limit.

use std::sync::Arc;

use rowen_state::{
    Cluster,
    command::Command,
    model::{Condition, Dependency, JobChange, JobId, NewDependencies, NewLimit, Reply, Settings},
    scheduler::jobs::{JobSpec, JobState},
};

use crate::world::{World, array, gang};

fn set(world: &mut World, id: JobId, edit: impl FnOnce(&mut Settings)) -> Result<Reply, String> {
    let mut settings = Settings::default();
    edit(&mut settings);
    let answer = world.change(id, None, JobChange::Set(settings));
    assert!(world.cluster.verify().is_empty(), "{:?}", world.cluster.verify());
    answer
}

fn depend(world: &mut World, id: JobId, parents: &[JobId]) -> Result<Reply, String> {
    let parents = parents.iter().map(|id| Dependency::on(Condition::Ok, world.job(*id), "lab"));
    let new = NewDependencies { parents: parents.collect(), ..NewDependencies::default() };
    set(world, id, |settings| *settings.after = Some(Arc::new(new)))
}

fn tick(world: &mut World, ms: u64) {
    world.now_ms += ms;
    world.apply(Command::Tick);
}

#[test]
fn new_dependencies_revive_a_job_and_never_form_a_cycle() {
    let mut world = World::new("block a: n1 x8");
    let [first, second, parent] = [0; 3].map(|_| world.submit(gang(1, 1, None)));
    depend(&mut world, first, &[second]).unwrap();
    depend(&mut world, second, &[parent]).unwrap();
    for cyclic in [parent, second, first] {
        assert!(depend(&mut world, parent, &[cyclic]).unwrap_err().contains("circular"));
    }
    world.run();
    assert!(depend(&mut world, parent, &[]).unwrap_err().starts_with("job_started"));
    world.finish(parent, 1);
    assert_eq!(world.code(second), "dependency_never_satisfied");
    depend(&mut world, second, &[]).unwrap();
    world.run();
    assert_eq!(
        [first, second].map(|id| world.job(id).state),
        [JobState::Queued, JobState::Running]
    );
    world.finish(second, 0);
    world.run();
    assert_eq!(world.job(first).state, JobState::Running);
}

#[test]
fn an_array_starts_at_its_new_time_on_the_remaining_nodes() {
    let mut world = World::new("block a: n[1-2] x2");
    let (id, now_ms) = (world.submit(array("1-4")), world.now_ms);
    for later_ms in [60_000, 5_000] {
        set(&mut world, id, |new| *new.begin_ms = Some(now_ms + later_ms)).unwrap();
    }
    let exclude = |name: &str| Some(Arc::new([name.to_owned()].into()));
    assert!(set(&mut world, id, |new| *new.exclude = exclude("n3")).is_err());
    set(&mut world, id, |new| *new.exclude = exclude("n1")).unwrap();
    let of_task = JobChange::Set(Settings { begin_ms: Some(0).into(), ..Settings::default() });
    assert!(world.change(id, Some(2), of_task).unwrap_err().contains("omit the task index"));
    world.run();
    assert_eq!(world.running_tasks(id), [0; 0]);
    tick(&mut world, 5_000);
    world.run();
    assert_eq!(world.running_tasks(id), [1, 2]);
    assert_eq!(world.cluster.node_named("n1").unwrap().free().count(), 2);
}

#[test]
fn the_nice_value_moves_the_priority_by_its_difference() {
    let mut world = World::new("block a: n1 x8");
    let mut spec = JobSpec { priority: 20, ..gang(1, 1, None) };
    let native = world.submit(spec.clone());
    assert!(set(&mut world, native, |new| *new.nice = Some(1)).is_err());
    spec.run.slurm.insert("nice".into(), "100".into());
    let id = world.submit(spec);
    for (nice, priority) in [(500, 16), (500, 16), (0, 21)] {
        set(&mut world, id, |new| *new.nice = Some(nice)).unwrap();
        assert_eq!(world.job(id).spec.priority, priority);
    }
}

#[test]
fn a_job_can_be_requeued_at_its_time_limit_unless_it_is_canceled() {
    for (version, cancels, expect) in
        [(5, false, JobState::Queued), (5, true, JobState::Cancelled), (4, false, JobState::Failed)]
    {
        let mut world = World::of(Cluster::new(1), 1_000_000, "block a: n1 x8");
        world.apply(Command::RaiseVersion { to: version, asked: Vec::new() });
        let id = world.submit(JobSpec { time_limit_ms: Some(9_000), ..gang(1, 1, None) });
        world.run();
        tick(&mut world, 9_000);
        if cancels {
            world.apply(Command::CancelJob(id));
        }
        assert_eq!(world.try_apply(Command::RequeueJob(id)).is_ok(), expect == JobState::Queued);
        world.finish(id, 143);
        assert_eq!(world.job(id).state, expect);
    }
}

#[test]
fn a_reduction_leaves_some_time() {
    let mut world = World::new("block a: n1 x8");
    let id = world.submit(JobSpec { time_limit_ms: Some(9_000), ..gang(1, 1, None) });
    world.run();
    assert!(set(&mut world, id, |new| new.time_limit = Some(NewLimit::Less(9_000))).is_err());
    set(&mut world, id, |new| new.time_limit = Some(NewLimit::Less(8_000))).unwrap();
    tick(&mut world, 1_000);
    assert_eq!(world.code(id), "time_limit");
}
