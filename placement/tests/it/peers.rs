//! Tests that the replicas of a job share a channel, and that no other job receives a GPU that a replica can open.

use std::collections::BTreeSet;

use rowen_state::{
    command::Command,
    model::JobId,
    scheduler::{jobs::JobState, roles::JobRole},
};

use crate::{
    roles::{job, role},
    world::{World, gang},
};

/// Fills a node with two roles, and queues another job. Returns the job, its two members and the other job.
fn start(second: JobRole) -> (World, [JobId; 4]) {
    let mut world = World::with_ports("block a: n1 x8");
    let id = world.submit(job([role("a", 1, 4), second]));
    world.run();
    let other = world.submit(gang(1, 4, None));
    let members: Vec<JobId> = world.cluster.tasks_of(id).map(|row| row.id).collect();
    (world, [id, members[0], members[1], other])
}

#[test]
fn a_replica_keeps_its_gpus_until_its_peer_has_ended() {
    use JobState::{Completed, Failed, Queued, Running};
    for (code, must_finish, end) in [(0, true, Completed), (0, false, Completed), (7, true, Failed)]
    {
        let (mut world, [id, a, b, other]) = start(JobRole { must_finish, ..role("b", 1, 4) });
        world.finish(a, code);
        world.settle();
        assert!(world.job(other).state.waits() && world.job(id).state == Queued);
        assert_eq!(world.job(b).stopping.is_none(), code == 0 && must_finish);
        world.finish(b, 0);
        world.run();
        assert_eq!(
            (world.job(id).state, world.job(id).exit_code, world.job(other).state),
            (end, code, Running)
        );
    }
}

#[test]
fn replicas_that_start_or_restart_separately_are_not_peers() {
    let b = role("b", 1, 4);
    for b in
        [JobRole { restarts_alone: true, ..b.clone() }, JobRole { after: vec!["a".into()], ..b }]
    {
        let (mut world, [_, a, _, other]) = start(b);
        world.finish(a, 0);
        world.run();
        assert_eq!(world.job(other).state, JobState::Running);
    }
}

#[test]
fn a_lost_node_releases_a_replica_that_has_exited() {
    let (mut world, [_, _, b, _]) = start(role("b", 1, 4));
    world.finish(b, 0);
    let node = world.node("n1");
    world.apply(Command::NodeLost { node, came: world.cluster.nodes().get(node).unwrap().came });
    assert_eq!(world.cluster.allocations().len(), 0);
}

#[test]
fn later_replicas_use_the_channel_of_their_job_in_every_domain() {
    let mut world = World::with_ports("block a: n[1-4] x4\nnvlink x: n[1-2]\nnvlink y: n[3-4]");
    let elastic = JobRole { max: 5, restarts_alone: true, ..role("b", 1, 2) };
    for spec in [gang(1, 2, None), job([role("a", 1, 2)]), job([role("a", 1, 2), elastic])] {
        world.submit(spec);
    }
    (0..3).for_each(|_| world.run());
    let all = world.cluster.allocations();
    let job_of = |one| world.cluster.job_of_gang(one).unwrap().0.id;
    let pairs: BTreeSet<_> =
        all.values().map(|one| (job_of(one), one.service.imex_channel.unwrap())).collect();
    let channels: BTreeSet<_> = pairs.iter().map(|(_, channel)| channel).collect();
    assert_eq!((all.len(), pairs.len(), channels.len()), (8, 3, 3));
}

#[test]
fn a_completed_replica_keeps_only_the_nodes_of_its_peers() {
    let mut world = World::with_ports("block a: n1 x6 + n2 x4");
    let id = world.submit(job([role("a", 2, 4), role("b", 1, 2)]));
    world.run();
    let [a, b] = [0, 1].map(|role| world.member(id, role, 0).id);
    assert_eq!(world.nodes_of(b), [world.node("n1")]);
    world.finish(a, 0);
    let other = world.submit(gang(1, 4, None));
    world.run();
    assert_eq!(world.nodes_of(other), [world.node("n2")]);
    let (node, came) = world.came("n2");
    world.apply(Command::NodeLost { node, came });
    world.settle();
    assert!(world.job(b).stopping.is_none());
    world.finish(b, 0);
    assert_eq!((world.job(id).state, world.job(id).attempt), (JobState::Completed, 1));
}

#[test]
fn a_job_with_roles_counts_once_in_the_report() {
    let (world, _) = start(role("b", 1, 4));
    let rows = world.cluster.goodput_rows().into_iter();
    assert_eq!(rows.map(|row| row.sums.started_jobs).sum::<u64>(), 1);
}
