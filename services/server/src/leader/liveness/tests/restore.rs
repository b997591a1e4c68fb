//! Tests when the wait after a restore ends.

use rowen_state::scheduler::{nodes::WitnessChange, restored::RestoreCommand};

use super::*;

const HOUR_MS: u64 = 3_600_000;

/// A restored cluster with one job. Its longest tolerance and grace period add up to 91 s.
fn restored(has_witnesses: bool) -> World {
    let mut world = World::from(Cluster::newest());
    world.apply(Command::SetTiming { timing: CONFIGURED, granted: Some(CONFIGURED) }).unwrap();
    world.apply(Command::Vouching(Vouching::SetEnabled(has_witnesses))).unwrap();
    start_jobs(&mut world, &[0]);
    let mut world = World(world.0.reincarnate("a:1", 1, CONFIGURED, HOUR_MS).0);
    world.come();
    world
}

fn report(world: &mut World) {
    let update = |change| Command::Vouching(Vouching::Update(vec![(NODE, change)]));
    world.apply(update(WitnessChange::Assign(None))).unwrap();
    world.apply(update(WitnessChange::Confirm(world.0.applied()))).unwrap();
}

/// Runs a new leader for at most `most_s`. Returns the second in which the wait ends.
fn lead(world: &mut World, most_s: u64) -> Option<u64> {
    let mut watch = Watch::new(CONFIGURED, &world.0, 0);
    (0..=most_s).find(|second| {
        watch.renew(&world.0, NODE, CONFIGURED, second * 1_000);
        for command in watch.due(&world.0, second * 1_000) {
            world.apply(command).unwrap();
        }
        !world.0.is_unsure_of(JobId(1))
    })
}

fn confirm(world: &mut World) {
    world.apply(Command::Restore(RestoreCommand::Confirm { is_by_site: true })).unwrap();
}

#[test]
fn reports_alone_do_not_shorten_the_wait_and_a_new_leader_continues_it() {
    let mut world = restored(true);
    report(&mut world);
    assert_eq!(lead(&mut world, 3_005), None);
    assert_eq!(lead(&mut world, 3_600), Some(697));
}

#[test]
fn a_confirmation_shortens_the_wait_only_for_the_time_after_it() {
    let mut world = restored(true);
    report(&mut world);
    assert_eq!(lead(&mut world, 500), None);
    confirm(&mut world);
    assert_eq!(lead(&mut world, 60), None);
    confirm(&mut world);
    assert_eq!(lead(&mut world, 600), Some(44));
    assert_eq!(*RestoreWait::of(&world.0), RestoreWait::default());
}

#[test]
fn a_confirmation_needs_every_report_even_without_witnesses() {
    for has_witnesses in [true, false] {
        let mut world = restored(has_witnesses);
        confirm(&mut world);
        assert_eq!(lead(&mut world, 600), None);
        assert_eq!(world.0.unknown_nodes().count(), 1);
        report(&mut world);
        assert_eq!(lead(&mut world, 600), Some(0));
    }
}

#[test]
fn a_longer_timeout_during_the_wait_is_waited_for_too() {
    let mut world = restored(true);
    report(&mut world);
    confirm(&mut world);
    assert_eq!(lead(&mut world, 100), None);
    for node_lease_ms in [600_000, 10_000] {
        let timing = Timing { node_lease_ms, ..CONFIGURED };
        world.apply(Command::SetTiming { timing, granted: None }).unwrap();
    }
    assert_eq!(lead(&mut world, 3_600), Some(694));
}
