//! Tests when a node is marked as late.

use super::*;

/// Applies the changes that are due to a leader that has not been paused. Returns whether the node is late and whether the leader may plan.
fn step(world: &mut World, watch: &mut Watch, now_ms: u64) -> (bool, bool) {
    watch.late.checked_ms = now_ms;
    let changes = watch.late_changes(&world.0, now_ms);
    world.apply(Command::Nodes(changes)).unwrap();
    assert_eq!(watch.late_changes(&world.0, now_ms), []);
    (*world.0.nodes().get(NODE).unwrap().is_late, watch.has_called_roll())
}

#[test]
fn a_node_is_late_from_its_second_missed_heartbeat_until_the_next_one() {
    let mut world = World::from(Cluster::newest());
    let mut watch = Watch::new(CONFIGURED, &world.0, 0);
    for from_ms in [100, 5_000] {
        assert!(watch.renew(&world.0, NODE, CONFIGURED, from_ms));
        assert_eq!(step(&mut world, &mut watch, from_ms + 2_500), (false, true));
        assert_eq!(step(&mut world, &mut watch, from_ms + 2_501), (true, true));
    }
    watch.restart_timeouts(9_000);
    assert_eq!(step(&mut world, &mut watch, 9_001), (true, true), "only a heartbeat counts");
}

#[test]
fn a_new_leader_plans_when_each_node_has_reached_it_or_is_marked() {
    let mut world = World::from(Cluster::newest());
    let mut watch = Watch::new(CONFIGURED, &world.0, 0);
    watch.restart_timeouts(2_000);
    assert_eq!(step(&mut world, &mut watch, 2_500), (false, false));
    assert_eq!(step(&mut world, &mut watch, 2_501), (true, true));
    let mut successor = Watch::new(CONFIGURED, &world.0, 3_000);
    assert_eq!(step(&mut world, &mut successor, 3_000), (true, true));
}

#[test]
fn a_pause_of_the_leader_or_a_shorter_interval_makes_no_node_late() {
    let mut world = World::from(Cluster::newest());
    let slow = in_force(&mut world, 60_000);
    let mut watch = Watch::new(CONFIGURED, &world.0, 0);
    assert!(watch.renew(&world.0, NODE, slow, 0));
    in_force(&mut world, 3_000);
    assert_eq!(step(&mut world, &mut watch, 20_000), (false, true));
    assert_eq!(watch.late_changes(&world.0, 100_000), []);
    assert_eq!(step(&mut world, &mut watch, 140_500), (false, true));
    assert_eq!(step(&mut world, &mut watch, 140_501), (true, true));
}
