//! `cargo xtask check` runs every repository check on the working tree.

use std::process::ExitCode;

use crate::{
    checks::{
        blobs, circles, features, glossary, heads, imports, kube, layers, lengths, lints, messages,
        promises, purity, runbooks, unit_tests, versions,
    },
    repo::Repo,
};

type Check = fn(&Repo) -> Vec<String>;

/// All checks by name. Each returns one line for every mistake, with its place and what to do.
const CHECKS: [(&str, Check); 16] = [
    ("imports as in ARCHITECTURE.md", imports::check),
    ("modules without circles", circles::check),
    ("the layers of state", layers::check),
    ("pure crates stay pure", purity::check),
    ("cluster versions are compared by feature", versions::check),
    ("no program parses a message", messages::check),
    ("each crate inherits the lints", lints::check),
    ("builds and tests enable the same features", features::check),
    ("kube/ reuses the main build", kube::check),
    ("each .rs file says what it owns", heads::check),
    ("no file of two ideas", lengths::check),
    ("every unit test runs", unit_tests::check),
    ("no blobs", blobs::check),
    ("the glossary is in order", glossary::check),
    ("every planted bug breaks a promise", promises::check),
    ("runbooks stop at their first error", runbooks::check),
];

/// Runs all checks. The exit code is 1 if any found a mistake.
pub(crate) fn run() -> anyhow::Result<ExitCode> {
    let repo = Repo::load()?;
    let mut mistakes = 0;
    for (name, check) in CHECKS {
        let found = check(&repo);
        println!("{} {name}", if found.is_empty() { "ok    " } else { "FAILED" });
        found.iter().for_each(|mistake| println!("         {mistake}"));
        mistakes += found.len();
    }
    println!("{} files, {} crates, {mistakes} mistakes", repo.files.len(), repo.crates.len());
    Ok(if mistakes == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
