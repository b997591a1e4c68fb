//! `cargo xtask upgrade` runs a rolling upgrade from each release to this build.
//!
//! The test itself is `tests/e2e/cluster/upgrade.rs`.

use std::{fs, io, process::ExitCode};

use anyhow::{Context, bail, ensure};

use crate::{
    releases::{self, RELEASES, Release},
    repo,
};

const USAGE: &str = "usage: cargo xtask upgrade [--from RELEASE] [--json]";

/// Prints one report for each release: a table, or a line of JSON.
pub(crate) fn run(args: &[String]) -> anyhow::Result<ExitCode> {
    let (mut from, mut format): (Vec<&Release>, _) = (RELEASES.iter().collect(), "txt");
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--from" => from = vec![releases::named(args.next().context(USAGE)?)?],
            "--json" => format = "json",
            other => bail!("unknown argument {other}; {USAGE}"),
        }
    }
    for release in from {
        eprintln!("upgrading from {}", release.version);
        println!("{}", upgrade(release, format)?.trim_end());
    }
    Ok(ExitCode::SUCCESS)
}

fn upgrade(release: &Release, format: &str) -> anyhow::Result<String> {
    let report = repo::target().join("upgrade-report").with_extension(format);
    let _ = fs::remove_file(&report); // An earlier run may have left it.
    let status = repo::cargo()
        .args(["test", "--quiet", "--workspace", "--test", "e2e", "cluster::upgrade::"])
        .env("ROWEN_OLD", release.binary()?)
        .env("ROWEN_OLD_CLUSTER_VERSION", release.cluster_version.to_string())
        .env("ROWEN_UPGRADE_REPORT", &report)
        .stdout(io::stderr())
        .status()
        .context("cannot run cargo")?;
    ensure!(status.success(), "the upgrade from {} failed", release.version);
    fs::read_to_string(report).context("the upgrade test did not run: it wrote no report")
}
