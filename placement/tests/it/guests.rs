//! Tests the totals of guests. The twins in `tests/sim` check which work guests receive.

use rowen_state::{
    access::{Admits, Enrollment, JoinToken, Joining},
    command::Command,
    model::GpuMask,
    scheduler::guests::{GuestTotals, VisitReport, VisitStage},
};
use rowen_topology::NodeRecord;

use crate::{
    restores::TIMING,
    world::{World, filler},
};

/// Adds a guest like the first node, with an open visit.
pub(crate) fn add_guest(world: &mut World, gpus: u32) {
    let (name, secret) = ("guest-1".to_owned(), [1; 32]);
    let record = NodeRecord { name: name.clone(), ..world.cluster.fabric().nodes[0].clone() };
    let token =
        JoinToken { name, admits: Admits::Guests, expires_ms: world.now_ms + 60_000, joins: 0 };
    let enrollment = Enrollment { key: secret, issued_s: world.now_ms / 1_000 };
    world.apply(Command::Joining(Joining::AddToken(secret, token)));
    world.apply(Command::Joining(Joining::Node(secret, record.into(), enrollment)));
    let node = world.node("guest-1");
    world.node_up(node, GpuMask::first(gpus));
    let boot_id = world.cluster.nodes().get(node).unwrap().boot_id.clone();
    let (job, stage) = ("7".into(), VisitStage::Open);
    world.apply(Command::Visit(VisitReport {
        node,
        boot_id,
        job,
        stage,
        remaining_ms: 1 << 30,
        delay_ms: None,
    }));
}

#[test]
fn an_outage_of_the_control_plane_is_not_counted_as_serving() {
    let mut world = World::new("block a: n1 x1");
    world.apply(Command::CordonNode { node: world.node("n1"), reason: "test".into() });
    add_guest(&mut world, 1);
    world.deploy(filler("chat", 1, 1));
    world.run();
    world.pass(600_000); // The instance warms up.
    world.apply(Command::SetTiming { timing: TIMING, granted: Some(TIMING) });
    let mut added_s = |ms| {
        let before = GuestTotals::until_now(&world.cluster);
        world.pass(ms);
        let after = GuestTotals::until_now(&world.cluster);
        [after.held_gpu_us - before.held_gpu_us, after.served_gpu_us - before.served_gpu_us]
            .map(|us| us / 1_000_000)
    };
    assert_eq!([1_000, 600_000, 1_000].map(&mut added_s), [[1, 1], [0, 0], [1, 1]]);
}
