//! Tests connecting a second agent for a leased node whose first agent may have left tasks running.

use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::market::Order,
    model::{Feature, GpuMask, LeaseKind, NodeId, Step},
    scheduler::{jobs::JobState, nodes::NodeReport},
};

use crate::{
    leases::{DECEMBER_MS, ask, own_job},
    world::World,
};

const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIDm2l0mFq1zD0cN1m0bH0d4l7c0n3q2w1e5r6t7y8u9i";

/// An agent with this directory and no tasks connects. Returns the error code if it is rejected.
fn connect(world: &mut World, node: NodeId, folder: &str, boot_id: &str) -> Option<&'static str> {
    connect_release(world, node, (folder, boot_id), "test")
}

fn connect_release(
    world: &mut World,
    node: NodeId,
    (folder, boot_id): (&str, &str),
    version: &str,
) -> Option<&'static str> {
    let command = Command::NodeUp(NodeReport {
        node,
        boot_id: boot_id.into(),
        addr: "127.0.0.1".into(),
        ports: vec![29_500],
        healthy: GpuMask::first(8),
        simulated: true,
        version: version.into(),
        folder: Some(folder.into()),
        said_ms: None,
        tasks: Vec::new(),
        witness: Default::default(),
    });
    world.index += 1;
    let entry = Entry { at_ms: world.now_ms, principal: "agent".into(), request: None, command };
    world.cluster.apply(world.index, &entry).answer.unwrap().err().map(|refusal| refusal.code())
}

/// A leased node that was lost while a job ran on it, or with `ssh` only the SSH server.
fn lost(cluster: Cluster, kind: LeaseKind, ssh: bool) -> (World, NodeId) {
    let mut world = World::of(cluster, DECEMBER_MS, "block a: n1 x8").with_market();
    let node = world.node("n1");
    assert_eq!(connect(&mut world, node, "first", "boot"), None);
    let keys = if ssh { vec![KEY.to_owned()] } else { Vec::new() };
    let order = world.order("acme", &ask(kind, 1, 600)).unwrap();
    world.buy_order(Order { keys, ..order }).unwrap();
    world.hand(Step::HandOver);
    if !ssh {
        let job = world.submit(own_job("acme", 1, 8));
        world.pass(0);
        world.agents();
        assert_eq!(world.job(job).state, JobState::Running);
    }
    let (_, came) = world.came("n1");
    world.apply(Command::NodeLost { node, came });
    (world, node)
}

#[test]
fn a_new_agent_is_rejected_until_the_node_is_forgotten() {
    for ssh in [false, true] {
        let (mut world, node) = lost(Cluster::newest(), LeaseKind::OnDemand, ssh);
        assert_eq!(connect(&mut world, node, "second", "boot"), Some("other_agent"));
        assert_eq!(connect(&mut world, node, "second", "spare machine"), Some("other_agent"));
        world.apply(Command::ForgetNode(node));
        assert_eq!(connect(&mut world, node, "second", "boot"), None);
    }
}

#[test]
fn the_first_agent_can_reconnect() {
    let (mut world, node) = lost(Cluster::newest(), LeaseKind::OnDemand, false);
    assert_eq!(connect(&mut world, node, "first", "boot"), None);
}

#[test]
fn a_spot_lease_accepts_a_new_agent_because_its_tasks_have_stopped() {
    let (mut world, node) = lost(Cluster::newest(), LeaseKind::Spot, false);
    assert_eq!(connect(&mut world, node, "second", "boot"), None);
}

#[test]
fn version_3_keeps_its_behavior() {
    let (mut world, node) = lost(Cluster::at_version(3), LeaseKind::OnDemand, false);
    assert_eq!(connect(&mut world, node, "second", "boot"), None);
}

#[test]
fn the_upgrade_replaces_the_internal_key_once_the_agents_can_install_it() {
    let released = Cluster::at_version(Feature::KeyReplacement.since() - 1);
    let mut world = World::of(released, DECEMBER_MS, "block a: n1 x8").with_market();
    let node = world.node("n1");
    assert_eq!(connect_release(&mut world, node, ("first", "boot"), "0.6.0"), None);
    let order = world.order("acme", &ask(LeaseKind::OnDemand, 1, 600)).unwrap();
    world.buy_order(Order { keys: vec![KEY.to_owned()], ..order }).unwrap();
    world.hand(Step::HandOver);
    world.pass(0);
    let replacements = |world: &World| {
        world.cluster.commerce().leases().values().next().unwrap().secrets.peer_replacements
    };

    world.apply(Command::RaiseVersion { to: Feature::KeyReplacement.since(), asked: Vec::new() });
    assert_eq!(replacements(&world), 0);
    for _ in 0..2 {
        assert_eq!(connect_release(&mut world, node, ("first", "boot"), "0.7.0"), None);
        assert_eq!(replacements(&world), 1);
    }
}
