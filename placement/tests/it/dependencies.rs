//! Tests dependencies between jobs.

use rowen_state::{
    command::Command,
    model::{Condition, Dependency, JobId},
    scheduler::jobs::{JobSpec, JobState},
};

use crate::world::{World, array, gang};

fn after(world: &mut World, condition: Condition, parent: JobId, mut spec: JobSpec) -> JobId {
    spec.control.after.push(Dependency::on(condition, world.job(parent), "lab"));
    world.submit(spec)
}

#[test]
fn each_condition_is_met_by_its_own_kind_of_end() {
    use JobState::{Cancelled, Queued, Running};
    for (code, expect) in [
        (0, [Running, Running, Cancelled, Running, Running]),
        (1, [Cancelled, Running, Running, Running, Cancelled]),
    ] {
        let mut world = World::new("block a: n[1-2] x8");
        let parent = world.submit(gang(1, 1, None));
        let children = |world: &mut World| {
            Condition::WORDS
                .map(|(condition, ..)| after(world, condition, parent, gang(1, 1, None)))
        };
        let early = children(&mut world);
        world.run();
        assert_eq!(early.map(|id| world.job(id).state), [Queued, Queued, Queued, Running, Queued]);
        world.finish(parent, code);
        let late = children(&mut world);
        world.run();
        assert_eq!([early, late].map(|ids| ids.map(|id| world.job(id).state)), [expect; 2]);
    }
}

#[test]
fn tasks_follow_the_same_tasks_of_another_array() {
    let mut world = World::new("block a: n1 x8");
    let parent = world.submit(array("1-3"));
    let child = after(&mut world, Condition::Same, parent, array("1-3"));
    world.run();
    for (index, code, running) in [(3, 0, &[3][..]), (2, 1, &[3]), (1, 0, &[1, 3])] {
        world.finish_task(parent, index, code);
        world.run();
        assert_eq!(world.running_tasks(child), running);
    }
    assert_eq!(world.said(child), "tasks: 2 running, 1 cancelled");
    let late = after(&mut world, Condition::Same, parent, array("2-3"));
    world.run();
    assert_eq!(world.running_tasks(late), [3]);
    let why = "can never start: it depends on job 1_2, which did not complete";
    world.finish_task(late, 3, 0);
    assert_eq!(world.said(late), format!("tasks: 1 completed, 1 cancelled; task 2 {why}"));
    let hopeless = after(&mut world, Condition::Same, parent, array("2"));
    assert_eq!(world.said(hopeless), why);
}

#[test]
#[ignore = "slow: submits 20,000 jobs"]
fn a_parent_counts_however_many_jobs_have_ended_since() {
    let mut world = World::new("block a: n1 x8");
    let [parent, slow, first] = [0; 3].map(|_| world.submit(gang(1, 1, None)));
    let mut both = gang(1, 1, None);
    both.control.after.push(Dependency::on(Condition::Any, world.job(slow), "lab"));
    let child = after(&mut world, Condition::Ok, parent, both);
    world.run();
    world.finish(parent, 0);
    let archived = world.job(parent).clone();
    // One cancel ends a chain of 20,000 jobs.
    let last = (0..20_000)
        .fold(first, |before, _| after(&mut world, Condition::Ok, before, gang(1, 1, None)));
    world.apply(Command::CancelJob(first));
    world.agents();
    assert_eq!(
        world.said(last),
        "can never start: it depends on job 20003, which did not complete"
    );
    assert!(world.cluster.jobs().contains(parent) && !world.cluster.jobs().contains(first));
    world.finish(slow, 0);
    world.run();
    assert!(!world.cluster.jobs().contains(parent), "its child has started");
    let mut late = gang(1, 1, None);
    late.control.after.push(Dependency::on(Condition::Ok, &archived, "lab"));
    let late = world.submit(late);
    world.run();
    assert_eq!([child, late].map(|id| world.job(id).state), [JobState::Running; 2]);
}

#[test]
fn a_chain_of_retries_stops_at_the_first_success() {
    let mut world = World::new("block a: n1 x8");
    let mut chain = vec![world.submit(gang(1, 1, None))];
    for at in 0..4 {
        chain.push(after(&mut world, Condition::NotOk, chain[at], gang(1, 1, None)));
    }
    for (id, code) in [(chain[0], 1), (chain[1], 0)] {
        world.run();
        world.finish(id, code);
    }
    let late = after(&mut world, Condition::NotOk, chain[4], gang(1, 1, None));
    world.run();
    for id in chain[2..].iter().chain([&late]) {
        assert_eq!(world.job(*id).state, JobState::Cancelled, "job {id}");
    }
}
