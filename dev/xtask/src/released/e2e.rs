//! Runs the end-to-end tests of every release against the current binary.

use std::{fs, path::Path, process::ExitCode};

use anyhow::{Context, ensure};

use crate::releases::RELEASES;

/// Tests that cannot hold for this build. `cargo xtask upgrade` replaces the first. The others expect tasks to stop when
/// the control plane is down, or jobs to restart when the leader reaches almost no node.
const SKIPPED: [&str; 4] = [
    "cluster::upgrade::",
    "ends_its_tasks_before_others_begin",
    "demo_with_a_crash_longer_than_the_node_lease_holds",
    "nothing_of_a_reserved_lease_ends_while_the_control_plane_is_away",
];

/// Passes `args`, for example test names, to the test programs.
pub(super) fn run(rowen: &Path, args: &[String]) -> anyhow::Result<ExitCode> {
    let mut failed = Vec::new();
    for release in &RELEASES {
        println!("running the end-to-end tests of {}", release.version);
        let mut tests = release.e2e()?;
        let _ = fs::remove_file(release.tested()); // An earlier run may have left it.
        std::os::unix::fs::symlink(rowen, release.tested())?;
        let skips = SKIPPED.into_iter().flat_map(|name| ["--skip", name]);
        let status = tests.arg("--").args(skips).args(args).status();
        if !status.context("cannot run cargo")?.success() {
            failed.push(release.version);
        }
    }
    ensure!(failed.is_empty(), "the tests of {} fail with {}", failed.join(", "), rowen.display());
    Ok(ExitCode::SUCCESS)
}
