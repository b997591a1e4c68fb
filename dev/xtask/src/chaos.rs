//! Builds the chaos binary with its special compiler flags, and runs it.
//!
//! `tokio_unstable` makes runs reproducible. `rowen_planted` compiles in the planted bugs, each of which is active only
//! when selected by name. Neither may reach the release binary. A Cargo feature would, because Cargo unifies features
//! across a workspace, so this build uses flags and a separate target directory.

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
