//! The table of releases, and their sources and binaries.
//!
//! Sources are unpacked and built in `target/releases`. Binaries are kept in `$ROWEN_CI_CACHE/releases/COMMIT`, so that
//! they outlive the target directory.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, ensure};

use crate::repo;

const CARGO_CONFIG: &str = ".cargo/config.toml";

/// A file below `tests/e2e`, the old text and the new text.
type TestEdit = (&'static str, &'static str, &'static str);

// Restored, reopened and new clusters have a newer cluster version than the release reads.
const NEWER_BACKUP: TestEdit =
    ("cluster/backup.rs", "], READS_VERSION", "].as_u64() >= Some(READS_VERSION.into()), true");
const NEWER_DATA: TestEdit =
    ("cluster/released.rs", "] == READS_VERSION", "].as_u64() >= Some(READS_VERSION.into())");
const NEWER_STATUS: TestEdit = ("cluster/version.rs", NEWER_BACKUP.1, NEWER_BACKUP.2);

/// The test needs a rule for every route. The current tests cover the new routes.
const NEW_ROUTES: TestEdit = (
    "cluster/rest_access.rs",
    r#"let (allowed, _) = rule.unwrap_or_else(|| panic!("add {operation} to the policy"));"#,
    "let Some((allowed, _)) = rule else { continue };",
);

/// A release that this build must stay compatible with.
#[derive(Debug)]
pub(crate) struct Release {
    pub(crate) version: &'static str,
    /// The full hash, because `git fetch` does not accept a short one.
    pub(crate) commit: &'static str,
    /// The newest cluster version that the release reads.
    pub(crate) cluster_version: u32,
    /// Expectations of its end-to-end tests that later releases changed on purpose.
    pub(crate) test_edits: &'static [TestEdit],
}

/// The releases whose programs this build supports, oldest first.
pub(crate) const RELEASES: [Release; 1] = [Release {
    version: "0.6.0",
    commit: "20d1c590ccb5586359352617190d487b9c4b54e8",
    cluster_version: 7,
    test_edits: &[
        NEWER_BACKUP,
        NEWER_DATA,
        NEWER_STATUS,
        NEW_ROUTES,
        // A token without a user changes only its own jobs.
        (
            "cluster/users.rs",
            r#"program.asks(&["job", "cancel", "train"])"#,
            r#"ben.asks(&["job", "cancel", &own])"#,
        ),
        // A gateway serves its metrics on a separate address.
        (
            "cluster/hosting/streams.rs",
            r#"let url = group.start_gateway("g1", &[]);"#,
            r#"let metrics = crate::rig::free_addr();
                let url = group.start_gateway("g1", &["--metrics-listen", &metrics]);
                let metrics = Curl::new(format!("http://{metrics}"));"#,
        ),
        ("cluster/hosting/streams.rs", "metric(&gateway, ", "metric(&metrics, "),
        // A deployment fails if its source is gone.
        (
            "serving.rs",
            "fs::remove_file(&model).unwrap();",
            r#"let modified = fs::metadata(&model).unwrap().modified().unwrap();
                fs::write(&model, "garbage\n").unwrap();
                fs::File::open(&model).unwrap().set_modified(modified).unwrap();"#,
        ),
    ],
}];

/// Runs `cargo xtask releases`, which builds the binary and the end-to-end tests of a release.
pub(crate) fn run(args: &[String]) -> anyhow::Result<ExitCode> {
    let (release, others) = select(args)?;
    ensure!(others.is_empty(), "usage: cargo xtask releases [--from RELEASE]");
    release.build()?;
    println!("{} {}", release.version, release.binary()?.display());
    Ok(ExitCode::SUCCESS)
}

/// Returns the release that `--from` names, and the other arguments. The default is the latest release, because every
/// release takes minutes to build.
pub(crate) fn select(args: &[String]) -> anyhow::Result<(&'static Release, Vec<&str>)> {
    let mut others: Vec<&str> = args.iter().map(String::as_str).collect();
    let Some(at) = others.iter().position(|arg| *arg == "--from") else {
        return Ok((&RELEASES[RELEASES.len() - 1], others));
    };
    let release = named(others.get(at + 1).context("--from needs a release")?)?;
    others.drain(at..at + 2);
    Ok((release, others))
}

/// Finds a release by its version or by a prefix of its commit.
pub(crate) fn named(name: &str) -> anyhow::Result<&'static Release> {
    let matches = |release: &&Release| {
        release.version == name || (name.len() >= 7 && release.commit.starts_with(name))
    };
    RELEASES.iter().find(matches).with_context(|| {
        let versions = RELEASES.map(|release| release.version).join(", ");
        format!("unknown release {name}; choose from {versions}")
    })
}

impl Release {
    /// Returns the path of the release's binary, and builds it if it is not cached.
    pub(crate) fn binary(&self) -> anyhow::Result<PathBuf> {
        let cache = std::env::var_os("ROWEN_CI_CACHE").unwrap_or("/tmp/rowen-ci-cache".into());
        let dir = Path::new(&cache).join("releases").join(self.commit);
        let binary = dir.join("rowen");
        if !binary.exists() {
            self.build()?;
            fs::create_dir_all(&dir)?;
            let partial = binary.with_extension("new");
            fs::copy(self.dir().join("target/debug/rowen"), &partial)?;
            fs::rename(partial, &binary)?;
        }
        Ok(binary)
    }

    /// Returns a `cargo test` command for the release's end-to-end tests. They test the binary at [`Self::tested`].
    pub(crate) fn e2e(&self) -> anyhow::Result<Command> {
        let (source, target) = (self.source()?, self.dir().join("target"));
        self.edit_tests(&source)?;
        if !target.exists() {
            lend(&repo::target().join("debug"), &target.join("debug"))?;
        }
        let mut cargo = repo::cargo();
        cargo
            .current_dir(source)
            // `--workspace` selects the features that the borrowed dependencies were built with.
            .args(["test", "--quiet", "--locked", "--workspace", "--test", "e2e", "--target-dir"])
            .arg(target)
            .env("ROWEN_TESTED", self.tested())
            .env("CARGO_INCREMENTAL", "0")
            .env("CARGO_PROFILE_DEV_DEBUG", "false")
            .env_remove("RUSTC_WORKSPACE_WRAPPER"); // Old code is not linted.
        Ok(cargo)
    }

    /// The path at which the release's end-to-end tests expect the binary to test.
    pub(crate) fn tested(&self) -> PathBuf {
        self.dir().join("rowen")
    }

    /// Returns the directory with the release's sources, and unpacks them if necessary. Unlike a git worktree, it leaves
    /// nothing behind when the target directory is deleted.
    pub(crate) fn source(&self) -> anyhow::Result<PathBuf> {
        let source = self.dir().join("source");
        if source.exists() {
            return Ok(source);
        }
        let partial = source.with_extension("new");
        let _ = fs::remove_dir_all(&partial); // An interrupted run may have left it.
        fs::create_dir_all(&partial)?;
        let archive = self.dir().join("source.tar");
        fs::write(&archive, self.git(&["archive", "--format=tar", self.commit])?)?;
        let tar = Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&partial).status();
        ensure!(tar.context("cannot run tar")?.success(), "cannot unpack {}", archive.display());
        fs::remove_file(archive)?;
        copy_profiles(&repo::root().join("Cargo.toml"), &partial.join("Cargo.toml"))?;
        // Borrowed dependencies are accepted only with the same compiler flags.
        fs::copy(repo::root().join(CARGO_CONFIG), partial.join(CARGO_CONFIG))?;
        fs::rename(&partial, &source)?;
        Ok(source)
    }

    /// Builds the end-to-end tests, and with them the binary.
    fn build(&self) -> anyhow::Result<()> {
        eprintln!("building release {} in {}", self.version, self.dir().display());
        let status = self.e2e()?.arg("--no-run").status().context("cannot run cargo")?;
        ensure!(status.success(), "cannot build release {}", self.version);
        Ok(())
    }

    /// Applies `test_edits`, and points the tests at [`Self::tested`]. Unchanged files are not rewritten, so that
    /// cargo does not rebuild them.
    fn edit_tests(&self, source: &Path) -> anyhow::Result<()> {
        let files = self.git(&["ls-tree", "-r", "--name-only", self.commit, "tests/e2e"])?;
        for path in String::from_utf8(files)?.lines().filter(|path| path.ends_with(".rs")) {
            let original = self.git(&["show", &format!("{}:{path}", self.commit)])?;
            let mut text = String::from_utf8(original)?;
            for (file, old, new) in self.test_edits {
                if path.strip_prefix("tests/e2e/") == Some(file) {
                    ensure!(text.contains(old), "{path} of {} lacks {old:?}", self.version);
                    text = text.replace(old, new);
                }
            }
            text = text.replace("CARGO_BIN_EXE_rowen", "ROWEN_TESTED");
            if fs::read_to_string(source.join(path))? != text {
                fs::write(source.join(path), text)?;
            }
        }
        Ok(())
    }

    fn git(&self, args: &[&str]) -> anyhow::Result<Vec<u8>> {
        let output = Command::new("git").current_dir(repo::root()).args(args).output();
        let output = output.context("cannot run git")?;
        ensure!(
            output.status.success(),
            "cannot read release {} from this clone ({}); run `git fetch --depth 1 origin {}`",
            self.version,
            String::from_utf8_lossy(&output.stderr).trim(),
            self.commit
        );
        Ok(output.stdout)
    }

    /// Each release has its own target directory, because cargo cannot tell their crates apart.
    fn dir(&self) -> PathBuf {
        repo::target().join("releases").join(self.version)
    }
}

/// Replaces the profiles of a release's manifest with the current ones, so that cargo accepts borrowed dependencies.
/// Profiles come last in both files.
fn copy_profiles(from: &Path, to: &Path) -> anyhow::Result<()> {
    const PROFILES: &str = "\n[profile.";
    let current = fs::read_to_string(from)?;
    let mut manifest = fs::read_to_string(to)?;
    let profiles = current.find(PROFILES).context("Cargo.toml has no profile")?;
    manifest.truncate(manifest.find(PROFILES).unwrap_or(manifest.len()));
    manifest.push_str(&current[profiles..]);
    fs::write(to, manifest)?;
    Ok(())
}

/// Seeds a target directory with the dependencies that are already built. It omits the workspace's own crates, because
/// those of a release have the same names.
fn lend(from: &Path, to: &Path) -> anyhow::Result<()> {
    for dir in ["deps", "build", ".fingerprint"] {
        fs::create_dir_all(to.join(dir))?;
        let Ok(entries) = fs::read_dir(from.join(dir)) else { continue }; // Nothing is built yet.
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let krate = name.strip_prefix("lib").unwrap_or(&name);
            if !["rowen", "xtask", "e2e-"].iter().any(|own| krate.starts_with(own)) {
                take(&entry.path(), &to.join(dir).join(&name), dir == "deps")?;
            }
        }
    }
    Ok(())
}

/// Links or copies a file or a directory tree. A link is safe where cargo replaces a whole file. Where cargo writes into
/// a file or compares its time, it needs a copy with the original time.
fn take(from: &Path, to: &Path, link: bool) -> anyhow::Result<()> {
    let about = fs::metadata(from)?;
    if about.is_dir() {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            take(&entry.path(), &to.join(entry.file_name()), link)?;
        }
    } else if link {
        fs::hard_link(from, to)?;
    } else {
        fs::copy(from, to)?;
        fs::File::options().write(true).open(to)?.set_modified(about.modified()?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(args: &str) -> Option<(&'static str, String)> {
        let args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
        select(&args).ok().map(|(release, others)| (release.version, others.join(" ")))
    }

    #[test]
    fn the_latest_release_is_the_default() {
        let latest = RELEASES.last().unwrap().version;
        assert_eq!(check("--json"), Some((latest, "--json".into())));
        assert_eq!(check("a --from 0.6.0 b"), Some(("0.6.0", "a b".into())));
        assert_eq!(check("--from"), None);
        assert_eq!(check("--from 0.5.0"), None);
    }
}
