//! Tests job arrays: their concurrency limit, their scheduling order, and the space that they use in the state.

use rowen_state::{
    Cluster,
    command::Command,
    model::{JobChange, Settings},
    scheduler::jobs::{JobSpec, JobState},
};

use crate::world::{World, array, filler, gang};

#[test]
fn an_array_runs_so_many_at_once_and_ends_with_its_highest_exit_code() {
    let mut world = World::new("block a: n1 x8");
    let id = world.submit(array("1-9:2%2"));
    for (running, code) in [(&[1, 3][..], 0), (&[3, 5], 7), (&[5, 7], 2), (&[7, 9], 0), (&[9], 0)] {
        world.run();
        assert_eq!(world.running_tasks(id), running);
        assert_eq!(world.cluster.jobs().len(), 1 + running.len(), "ended tasks have no rows");
        world.finish_task(id, running[0], code);
    }
    assert_eq!((world.job(id).state, world.job(id).exit_code), (JobState::Failed, 7));
    assert_eq!(world.said(id), "tasks: 3 completed, 2 failed");
}

#[test]
fn tasks_without_a_row_come_before_later_jobs_and_fillers() {
    let mut world = World::new("block a: n[1-2] x8");
    let id = world.submit(array("1-17"));
    let later = world.submit(gang(1, 1, None));
    world.deploy(filler("chat", 1, 16));
    world.run();
    assert_eq!((world.running_tasks(id).len(), world.cluster.meta().evictions), (16, 0));
    world.finish_task(id, 1, 0);
    world.run();
    assert_eq!(world.job(later).state, JobState::Queued);
    world.finish_task(id, 2, 0);
    world.run();
    assert_eq!(world.job(later).state, JobState::Running);
}

#[test]
fn single_tasks_are_held_and_cancelled_before_their_turn() {
    let mut world = World::new("block a: n1 x8");
    let id = world.submit(array("1-4%1"));
    world.change(id, Some(2), JobChange::Hold).unwrap();
    world.change(id, Some(3), JobChange::Cancel).unwrap();
    assert_eq!(
        world.change(id, Some(3), JobChange::Hold).unwrap_err(),
        "job_ended: job 1_3 has already ended"
    );
    world.run();
    world.finish_task(id, 1, 0);
    world.run();
    world.change(id, Some(2), JobChange::Release).unwrap();
    for index in [4, 2] {
        world.run();
        assert_eq!(world.running_tasks(id), [index]);
        world.finish_task(id, index, 0);
    }
    assert_eq!(world.said(id), "tasks: 3 completed, 1 cancelled");
}

#[test]
fn an_ended_task_costs_two_bits() {
    let bytes = |indexes| {
        let mut world = World::new("block a: n1 x2");
        let id = world.submit(array(indexes));
        world.run();
        world.apply(Command::CancelJob(id));
        assert_eq!(world.cluster.shown_state(world.job(id)), JobState::Stopping);
        world.cluster = Cluster::from_snapshot(&world.cluster.to_snapshot().unwrap()).unwrap();
        world.agents();
        assert_eq!(world.job(id).state, JobState::Cancelled);
        world.cluster.to_snapshot().unwrap().len()
    };
    assert!(bytes("1-64064") - bytes("1-64") <= 64_000 / 4);
}

#[test]
fn an_array_says_how_many_of_its_tasks_are_on_hold() {
    let mut world = World::new("block a: n1 x8");
    let id = world.submit(array("1-3%1"));
    world.run();
    let held = "2 on hold until `rowen job release`";
    world.change(id, None, JobChange::Hold).unwrap();
    assert_eq!(world.said(id), format!("tasks: 1 running, 2 queued; {held}"));
    world.change(id, None, JobChange::Release).unwrap();
    assert_eq!(world.said(id), "tasks: 1 running, 2 queued");
    for index in [2, 3] {
        world.change(id, Some(index), JobChange::Hold).unwrap();
    }
    world.finish_task(id, 1, 0);
    world.run();
    assert_eq!(world.said(id), format!("tasks: 2 queued, 1 completed; {held}"));
}

#[test]
fn a_task_in_backoff_blocks_no_other_task() {
    let mut world = World::new("block a: n1 x1");
    let id = world.submit(JobSpec { restarts: 8, ..array("1-3") });
    for (index, code) in [(1, 1), (2, 1), (3, 0)] {
        world.run();
        assert_eq!(world.running_tasks(id), [index]);
        world.finish_task(id, index, code);
    }
    world.run();
    assert!(world.running_tasks(id).is_empty(), "the failed tasks still back off");
    world.pass(2_000);
    assert_eq!(world.running_tasks(id), [1]);
}

#[test]
fn the_throttle_of_a_running_array_can_be_changed() {
    let throttle =
        |tasks| JobChange::Set(Settings { throttle: Some(tasks).into(), ..Settings::default() });
    let mut world = World::new("block a: n1 x8");
    let id = world.submit(array("1-7%2"));
    for (tasks, running) in [(3, 3), (1, 3), (0, 7)] {
        world.change(id, None, throttle(tasks)).unwrap();
        world.run();
        assert_eq!(world.running_tasks(id).len(), running, "throttle {tasks}");
    }
    let single = world.submit(gang(1, 1, None));
    assert!(world.change(single, None, throttle(1)).unwrap_err().contains("array"));
}
