//! `cargo xtask released` checks that programs written against a supported release still work with this build.
//!
//! `tests/released/VERSION` lists the interface of that release. This module generates the same lists from a binary, and
//! reports every line that is missing or has changed. Additions are allowed.

mod commands;
mod e2e;
mod files;
mod protocol;
mod session;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, bail, ensure};

use crate::{
    releases::{self, RELEASES, Release},
    repo,
};

const USAGE: &str =
    "usage: cargo xtask released [--write RELEASE | --e2e [--from RELEASE] [TEST]...]";

/// Checks `target/debug/rowen`, or the binary that `$ROWEN` names. `--e2e` runs a release's own tests against it.
/// `--write` generates the lists of a release from that release's binary.
pub(crate) fn run(args: &[String]) -> anyhow::Result<ExitCode> {
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => compare(&generate(&repo::root(), &tested()?)?),
        ["--write", name] => write(releases::named(name)?),
        ["--e2e", ..] => e2e::run(&tested()?, &args[1..]),
        _ => bail!(USAGE),
    }
}

fn tested() -> anyhow::Result<PathBuf> {
    let rowen =
        std::env::var_os("ROWEN").map_or_else(|| repo::target().join("debug/rowen"), PathBuf::from);
    rowen
        .canonicalize()
        .with_context(|| format!("cannot find {}; run `cargo build`", rowen.display()))
}

fn list_path(release: &Release, name: &str) -> PathBuf {
    repo::root().join("tests/released").join(release.version).join(name)
}

fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Writes the lists of a release.
fn write(release: &Release) -> anyhow::Result<ExitCode> {
    for (name, lines) in generate(&release.source()?, &release.binary()?)? {
        let path = list_path(release, name);
        fs::create_dir_all(path.with_file_name(""))?;
        fs::write(path, lines.iter().map(|line| format!("{line}\n")).collect::<String>())?;
    }
    Ok(ExitCode::SUCCESS)
}

type List = (&'static str, BTreeSet<String>);

/// Generates the lists for a source tree and its binary.
fn generate(root: &Path, rowen: &Path) -> anyhow::Result<Vec<List>> {
    let folder = repo::target().join("released/session");
    session::run(rowen, &repo::root().join("tests/released"), &folder)?;
    let mut keys = BTreeSet::new();
    for kind in ["job", "filler", "fabric"] {
        let schema = serde_json::from_str(&said(rowen, &["schema", kind])?)?;
        keys.extend(files::lines(kind, &schema));
    }
    let help = |command: &[String]| {
        let args: Vec<&str> = command.iter().map(String::as_str).chain(["-h"]).collect();
        said(rowen, &args)
    };
    let noted = |file| session::noted(&folder, file);
    Ok(vec![
        ("answers.txt", session::answers(&folder)?),
        ("commands.txt", commands::lines(&help)?),
        ("environment-of-a-filler.txt", noted("environment-of-a-filler")?),
        ("environment-of-a-job.txt", noted("environment-of-a-job")?),
        ("environment-of-a-prolog.txt", noted("environment-of-a-prolog")?),
        ("environment-of-a-role.txt", noted("environment-of-a-role")?),
        ("environment-of-a-step.txt", noted("environment-of-a-step")?),
        ("environment-of-an-array-task.txt", noted("environment-of-an-array-task")?),
        ("exits.txt", noted("exits")?),
        ("files.txt", keys),
        ("metrics.txt", session::metrics(&noted("metrics")?)),
        ("protocol.txt", protocol::lines(root)?),
    ])
}

fn said(rowen: &Path, args: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(rowen).args(args).output()?;
    ensure!(output.status.success(), "`rowen {}` failed", args.join(" "));
    Ok(String::from_utf8(output.stdout)?)
}

fn compare(today: &[List]) -> anyhow::Result<ExitCode> {
    let mut count = 0;
    for release in &RELEASES {
        let dir = list_path(release, "");
        for file in fs::read_dir(&dir).with_context(|| format!("cannot read {}", dir.display()))? {
            let path = file?.path();
            let list = today.iter().find(|(name, _)| path.ends_with(name));
            let (name, lines) = list.with_context(|| format!("unknown list {}", path.display()))?;
            for line in gone(&read(&path)?, lines) {
                println!("tests/released/{}/{name}: {line}", release.version);
                count += 1;
            }
        }
    }
    if count == 0 {
        println!("this build is compatible with {}", RELEASES.map(|one| one.version).join(", "));
        return Ok(ExitCode::SUCCESS);
    }
    println!(
        "\nThe {count} lines above are missing or different in this build, and programs rely on them. Restore \
         them, for example with an alias or with a field of the old name and type."
    );
    Ok(ExitCode::FAILURE)
}

/// What the release had and this build lacks. A key that was always null in the release may have any type now.
fn gone<'a>(released: &'a str, today: &BTreeSet<String>) -> Vec<&'a str> {
    let key_of = |line: &str| line.rsplit_once(": ").map(|(key, _)| key.to_owned());
    let is_there = |line: &&str| match line.strip_suffix(": null") {
        Some(key) => today.iter().any(|line| key_of(line).as_deref() == Some(key)),
        None => today.contains(*line),
    };
    released.lines().filter(|line| !is_there(line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_gone_is_found_and_what_is_new_is_not() {
        let [id, name] = ["job show.id: number", "job show.name: string"];
        let [null, why] = ["job show.why: null", "job show.why: string"];
        let released = [id, name, null].join("\n");
        let check = |today: &[&str]| {
            let today = today.iter().map(|line| (*line).to_owned()).collect();
            gone(&released, &today).join("\n")
        };
        assert_eq!(check(&[id, name, why, "job show.new: string"]), "");
        assert_eq!(check(&[id, why]), name);
        assert_eq!(check(&["job show.id: string", name, why]), id);
        assert_eq!(check(&[id, name]), null);
    }

    /// When this build lacks a line of any list, that is noticed.
    #[test]
    fn every_list_is_compared() {
        for file in
            RELEASES.iter().flat_map(|release| fs::read_dir(list_path(release, "")).unwrap())
        {
            let path = file.unwrap().path();
            let released = fs::read_to_string(&path).unwrap();
            let mut today: BTreeSet<String> = released.lines().map(str::to_owned).collect();
            assert_eq!(gone(&released, &today), Vec::<&str>::new(), "{}", path.display());
            let taken = today.pop_first().unwrap();
            assert_eq!(gone(&released, &today), [taken.as_str()], "{}", path.display());
        }
    }
}
