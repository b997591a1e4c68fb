//! Tests that no job runs twice after a cluster is restored from a backup.

use rowen_state::{GpuMask, JobState, Timing};

use crate::world::{World, gang};

/// Since the backup was taken, the gang may have been launched, have ended, and have been started elsewhere.
#[test]
fn what_a_backup_knows_as_bound_is_not_launched() {
    let mut world = World::new("block b0: n1 x1\n");
    let job = world.submit(gang(1, 1, None));
    world.settle();
    let timing =
        Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };
    let state = |world: &World| world.cluster.jobs().get(job).unwrap().state;
    assert_eq!(state(&world), JobState::Starting);
    let (restored, ..) = world.cluster.clone().reincarnate("r1:7077", 1, timing, 60_000);
    world.cluster = restored;
    world.node_says(world.node("n1"), GpuMask::first(1), Vec::new());
    world.settle();
    assert_eq!(state(&world), JobState::Queued, "until every lease of before has run out");
    assert!(world.cluster.allocations().is_empty());
}
