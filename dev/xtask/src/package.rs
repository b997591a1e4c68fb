//! `cargo xtask package` builds the files of a release from one optimized build.
//!
//! The archive, the Debian package and the RPM contain the same files. None contains a file in `/etc`, so an upgrade
//! cannot change the settings of a node.

mod binary;
mod formats;
mod notices;
mod tools;
mod tree;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, bail, ensure};

use self::{
    binary::{Binary, TARGETS},
    formats::{Release, VERSION},
    tools::output,
};
use crate::repo;

const USAGE: &str = "usage: cargo xtask package [--target x86_64|aarch64] [--binary FILE]";

/// Prints the path of each file that it writes.
pub(crate) fn run(args: &[String]) -> anyhow::Result<ExitCode> {
    let (mut name, mut binary) = (std::env::consts::ARCH, None);
    for pair in args.chunks(2) {
        match pair {
            [flag, value] if flag == "--target" => {
                name = value.trim_end_matches("-unknown-linux-gnu")
            }
            [flag, value] if flag == "--binary" => binary = Some(PathBuf::from(value)),
            _ => bail!(USAGE),
        }
    }
    let target = TARGETS.iter().find(|target| target.rust == name).context(USAGE)?;
    // Find missing tools before the long build.
    for (tool, package) in [("readelf", "binutils"), ("tar", "tar"), ("gzip", "gzip")] {
        ensure!(tools::exists(tool), "cannot run {tool}; install {package}");
    }
    let formats = formats::available();
    let binary = match binary {
        Some(path) => Binary::read(path, target)?,
        None => Binary::build(target)?,
    };

    let out = repo::target().join("package");
    let stage = out.join(format!("stage-{name}"));
    let _ = fs::remove_dir_all(&stage); // A failed run may have left it.
    tree::write(&binary, &stage)?;
    let release = Release { target, binary, stage, out, time_s: source_time_s() };
    for format in formats {
        let file =
            (format.write)(&release).with_context(|| format!("cannot build {}", format.name))?;
        println!("{}", file.display());
    }
    fs::remove_dir_all(&release.stage)?;
    println!("{}", write_checksums(&release.out)?.display());
    Ok(ExitCode::SUCCESS)
}

/// Returns `$SOURCE_DATE_EPOCH`, or else the time of the commit, so that each architecture gets an identical Helm chart.
fn source_time_s() -> String {
    let commit = || {
        let mut git = Command::new("git");
        let log =
            git.current_dir(repo::root()).args(["log", "-1", "--format=%ct"]).output().ok()?;
        log.status.success().then(|| String::from_utf8_lossy(&log.stdout).trim().to_owned())
    };
    let now = || std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().to_string();
    let given = std::env::var("SOURCE_DATE_EPOCH").ok().filter(|time| !time.is_empty());
    given.or_else(commit).unwrap_or_else(now)
}

/// Covers all files of this version, including those that a run for another architecture has written.
fn write_checksums(out: &Path) -> anyhow::Result<PathBuf> {
    let mut names = Vec::new();
    for entry in fs::read_dir(out)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.contains(VERSION) && entry.file_type()?.is_file() {
            names.push(name);
        }
    }
    names.sort();
    let path = out.join("SHA256SUMS");
    fs::write(&path, output(Command::new("sha256sum").current_dir(out).args(names))?)?;
    Ok(path)
}
