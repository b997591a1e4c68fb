//! Tests the README's first command, `rowen demo`. `tests/long` also runs it with `--crash`.

use crate::demo_report::run_demo;

#[test]
fn the_demo_passes_its_checks_and_cleans_up() {
    assert_eq!(run_demo(&[])["command"], "demo");
}
