//! Builds the optimized binaries, and reads which libraries they need.

use std::{env, path::PathBuf, process::Command};

use anyhow::{bail, ensure};

use super::tools::{self, output};
use crate::repo;

/// The minor version of the glibc 2 of RHEL 8 and Debian 10.
const OLDEST_GLIBC: u32 = 28;

/// A CPU architecture, as Rust, Debian and `readelf` name it. RPM and Python use Rust's name.
pub(super) struct Target {
    pub(super) rust: &'static str,
    pub(super) debian: &'static str,
    elf: &'static str,
}

pub(super) const TARGETS: [Target; 2] = [
    Target { rust: "x86_64", debian: "amd64", elf: "X86-64" },
    Target { rust: "aarch64", debian: "arm64", elf: "AArch64" },
];

/// The binaries of a release, and the libraries that they need together.
pub(super) struct Binary {
    /// Each file, and the name under which it is installed.
    pub(super) files: Vec<(PathBuf, &'static str)>,
    /// The minor version of glibc 2.
    pub(super) glibc: u32,
    pub(super) needs_libgcc: bool,
}

impl Binary {
    /// Links against an old glibc with Zig. A static binary could not load NVIDIA's libraries, PMIx or NSS modules.
    pub(super) fn build(target: &Target) -> anyhow::Result<Binary> {
        let mut cargo = match (env::consts::ARCH, target.rust) {
            (host, target) if host == target => repo::cargo(),
            ("x86_64", "aarch64") => Command::new(repo::root().join("dev/cross/cargo.sh")),
            (host, target) => {
                bail!("cannot build for {target} on {host}; build there, or pass --binary")
            }
        };
        let zig = tools::install(&tools::ZIG)?;
        let path = env::var_os("PATH").unwrap_or_default();
        cargo.env("PATH", env::join_paths([zig].into_iter().chain(env::split_paths(&path)))?);
        let triple = format!("{}-unknown-linux-gnu", target.rust);
        cargo.args(["zigbuild", "--release", "--locked", "--package", "rowen"]);
        cargo.arg(format!("--target={triple}.2.{OLDEST_GLIBC}"));
        output(cargo.arg("--target-dir").arg(repo::target()))?;

        let binary = Binary::read(repo::target().join(triple).join("release/rowen"), target)?;
        ensure!(
            binary.glibc == OLDEST_GLIBC,
            "the binary needs glibc 2.{}; unset any variable that selects another linker",
            binary.glibc
        );
        Ok(binary)
    }

    /// Uses `readelf`, which reads binaries of any architecture, unlike `ldd` and `dpkg-shlibdeps`.
    pub(super) fn read(path: PathBuf, target: &Target) -> anyhow::Result<Binary> {
        ensure!(path.is_file(), "{} is not a file", path.display());
        let slurm = path.with_file_name("rowen-slurm");
        let mut files = vec![(path, "rowen")];
        // This binary is optional, so `--binary` can name a `rowen` without it.
        files.extend(slurm.is_file().then_some((slurm, "rowen-slurm")));
        let mut all = String::new();
        for (file, _) in &files {
            let flags = ["--file-header", "--dynamic", "--version-info"];
            let headers = output(Command::new("readelf").args(flags).arg(file))?;
            ensure!(
                headers.lines().any(|line| line.contains("Machine:") && line.ends_with(target.elf)),
                "{} is not built for {}; correct --target",
                file.display(),
                target.rust
            );
            all += &headers;
        }
        Ok(Binary { files, glibc: glibc(&all), needs_libgcc: all.contains("[libgcc_s.so") })
    }
}

/// Returns the newest version that the headers name. No package claims to run on an older glibc than the tested one.
fn glibc(headers: &str) -> u32 {
    let versions = headers.split_whitespace().filter_map(|word| word.strip_prefix("GLIBC_2."));
    let minors = versions.filter_map(|rest| rest.split('.').next()?.parse().ok());
    minors.fold(OLDEST_GLIBC, u32::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_packages_depend_on_the_newest_glibc_that_the_binary_uses() {
        let headers = "Name: GLIBC_2.9 Name: GLIBC_2.34 Name: GLIBC_2.2.5 Name: GLIBC_ABI_DT_RELR";
        assert_eq!(glibc(headers), 34);
        assert_eq!(glibc("Name: GLIBC_2.9 Name: GLIBC_2.17"), 28);
    }
}
