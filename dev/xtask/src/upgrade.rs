//! `cargo xtask upgrade` runs a rolling upgrade from a release to this build.
//!
//! The test itself is in `tests/upgrade`.

use std::{fs, io, process::ExitCode};

use anyhow::{Context, bail, ensure};

use crate::{
    releases::{self, Release},
    repo,
};

const USAGE: &str = "usage: cargo xtask upgrade [--from RELEASE] [--json]";

/// Prints a report: a table, or a line of JSON.
pub(crate) fn run(args: &[String]) -> anyhow::Result<ExitCode> {
    let (release, others) = releases::select(args)?;
    let format = match others[..] {
        [] => "txt",
        ["--json"] => "json",
        _ => bail!(USAGE),
    };
    eprintln!("upgrading from {}", release.version);
    println!("{}", upgrade(release, format)?.trim_end());
    Ok(ExitCode::SUCCESS)
}

fn upgrade(release: &Release, format: &str) -> anyhow::Result<String> {
    let report = repo::target().join("upgrade-report").with_extension(format);
    let _ = fs::remove_file(&report); // An earlier run may have left it.
    let status = repo::cargo()
        .args(["test", "--quiet", "--workspace", "--test", "upgrade"])
        .env("ROWEN_OLD", release.binary()?)
        .env("ROWEN_OLD_CLUSTER_VERSION", release.cluster_version.to_string())
        .env("ROWEN_UPGRADE_REPORT", &report)
        .stdout(io::stderr())
        .status()
        .context("cannot run cargo")?;
    ensure!(status.success(), "the upgrade from {} failed", release.version);
    fs::read_to_string(report).context("the upgrade test did not run: it wrote no report")
}
