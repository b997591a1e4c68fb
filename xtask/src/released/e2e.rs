//! Runs the release's own end-to-end tests against today's binary.
//!
//! These tests start `rowen` as people do and link nothing of it, so nothing else of the release is built.

use std::{
    fs,
    path::Path,
    process::{Command, ExitCode},
};

use anyhow::{Context, ensure};

use crate::repo;

/// The commit of the release. It is written in full, because `git fetch` takes no short hash.
const RELEASE: &str = "c771be8209f4b69d8cb27260c8e0e9049b0651be";
/// Takes the place of the release's `cli/Cargo.toml`, whose dependencies are the whole of Rowen.
const MANIFEST: &str = r#"[package]
name = "rowen"
edition.workspace = true
autobins = false

[[test]]
name = "e2e"
path = "../tests/e2e/main.rs"

[dev-dependencies]
nix = { workspace = true }
opentelemetry-proto = { workspace = true }
serde_json = { workspace = true }
tempfile = { workspace = true }
tokio = { workspace = true }
tonic = { workspace = true }
"#;

/// What tests of the release expect, and what is right today: a file, its old text and its new text. New clusters begin at a
/// newer cluster version, and logs of ended instances are kept. Everything else that a test expects must still be so.
const NEWER: [(&str, &str, &str); 5] = [
    (
        "tests/e2e/rig.rs",
        r#"["cluster_version"] == version"#,
        r#"["cluster_version"] == version + 1"#,
    ),
    ("tests/e2e/cluster/backup.rs", r#"["cluster_version"], 2"#, r#"["cluster_version"], 3"#),
    ("tests/e2e/cluster/version.rs", r#"["cluster_version"] == 2"#, r#"["cluster_version"] == 3"#),
    ("tests/e2e/cluster/version.rs", r#"["reads_version"], 2"#, r#"["reads_version"], 3"#),
    ("tests/e2e/harvest.rs", "neither runs nor is the last that failed", "no weights"),
];

/// `args` go to the test program, for example names of tests. The build is kept for the next time.
pub(super) fn run(root: &Path, rowen: &Path, args: &[String]) -> anyhow::Result<ExitCode> {
    let folder = repo::target().join("released");
    let source = folder.join(&RELEASE[..12]);
    if !source.exists() {
        unpack(root, &source)?;
    }
    let status = Command::new(std::env::var_os("CARGO").unwrap_or("cargo".into()))
        .current_dir(&source)
        .args(["test", "--quiet", "--package", "rowen", "--test", "e2e", "--target-dir"])
        .arg(folder.join("target"))
        .arg("--")
        .args(args)
        // Cargo would set this to the release's own binary if it had built that.
        .env("CARGO_BIN_EXE_rowen", rowen)
        .env_remove("RUSTC_WORKSPACE_WRAPPER") // lints are for today's code
        .status()
        .context("cannot run cargo")?;
    ensure!(status.success(), "the release's tests failed with {}", rowen.display());
    Ok(ExitCode::SUCCESS)
}

fn unpack(root: &Path, source: &Path) -> anyhow::Result<()> {
    let aside = source.with_extension("new");
    let _ = fs::remove_dir_all(&aside); // of a run that was interrupted
    fs::create_dir_all(&aside)?;
    let status = Command::new("sh")
        .current_dir(root)
        .args(["-c", r#"git archive "$0" | tar -x -C "$1""#, RELEASE])
        .arg(&aside)
        .status()?;
    ensure!(
        status.success(),
        "the release is not in this clone; `git fetch --depth 1 origin {RELEASE}` brings it"
    );
    fs::write(aside.join("cli/Cargo.toml"), MANIFEST)?;
    for (file, old, new) in NEWER {
        let text = fs::read_to_string(aside.join(file))?;
        ensure!(text.contains(old), "{file} does not say {old:?}");
        fs::write(aside.join(file), text.replace(old, new))?;
    }
    fs::rename(&aside, source)?;
    Ok(())
}
