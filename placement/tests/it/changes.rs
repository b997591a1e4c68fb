//! Tests holding jobs, changing their settings, and enforcing their time limits.

use rowen_state::{
    command::Command,
    model::{JobChange, NewLimit, Settings, Signal},
    scheduler::{
        jobs::{JobSpec, JobState, LabelRule, LabelTest, Warning},
        queues::{QueueSpec, ReservationSpec},
    },
};

use crate::world::{World, gang};

const HOUR_MS: u64 = 3_600_000;
const ANN: &str = "submitter/ann";

fn for_an_hour() -> JobSpec {
    JobSpec { time_limit_ms: Some(HOUR_MS), ..gang(1, 8, None) }
}

fn more(ms: u64) -> JobChange {
    JobChange::Set(Settings { time_limit: Some(NewLimit::More(ms)), ..Settings::default() })
}

fn pass(world: &mut World, ms: u64) {
    world.now_ms += ms;
    world.apply(Command::Tick);
}

#[test]
fn only_an_operator_releases_what_an_operator_holds() {
    let mut world = World::new("block a: n1 x8");
    world.principal = ANN;
    let mut spec = gang(1, 1, None);
    spec.control.begin_ms = Some(world.now_ms + HOUR_MS);
    let id = world.submit(spec);
    world.principal = "operator/eve";
    world.change(id, None, JobChange::Hold).unwrap();
    world.principal = ANN;
    world.change(id, None, JobChange::Hold).unwrap();
    assert!(
        world.change(id, None, JobChange::Release).unwrap_err().starts_with("held_by_operator:")
    );
    world.principal = "operator/eve";
    world.change(id, None, JobChange::Release).unwrap();
    world.run();
    assert_eq!(world.said(id), "not eligible to start before 1970-01-01 01:16:40 UTC");
    pass(&mut world, HOUR_MS);
    world.run();
    assert_eq!(world.job(id).state, JobState::Running);
}

#[test]
fn a_job_that_changes_its_queue_gets_the_nodes_and_the_limits_of_the_new_one() {
    let mut world = World::new("block a: n[1-2] x2\nlabel hall=east: n1\nlabel hall=west: n2");
    for name in ["east", "west"] {
        let labels = vec![LabelRule { key: "hall".into(), test: LabelTest::In(vec![name.into()]) }];
        world.apply(Command::SetQueue(QueueSpec {
            labels,
            max_priority: Some(5),
            ..QueueSpec::named(name)
        }));
    }
    world.principal = ANN;
    let id = world.submit(JobSpec { queue: "east".into(), ..gang(1, 2, None) });
    let to = |queue: &str, priority| {
        JobChange::Set(Settings {
            queue: Some(queue.into()),
            priority: Some(priority),
            ..Settings::default()
        })
    };
    assert!(world.change(id, None, to("west", 6)).unwrap_err().contains("maximum of 5"));
    world.change(id, None, to("west", 5)).unwrap();
    world.run();
    assert_eq!(world.picture(), "n1  ..\nn2  11\n");
    assert!(world.change(id, None, to("default", 5)).unwrap_err().starts_with("job_started:"));
}

#[test]
fn more_time_ends_at_a_reservation_and_for_users_at_a_planned_start() {
    let mut world = World::new("block a: n1 x8");
    let id = world.submit(for_an_hour());
    world.run();
    world.principal = ANN;
    world.change(id, None, more(HOUR_MS)).unwrap();
    world.submit(for_an_hour());
    world.run();
    assert!(world.change(id, None, more(HOUR_MS)).unwrap_err().starts_with("time_promised:"));
    world.principal = "operator/eve";
    world.change(id, None, more(HOUR_MS)).unwrap();
    world.apply(Command::SetQueue(QueueSpec::named("east")));
    world.apply(Command::Reserve(ReservationSpec {
        name: "run".into(),
        queue: Some("east".into()),
        shape: None,
        nodes: vec![world.node("n1")],
        start_ms: Some(world.now_ms + 10 * HOUR_MS),
        duration_ms: HOUR_MS,
        every_ms: None,
        keep_empty_ms: Default::default(),
        evicts: false,
    }));
    assert!(world.change(id, None, more(7 * HOUR_MS)).unwrap_err().starts_with("time_reserved:"));
    pass(&mut world, 3 * HOUR_MS - 1);
    assert_eq!(world.job(id).state, JobState::Running);
    pass(&mut world, 1);
    assert_eq!(world.job(id).state, JobState::Stopping);
}

#[test]
fn a_chain_goes_on_after_each_warning_and_each_time_limit() {
    let mut world = World::new("block a: n1 x8");
    let (mut spec, signal) = (for_an_hour(), Signal { number: 10, to_children: false });
    (spec.control.requeue_at_limit, spec.control.warning) =
        (true, Some(Warning { signal, before_ms: 90_000 }));
    let id = world.submit(spec);
    let sent =
        |world: &World| world.job(id).signals.as_ref().map_or(0, |signals| signals.sent.len());
    world.run();
    for (ms, signals) in [(HOUR_MS - 90_001, 0), (1, 1), (90_000, 1)] {
        pass(&mut world, ms);
        assert_eq!(sent(&world), signals);
    }
    world.agents();
    world.run();
    pass(&mut world, HOUR_MS - 1);
    world.finish(id, 99); // it has saved its work
    world.run();
    world.apply(Command::RequeueJob(id));
    let stop = world.cluster.stopping().next().unwrap().stop.unwrap();
    assert_eq!(
        (sent(&world), stop.withdraw_ms),
        (1, 60_000),
        "half of the notice comes before SIGTERM"
    );
    world.agents();
    world.run();
    world.finish(id, 0);
    let job = world.job(id);
    assert_eq!((job.state, job.attempt, job.failures), (JobState::Completed, 4, 0));
}

#[test]
fn extending_a_time_limit_withdraws_its_warning() {
    for (ends_after_ms, state) in [(0, JobState::Completed), (HOUR_MS, JobState::Queued)] {
        let mut world = World::new("block a: n1 x8");
        let (mut spec, signal) = (for_an_hour(), Signal { number: 10, to_children: false });
        (spec.control.requeue_at_limit, spec.control.warning) =
            (true, Some(Warning { signal, before_ms: 90_000 }));
        let id = world.submit(spec);
        world.run();
        pass(&mut world, HOUR_MS - 60_000);
        world.change(id, None, more(HOUR_MS)).unwrap();
        pass(&mut world, ends_after_ms);
        world.finish(id, 0);
        assert_eq!(world.job(id).state, state);
    }
}
