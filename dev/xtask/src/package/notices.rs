//! Collects the licenses of the crates that the binaries link, which require their notices in every copy.

use std::{collections::BTreeMap, fmt::Write as _, fs, path::Path};

use anyhow::Context;
use cargo_metadata::MetadataCommand;

use crate::repo;

pub(super) const FILE: &str = "THIRD-PARTY-NOTICES";
const PREFIXES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

/// Lists each crate with its license and authors, and then each distinct text with the crates that use it.
pub(super) fn text() -> anyhow::Result<String> {
    let linked = repo::links("rowen")?;
    let metadata = MetadataCommand::new().current_dir(repo::root()).exec();
    let mut packages = metadata.context("cargo metadata failed")?.packages;
    packages.retain(|package| package.source.is_some() && linked.contains(package.name.as_str()));

    let mut out =
        "Rowen contains Rust's standard library (MIT OR Apache-2.0) and these crates:\n\n"
            .to_owned();
    let mut users: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for package in &packages {
        let license = package.license.as_deref().unwrap_or("see below");
        let line = format!(
            "{} {} ({license}) {}",
            package.name,
            package.version,
            package.authors.join(", ")
        );
        writeln!(out, "{}", line.trim_end())?;
        let directory = package.manifest_path.parent().context("a manifest has no directory")?;
        for text in licenses(directory.as_std_path())? {
            users.entry(text).or_default().push(&package.name);
        }
    }
    for (text, mut names) in users {
        names.dedup();
        write!(out, "\n======== {}\n\n{text}\n", names.join(", "))?;
    }
    Ok(out)
}

/// Includes subdirectories, where crates keep the C libraries that they compile.
fn licenses(directory: &Path) -> anyhow::Result<Vec<String>> {
    let mut texts = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        if entry.file_type()?.is_dir() {
            texts.extend(licenses(&entry.path())?);
        } else if PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && !name.ends_with(".RS") {
            texts.push(
                String::from_utf8_lossy(&fs::read(entry.path())?)
                    .replace('\r', "")
                    .trim()
                    .to_owned(),
            );
        }
    }
    Ok(texts)
}
