//! Compares the answers that reuse the planner's backfill reservations with answers that are computed from scratch.

use proptest::prelude::*;
use rowen_placement::{
    Basis, Waiting, dry_run, explain, inventory, offers, plan_new, quote, what_if,
};
use rowen_state::{command::Command, model::LeaseKind, scheduler::jobs::JobSpec};

use crate::{
    backfill::some_gang,
    leases::ask,
    world::{World, filler, gang},
};

const FABRIC: &str = "pod p0\nblock b0: n[1-3] x8\nblock b1: n[4-6] x8\n";

fn check(world: &World, waiting: &Waiting, new: &JobSpec) {
    let view = &world.cluster;
    let basis = || Basis::new(view, waiting);
    for job in view.queue() {
        assert_eq!(explain(basis(), job), explain(view, job), "job {:?}", job.id);
    }
    assert_eq!(dry_run(basis(), new), dry_run(view, new));
    assert_eq!(offers(basis()), offers(view));
    let times_ms = [60_000, 1_800_000];
    assert_eq!(inventory(basis(), &times_ms, 0), inventory(view, &times_ms, 0));
    for kind in LeaseKind::ALL {
        assert_eq!(quote(basis(), &ask(kind, 1, 30)), quote(view, &ask(kind, 1, 30)));
    }
    let drain = || vec![Command::DrainNode { node: world.node("n2"), reason: "test".into() }];
    assert_eq!(what_if(basis(), drain()), what_if(view, drain()));
}

proptest! {
    #![proptest_config(crate::sample::sample(32))]

    /// The reservations are outdated by a submission, a cancellation or a drain that the planner has not seen yet.
    #[test]
    fn reusing_reservations_changes_no_answer(
        gangs in prop::collection::vec((any::<u32>(), any::<u32>(), any::<u8>(), 0usize..4), 8..24),
        has_filler in any::<bool>(),
        pick in any::<prop::sample::Index>(),
    ) {
        let mut world = World::selling(FABRIC);
        if has_filler {
            world.deploy(filler("chat", 1, 48));
        }
        let ids: Vec<_> = gangs[1..].iter().map(|one| world.submit(some_gang(*one))).collect();
        world.run();
        let (new, waiting) = (some_gang(gangs[0]), plan_new(&world.cluster, &Waiting::default()).1);
        check(&world, &waiting, &new);
        let drain = Command::DrainNode { node: world.node("n5"), reason: "test".into() };
        for change in [Command::SubmitJob(new.clone()), Command::CancelJob(*pick.get(&ids)), drain] {
            world.apply(change);
            check(&world, &waiting, &new);
        }
    }
}

#[test]
fn a_basis_searches_only_for_the_reservations_that_it_lacks() {
    let limited = || JobSpec { time_limit_ms: Some(3_600_000), ..gang(6, 8, None) };
    let mut world = World::new(FABRIC);
    for _ in 0..5 {
        world.submit(limited());
    }
    world.run();
    let first = Basis::new(&world.cluster, &Waiting::default()).reservations();
    assert_eq!(first.searches(), 4);
    assert_eq!(Basis::new(&world.cluster, &first).reservations().searches(), 0);
    world.submit(limited());
    assert_eq!(Basis::new(&world.cluster, &first).reservations().searches(), 1);
}
