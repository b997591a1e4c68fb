//! Builds the chaos binary with its special compiler flags, and runs it. Slow tests share that build.
//!
//! `tokio_unstable` lets a seed determine tokio's random choices. `rowen_chaos` selects the simulated runtime and
//! compiles in the planted bugs, each of which is active only when selected by name. Neither may reach the release
//! binary. A Cargo feature could, because Cargo unifies features across a workspace, so this build uses flags.
//!
//! `rowen_chaos` comes from a compiler wrapper instead of `RUSTFLAGS`. Cargo applies the wrapper only to the crates of
//! the workspace, and caches their output separately, so the dependencies can be shared with another build.

use std::process::{Command, ExitCode};

use anyhow::{Context, ensure};

use crate::repo;

/// `.ci/run` compiles its dev build with the same flags, so that `--dev` compiles no dependency again.
const RUSTFLAGS: &str = "--cfg tokio_unstable";
/// The crates in which simulations spend their time. `--dev` and `test-optimized` optimize only these.
const OPTIMIZED: [&str; 5] =
    ["rowen-topology", "rowen-state", "rowen-placement", "rowen-raft", "rowen-chaos"];

/// Runs `cargo xtask chaos [--dev] ARGS`. The binary gets ARGS. With `build` alone, it is only built.
///
/// By default, everything is optimized, which suits long searches. `--dev` builds faster and runs more slowly.
pub(crate) fn run(args: &[String]) -> anyhow::Result<ExitCode> {
    let is_dev = args.first().is_some_and(|first| first == "--dev");
    let args = &args[usize::from(is_dev)..];
    let mut build = cargo("build", is_dev);
    let status =
        build.args(["--quiet", "--bin", "rowen-chaos"]).status().context("cannot run cargo")?;
    ensure!(status.success(), "the chaos binary does not build");
    if args == ["build"] {
        return Ok(ExitCode::SUCCESS);
    }
    let binary = repo::target().join(if is_dev { "debug" } else { "chaos" }).join("rowen-chaos");
    let status = Command::new(&binary).args(args).status();
    let status = status.with_context(|| format!("cannot run {}", binary.display()))?;
    Ok(ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)))
}

/// Runs `cargo test --workspace ARGS` on the build of `chaos --dev`, in which simulations are over ten times faster.
pub(crate) fn test_optimized(args: &[String]) -> anyhow::Result<ExitCode> {
    let mut cargo = cargo("test", true);
    let status = cargo.args(args).env("ROWEN_TEST_OPTIMIZED", "1").status();
    Ok(ExitCode::from(u8::from(!status.context("cannot run cargo")?.success())))
}

fn cargo(subcommand: &str, is_dev: bool) -> Command {
    let mut cargo = repo::cargo();
    cargo
        .args([subcommand, "--target-dir"])
        .arg(repo::target())
        .env("RUSTFLAGS", RUSTFLAGS)
        .env_remove("CARGO_ENCODED_RUSTFLAGS")
        .env("RUSTC_WORKSPACE_WRAPPER", repo::root().join("dev/xtask/chaos-rustc.sh"));
    if is_dev {
        // With `--package`, the dependencies would have fewer features than in the dev build.
        cargo.arg("--workspace");
        for name in OPTIMIZED {
            cargo.arg(format!("--config=profile.dev.package.{name}.opt-level=1"));
        }
    } else {
        cargo.args(["--profile", "chaos", "--package", "rowen-chaos"]);
    }
    cargo
}
