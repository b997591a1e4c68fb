//! Builds the chaos binary with flags that no other build has, and runs it.
//!
//! `tokio_unstable` makes runs repeatable. `rowen_planted` compiles in the bugs that are planted on purpose, each of
//! which acts only when it is asked for by name. Neither may reach the shipped binary. A cargo feature would, because
//! cargo unifies the features of a workspace. That is why they are flags, and why this build has a target folder of
//! its own.

use std::{
    path::Path,
    process::{Command, ExitCode},
};

use anyhow::{Context, ensure};

use crate::repo;

/// Flags of the chaos build.
const RUSTFLAGS: &str = "--cfg tokio_unstable --cfg rowen_planted";
/// Runs `cargo xtask chaos ARGS`. The binary gets ARGS. With `build` alone, it is only built.
pub(crate) fn run(args: &[String]) -> anyhow::Result<ExitCode> {
    let folder = repo::target().join("chaos");
    let status = build(&folder).status().context("cannot run cargo")?;
    ensure!(status.success(), "the chaos binary does not build");
    if args == ["build"] {
        return Ok(ExitCode::SUCCESS);
    }
    let binary = folder.join("chaos/rowen-chaos");
    let status = Command::new(&binary).args(args).status();
    let status = status.with_context(|| format!("cannot run {}", binary.display()))?;
    Ok(ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)))
}

fn build(folder: &Path) -> Command {
    let mut cargo = repo::cargo();
    cargo
        .args(["build", "--quiet", "--profile", "chaos", "--package", "rowen-chaos"])
        .arg("--target-dir")
        .arg(folder)
        .env("RUSTFLAGS", RUSTFLAGS)
        .env_remove("CARGO_ENCODED_RUSTFLAGS")
        // Lints are for the other builds.
        .env_remove("RUSTC_WORKSPACE_WRAPPER");
    cargo
}
