//! Tests retries: a failed gang backs off and then prefers other nodes. A node on which several users' gangs have
//! failed is used only if no other node fits.

use rowen_state::{
    Cluster,
    command::Command,
    model::{JobId, NodeId, reasons::EndCause},
    scheduler::{
        jobs::{JobSpec, JobState},
        nodes::{Duty, TaskPhase},
        steps::JobKind,
    },
};

use crate::world::{World, gang};

fn job() -> JobSpec {
    JobSpec { restarts: 9, ..gang(1, 1, None) }
}

/// Where the next attempt of a job runs, once it may start.
fn runs_on(world: &mut World, job: JobId) -> NodeId {
    world.now_ms += 300_000;
    world.apply(Command::Tick);
    world.settle();
    world.agents();
    let allocation = world.cluster.jobs().get(job).unwrap().allocation.unwrap();
    world.cluster.allocations().get(allocation).unwrap().tasks[0].node
}

#[test]
fn a_gang_that_failed_starts_elsewhere_after_a_pause() {
    let mut world = World::new("block b0: n[1-3] x1\n");
    let id = world.submit(job());
    let mut nodes = vec![runs_on(&mut world, id)];
    for pause_ms in [2_000, 4_000] {
        world.finish(id, 1);
        world.settle();
        let queued =
            |world: &World| world.cluster.jobs().get(id).unwrap().state == JobState::Queued;
        assert!(queued(&world), "it pauses");
        world.now_ms += pause_ms - 1;
        world.apply(Command::Tick);
        world.settle();
        assert!(queued(&world), "it still pauses");
        world.now_ms += 1;
        world.apply(Command::Tick);
        world.settle();
        assert!(!queued(&world));
        nodes.push(runs_on(&mut world, id));
    }
    nodes.sort_unstable();
    nodes.dedup();
    assert_eq!(nodes.len(), 3, "each attempt had another node");
    // All have failed it now. Any of them is better than none.
    world.finish(id, 1);
    runs_on(&mut world, id);
}

#[test]
fn a_node_that_fails_jobs_of_two_users_gets_gangs_last() {
    let mut world = World::new("block b0: n[1-2] x1\n");
    let mut bad = None;
    for user in ["operator/ann", "operator/bob"] {
        assert!(world.cluster.suspects().is_empty(), "one user may be at fault");
        world.principal = user;
        let id = world.submit(job());
        let first = runs_on(&mut world, id);
        assert_eq!(*bad.get_or_insert(first), first);
        world.finish(id, 1);
        assert_ne!(runs_on(&mut world, id), first);
        world.finish(id, 0);
        world.settle();
    }
    let bad = bad.unwrap();
    assert_eq!(world.cluster.suspects().into_iter().collect::<Vec<_>>(), [bad]);
    let (next, last) = (world.submit(job()), world.submit(job()));
    assert_ne!(runs_on(&mut world, next), bad);
    assert_eq!(runs_on(&mut world, last), bad, "the other node is full");
    world.apply(Command::UndrainNode(bad));
    assert!(world.cluster.suspects().is_empty(), "an operator says that it is in order");
}

/// Starts the next attempt of a job, whose agent cannot launch it. Returns the node.
fn fails_to_launch(world: &mut World, job: JobId) -> NodeId {
    fails_with(world, job, "No space left on device")
}

pub(crate) fn fails_with(world: &mut World, job: JobId, cause: &str) -> NodeId {
    world.pass(10_000);
    let own = world.job(job).allocation;
    let mut reports = world.task_reports(|one, _| (Some(one.id) == own).then_some(TaskPhase::Lost));
    reports[0].message = format!("it could not be launched: {cause}");
    let node = reports[0].node;
    world.apply(Command::Report(reports));
    node
}

#[test]
fn a_job_leaves_a_node_that_cannot_launch_it() {
    let mut world = World::new("block b0: n[1-2] x1\n");
    let id = world.submit(gang(1, 1, None));
    let bad = fails_to_launch(&mut world, id);
    assert_ne!(runs_on(&mut world, id), bad);
    assert!(world.cluster.suspects().contains(&bad));
}

#[test]
fn a_node_that_keeps_failing_to_launch_is_drained_with_the_cause() {
    let mut world = World::new("block b0: n1 x1\n");
    let id = world.submit(gang(1, 1, None));
    for _ in 0..7 {
        assert_eq!(world.cluster.node_named("n1").unwrap().duty, Duty::InService);
        fails_to_launch(&mut world, id);
    }
    let node = world.cluster.node_named("n1").unwrap().clone();
    assert_eq!(node.duty, Duty::Draining);
    assert_eq!(node.reason, "cannot launch tasks: No space left on device");
    world.apply(Command::UndrainNode(node.id));
    fails_to_launch(&mut world, id);
    assert_eq!(world.cluster.launch_failures(node.id), 1, "the count starts again");
}

#[test]
fn a_job_that_launches_nowhere_drains_no_node() {
    let mut world = World::new("block b0: n[1-3] x1\n");
    let id = world.submit(gang(1, 1, None));
    for _ in 0..40 {
        fails_to_launch(&mut world, id);
    }
    assert!(world.cluster.nodes().values().all(|node| node.duty == Duty::InService));
}

#[test]
fn a_buyer_without_a_unix_user_drains_no_node() {
    let mut world = World::selling("block b0: n1 x1\n");
    let id = world.submit(JobSpec { tenant: "acme".into(), ..gang(1, 1, None) });
    for _ in 0..10 {
        world.now_ms += 300_000;
        fails_with(&mut world, id, "task-user: this node has no user rowen-acme");
    }
    world.run();
    assert_eq!(world.code(id), "failed", "the job backs off");
    assert_eq!(world.cluster.node_named("n1").unwrap().duty, Duty::InService);
}

const NO_ACCOUNT: &str = "task-user: this node has no user ann";

#[test]
fn a_missing_unix_account_is_no_fault_of_the_node() {
    let check = |cluster, cause, expect| {
        let mut world = World::of(cluster, 1_000_000, "block b0: n1 x1\n");
        let id = world.submit(gang(1, 1, None));
        for _ in 0..7 {
            world.now_ms += 300_000;
            fails_with(&mut world, id, cause);
        }
        assert_eq!(world.cluster.node_named("n1").unwrap().duty, expect, "{cause}");
    };
    check(Cluster::newest(), NO_ACCOUNT, Duty::InService);
    check(Cluster::newest(), "task-user: daemon has UID 1 on this node", Duty::InService);
    check(Cluster::newest(), "task-user: cannot create a directory for ann", Duty::Draining);
    check(Cluster::at_version(5), NO_ACCOUNT, Duty::Draining);
}

#[test]
fn a_job_without_a_unix_account_leaves_its_gpus_to_later_jobs() {
    let mut world = World::new("block b0: n[1-2] x1\n");
    let (first, second) = (world.submit(gang(2, 1, None)), world.submit(gang(2, 1, None)));
    for _ in 0..2 {
        fails_with(&mut world, first, NO_ACCOUNT);
    }
    world.run();
    assert_eq!((world.code(first), world.job(second).state), ("failed", JobState::Running));
}

#[test]
fn an_interactive_job_without_an_account_tries_the_other_nodes_and_then_fails() {
    let mut world = World::new("block b0: n[1-2] x1\n");
    let mut spec = gang(1, 1, None);
    *spec.run.kind = JobKind::Interactive;
    let id = world.submit(spec);
    for has_ended in [false, false, true] {
        fails_with(&mut world, id, NO_ACCOUNT);
        assert_eq!(world.job(id).state.ended(), has_ended);
    }
}

#[test]
fn the_cause_of_a_failed_launch_decides_and_not_its_message() {
    let missing = "it could not be launched: task-user: this node has no user ann";
    for (cause, message, failures) in [
        (Some(EndCause::NotLaunched), "reworded", 1),
        (Some(EndCause::AccountFailed), missing, 1),
        (Some(EndCause::NoAccount), "it could not be launched: reworded", 0),
        (Some(EndCause::Other), "it could not be launched: a full disk", 0),
        // An entry that was written for version 6.
        (None, "it could not be launched: a full disk", 1),
        (None, missing, 0),
    ] {
        let mut world = World::new("block b0: n1 x1\n");
        world.submit(gang(1, 1, None));
        world.settle();
        let mut reports = world.task_reports(|_, _| Some(TaskPhase::Lost));
        (reports[0].cause, reports[0].message) = (cause.into(), message.into());
        world.apply(Command::Report(reports));
        assert_eq!(
            world.cluster.launch_failures(world.node("n1")),
            failures,
            "{cause:?} {message}"
        );
    }
}

#[test]
fn a_failed_job_keeps_the_cause_of_its_worker_in_every_version() {
    for (version, cause, message) in
        [(6, None, "out of memory: 8 MiB"), (7, Some(EndCause::OutOfMemory), "reworded")]
    {
        let cluster = Cluster::at_version(version);
        let mut world = World::of(cluster, 1_000_000, "block b0: n1 x1\n");
        let id = world.submit(JobSpec { restarts: 0, ..gang(1, 1, None) });
        world.run();
        let mut reports = world.task_reports(|_, _| Some(TaskPhase::Exited { code: 137 }));
        (reports[0].cause, reports[0].message) = (cause.into(), message.into());
        world.apply(Command::Report(reports));
        assert_eq!(world.job(id).reason.why().unwrap().end_cause(), Some(EndCause::OutOfMemory));
    }
}
