//! Runs the end-to-end tests of a release against the current binary.

use std::{
    fs,
    path::Path,
    process::{Command, ExitCode},
};

use anyhow::{Context, ensure};

use crate::releases;

/// `cargo xtask upgrade` replaces this test of a release.
const UPGRADE_TEST: &str = "cluster::upgrade::";

/// Passes the arguments other than `--from`, for example test names, to the test program.
pub(super) fn run(rowen: &Path, args: &[String]) -> anyhow::Result<ExitCode> {
    let (release, filters) = releases::select(args)?;
    println!("running the end-to-end tests of {}", release.version);
    let mut tests = release.e2e()?;
    // The tests look for the stand-in for NVML beside the binary.
    let examples = [rowen, &release.tested()].map(|binary| binary.with_file_name("examples"));
    for [target, link] in [[rowen.to_owned(), release.tested()], examples] {
        let _ = fs::remove_file(&link); // An earlier run may have left it.
        std::os::unix::fs::symlink(target, link)?;
    }
    // The users of the tests have no accounts, and their tasks write to the test's directory.
    let user = Command::new("id").arg("-un").output().context("cannot run id")?.stdout;
    tests.env("ROWEN_TASK_USER", String::from_utf8(user)?.trim());
    tests.args(["--", "--skip", UPGRADE_TEST]).args(filters);
    let status = tests.status().context("cannot run cargo")?;
    ensure!(status.success(), "the tests of {} fail with {}", release.version, rowen.display());
    Ok(ExitCode::SUCCESS)
}
