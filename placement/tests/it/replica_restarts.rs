//! Tests which resources a required replica gets back after a failure, when other jobs want them.

use rowen_state::{
    command::Command,
    model::JobId,
    scheduler::{
        accounting::HOUR_MS,
        jobs::{
            JobSpec,
            JobState::{Queued, Running},
        },
        queues::QueueSpec,
    },
};

use crate::{
    full_queues::{cluster, job, on, ranked},
    queues::queue,
    roles,
    world::World,
};

/// Starts a job whose replicas have one node each.
fn replicas(world: &mut World, queue: &str, count: u32) -> Vec<JobId> {
    let spec = roles::job([roles::replicas(count, count, 4)]);
    let id = world.start(JobSpec { queue: queue.into(), ..spec });
    (0..count).map(|at| world.member(id, 0, at).id).collect()
}

#[test]
fn a_covered_job_takes_the_node_only_if_the_replica_was_an_unprotected_borrower() {
    let young = QueueSpec { min_run_ms: HOUR_MS, ..queue("team", 0, None) };
    let cases = [
        (queue("team", 0, None), 4, Running),
        (queue("team", 0, None), 3, Queued),
        (queue("team", 4, None), 4, Queued),
        (young, 4, Queued),
    ];
    for (team, guarantee, expected) in cases {
        let mut world = cluster("block a: n1 x4", [team, queue("owner", guarantee, None)]);
        let replica = replicas(&mut world, "team", 1)[0];
        world.exit(replica, 0, 1);
        let other = world.start(job("owner", 1, 4, 1));
        assert_eq!(world.states([other]), [expected]);
        world.after(60_000);
        assert_eq!(world.job(replica).allocation.is_some(), expected == Queued);
    }
}

#[test]
fn a_replica_whose_node_another_job_has_taken_waits_in_the_scheduling_order() {
    let queues = [queue("team", 0, None), queue("owner", 4, None)];
    let mut world = cluster("block a: n[1-2] x4", queues);
    let blocker = world.start(on(&["n2"], job("team", 1, 4, 1)));
    let replica = replicas(&mut world, "team", 1)[0];
    let urgent = world.start(ranked(99, job("team", 1, 4, 1)));
    world.exit(replica, 0, 1);
    world.start(on(&["n1"], job("owner", 1, 4, 1)));
    world.after(60_000);
    world.finish(blocker, 0);
    world.run();
    assert_eq!(world.states([urgent, replica]), [Running, Queued]);
}

#[test]
fn a_replica_that_has_lost_its_node_leaves_that_of_another_one() {
    for lost in [0, 1] {
        let mut world = cluster("block a: n[1-2] x4", []);
        let both = replicas(&mut world, "default", 2);
        let nodes = both.iter().map(|id| world.nodes_of(*id)[0]).collect::<Vec<_>>();
        both.iter().for_each(|id| world.exit(*id, 0, 1));
        world.apply(Command::DrainNode { node: nodes[lost], reason: String::new() });
        world.after(60_000);
        assert_eq!(world.states([both[lost], both[1 - lost]]), [Queued, Running]);
    }
}

#[test]
fn the_gpus_that_a_replica_keeps_are_not_idle_for_lending() {
    let owner = QueueSpec { lend_gpus: Some(0), ..queue("owner", 4, None) };
    let mut world = cluster("block a: n[1-3] x4", [owner, queue("team", 0, None)]);
    let replica = replicas(&mut world, "team", 1)[0];
    world.exit(replica, 0, 1);
    let later = [4, 1].map(|gpus| world.start(job("team", 1, gpus, 1)));
    assert_eq!(world.states(later), [Running, Queued]);
}
