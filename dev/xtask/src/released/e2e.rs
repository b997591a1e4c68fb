//! Runs the end-to-end tests of every release against the current binary.

use std::{fs, path::Path, process::ExitCode};

use anyhow::{Context, ensure};

use crate::releases::RELEASES;

/// Passes `args`, for example test names, to the test programs.
pub(super) fn run(rowen: &Path, args: &[String]) -> anyhow::Result<ExitCode> {
    let mut failed = Vec::new();
    for release in &RELEASES {
        println!("running the end-to-end tests of {}", release.version);
        let mut tests = release.e2e()?;
        let _ = fs::remove_file(release.tested()); // An earlier run may have left it.
        std::os::unix::fs::symlink(rowen, release.tested())?;
        // `cargo xtask upgrade` replaces the release's own upgrade test.
        let status = tests.args(["--", "--skip", "cluster::upgrade::"]).args(args).status();
        if !status.context("cannot run cargo")?.success() {
            failed.push(release.version);
        }
    }
    ensure!(failed.is_empty(), "the tests of {} fail with {}", failed.join(", "), rowen.display());
    Ok(ExitCode::SUCCESS)
}
