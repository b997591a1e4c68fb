//! Tests backfill reservations beside leases, and beside roles without GPUs.

use rowen_placement::{Begin, Inquiry, planned_starts};
use rowen_state::{
    command::Command,
    model::{LeaseKind, Step},
    scheduler::{
        accounting::HOUR_MS,
        jobs::{JobSpec, JobState},
    },
};

use crate::{
    leases::{MINUTE_MS, ask},
    roles::{job, role},
    world::{World, gang},
};

/// A gang on whole nodes. If `nodes` is not empty, it can use only those.
fn timed(workers: u32, minutes: u64, nodes: &[&str]) -> JobSpec {
    let mut spec = JobSpec { time_limit_ms: Some(minutes * MINUTE_MS), ..gang(workers, 8, None) };
    spec.shape.nodes.only = nodes.iter().map(ToString::to_string).collect();
    spec
}

#[test]
fn a_reservation_stays_while_a_backfilled_job_reclaims_a_lease() {
    let mut world = World::selling("block a: n[1-3] x8");
    let lease = world.buy(&ask(LeaseKind::Spot, 1, 300));
    world.hand(Step::HandOver);
    let leased = world.cluster.nodes().get(world.lease(lease).nodes[0]).unwrap().name.clone();
    world.submit(timed(1, 120, &[]));
    world.run();
    let [large, long] = [timed(3, 60, &[]), timed(1, 600, &[])].map(|spec| world.submit(spec));
    let by_ms = planned_starts(&world.cluster)[&large].by_ms;
    let short = world.submit(timed(1, 1, &[&leased]));
    world.pass(0);
    assert_eq!([short, long].map(|id| world.job(id).state), [JobState::Holding, JobState::Queued]);
    assert!(planned_starts(&world.cluster)[&large].by_ms <= by_ms);
}

#[test]
fn a_reservation_takes_a_later_node_instead_of_waiting_for_a_future_lease() {
    let mut world = World::selling("block a: n[1-3] x8");
    for (minutes, node) in [(20, "n1"), (90, "n2"), (120, "n3")] {
        world.submit(timed(1, minutes, &[node]));
    }
    world.run();
    let lease = world.buy(&Inquiry {
        begin: Begin::At(world.now_ms + HOUR_MS),
        ..ask(LeaseKind::Reserved, 1, 600)
    });
    assert_eq!(world.lease(lease).nodes, [world.node("n1")]);
    let with_roles = |spec| JobSpec { time_limit_ms: Some(HOUR_MS), ..spec };
    for spec in [
        timed(2, 60, &[]),
        with_roles(job([role("train", 2, 8)])),
        with_roles(job([role("train", 1, 8), role("rollout", 1, 6)])),
    ] {
        let waiting = world.submit(spec);
        assert_eq!((planned_starts(&world.cluster)[&waiting].by_ms - world.now_ms) / HOUR_MS, 2);
        world.apply(Command::CancelJob(waiting));
    }
}

#[test]
fn a_role_between_two_equal_reservations_does_not_add_to_their_cores() {
    let mut world = World::with_ports("block a: n[1-3] x8");
    for (minutes, node) in [(60, "n1"), (540, "n2"), (180, "n3")] {
        world.submit(timed(1, minutes, &[node]));
    }
    world.run();
    // Two of these fit on a node.
    let with_cores = |mut spec: JobSpec, gpus| {
        (spec.resources.cpus, spec.resources.gpus) = (50, gpus);
        spec
    };
    world.submit(with_cores(timed(1, 60, &["n1"]), 8));
    world.submit(with_cores(timed(2, 60, &["n1", "n2"]), 8));
    let (mut head, mut train) = (role("head", 1, 0), role("train", 1, 8));
    (head.resources.cpus, head.shape.nodes.only) = (50, ["n1".into()].into());
    train.shape.nodes.only = ["n3".into()].into();
    let roles = world.submit(JobSpec { time_limit_ms: Some(30 * MINUTE_MS), ..job([head, train]) });
    let last = world.submit(with_cores(timed(1, 300, &["n1"]), 0));
    world.settle();
    assert_eq!((planned_starts(&world.cluster)[&roles].by_ms - world.now_ms) / HOUR_MS, 3);
    assert_eq!(world.job(last).state, JobState::Starting);
}
