//! Tests the wait for a node's first witnesses.

use super::*;
use crate::core::{Briefing, WitnessSet};

/// A node with a heartbeat timeout of 1 s, whose first task has arrived at 100.
fn waiting() -> Core {
    let mut core = Core::new(Fence::default(), BTreeMap::new(), 5_000);
    core.welcome(1, 1_000).unwrap();
    core.await_witnesses(100);
    core.desire(Desired { term: 1, generation: 1, tasks: [wanted("a1@5[0]")].into() }).unwrap();
    core
}

fn launches(core: &mut Core, now: u64) -> bool {
    core.reconcile(now).contains(&Action::Launch(key("a1@5")))
}

#[test]
fn the_first_task_starts_when_the_witnesses_arrive() {
    let mut core = waiting();
    assert!(!launches(&mut core, 200));
    let set = WitnessSet { id: key("a1@5").epoch, timeout_ms: 1_000, witnesses: Vec::new() };
    core.outage.brief(Briefing { set: Some(set), deadlines: Vec::new() });
    assert!(launches(&mut core, 201));
}

#[test]
fn a_node_waits_for_witnesses_for_one_timeout_in_total() {
    let mut core = waiting();
    core.await_witnesses(900);
    assert_eq!([1_099, 1_100].map(|now| launches(&mut core, now)), [false, true]);
}
