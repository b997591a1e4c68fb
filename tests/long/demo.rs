//! Tests that `rowen demo --crash` passes all of its checks. `tests/e2e` runs the demo without a crash.

use crate::demo_report::{assert_has, run_demo};

#[test]
fn demo_with_a_short_crash_holds() {
    check("1");
}

#[test]
fn demo_with_a_crash_longer_than_the_node_lease_holds() {
    check("2");
}

fn check(seed: &str) {
    let report = run_demo(&["--crash", "--seed", seed]);
    assert_eq!(report["command"], "demo --crash");
    let checks = [
        "no acknowledged job is lost or duplicated",
        "a retried submission happens once",
        "the gang continues or is requeued as a whole",
        "the gang keeps running without a control plane",
    ];
    assert_has(&report, "checks", &checks);
}
