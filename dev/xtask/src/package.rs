//! `cargo xtask package` builds the Debian package and a tarball, which contain the same files.
//!
//! Neither contains a file in `/etc`, so an upgrade cannot change the settings of a node.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
};

use anyhow::{Context, bail, ensure};

use crate::repo;

const USAGE: &str = "usage: cargo xtask package [--target x86_64|aarch64] [--binary FILE]";
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Each file of the repository, and its destination below `/usr`. A destination that ends with a slash is a directory.
const FILES: [(&str, &str); 13] = [
    ("deploy/systemd/rowen.service", "lib/systemd/system/"),
    ("deploy/systemd/rowen-agent.service", "lib/systemd/system/"),
    ("deploy/systemd/rowen-gateway.service", "lib/systemd/system/"),
    ("deploy/systemd/rowen-guest@.service", "lib/systemd/user/"),
    ("deploy/systemd/rowen.sysusers", "lib/sysusers.d/rowen.conf"),
    // Minimal systems do not install /usr/share/doc.
    ("deploy/systemd/agent.env", "share/rowen/"),
    ("deploy/apparmor/rowen-unshare", "share/rowen/"),
    ("deploy/prometheus/alerts.yml", "share/doc/rowen/"),
    ("deploy/prometheus/gateway-alerts.yml", "share/doc/rowen/"),
    ("deploy/grafana/rowen.json", "share/doc/rowen/"),
    ("deploy/grafana/rowen-gateway.json", "share/doc/rowen/"),
    ("LICENSE-APACHE", "share/doc/rowen/"),
    ("LICENSE-MIT", "share/doc/rowen/"),
];

/// The guides that operators also find directly in `share/doc/rowen`.
const LINKED_GUIDES: &str = "backups deployment doctor emergencies monitoring operations replace-ca scheduler-emergencies security site-emergencies";

/// A CPU architecture, as Rust, Debian and `readelf` name it.
struct Target {
    rust: &'static str,
    debian: &'static str,
    elf: &'static str,
}

const TARGETS: [Target; 2] = [
    Target { rust: "x86_64", debian: "amd64", elf: "X86-64" },
    Target { rust: "aarch64", debian: "arm64", elf: "AArch64" },
];

/// Prints the paths of both packages.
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
    for tool in ["dpkg-deb", "readelf", "tar"] {
        output(Command::new(tool).arg("--version")).context("install dpkg, binutils and tar")?;
    }
    let binary = binary.map_or_else(|| build(target), Ok)?;
    let headers =
        output(Command::new("readelf").args(["--file-header", "--version-info"]).arg(&binary))?;
    let is_for_target =
        headers.lines().any(|line| line.contains("Machine:") && line.ends_with(target.elf));
    ensure!(is_for_target, "{} is not built for {name}; correct --target", binary.display());

    let out = repo::target().join("package");
    let stage = out.join(format!("stage-{name}"));
    let _ = fs::remove_dir_all(&stage); // A failed run may have left it.
    let usr = stage.join("usr");
    install(&binary, &usr.join("bin/rowen"), 0o755)?;
    // This binary is optional, so `--binary` can name a `rowen` without it.
    let slurm = binary.with_file_name("rowen-slurm");
    if slurm.is_file() {
        install(&slurm, &usr.join("bin/rowen-slurm"), 0o755)?;
    }
    for (source, destination) in FILES {
        let file = if destination.ends_with('/') { source.rsplit('/').next() } else { None };
        let destination = format!("{destination}{}", file.unwrap_or_default());
        install(&repo::root().join(source), &usr.join(destination), 0o644)?;
    }
    let manual = usr.join("share/doc/rowen");
    output(Command::new("cp").arg("-R").arg(repo::root().join("docs")).arg(&manual))?;
    for name in LINKED_GUIDES.split(' ') {
        std::os::unix::fs::symlink(
            format!("docs/guides/{name}.md"),
            manual.join(format!("{name}.md")),
        )?;
    }
    install(&repo::root().join("deploy/debian/postinst"), &stage.join("DEBIAN/postinst"), 0o755)?;
    let usage = output(Command::new("du").args(["-sk", "--apparent-size"]).arg(&usr))?;
    let size_kib = usage.split_whitespace().next().unwrap_or_default().parse()?;
    fs::write(stage.join("DEBIAN/control"), control(target, &headers, size_kib))?;
    // The modes must not depend on the umask.
    output(Command::new("chmod").args(["-R", "u=rwX,go=rX,g-s"]).arg(&stage))?;

    let deb = out.join(format!("rowen_{VERSION}-1_{}.deb", target.debian));
    output(
        Command::new("dpkg-deb")
            .args(["--root-owner-group", "-Zgzip", "-z6", "--build"])
            .args([&stage, &deb]),
    )?;
    let directory = format!("rowen-{VERSION}-{name}-linux");
    let tarball = out.join(format!("{directory}.tar.gz"));
    fs::rename(usr, stage.join(&directory))?;
    let mut tar = Command::new("tar");
    tar.args(["--owner=root:0", "--group=root:0", "--sort=name", "-czf"]).arg(&tarball);
    output(tar.arg("-C").arg(&stage).arg(directory))?;
    fs::remove_dir_all(stage)?;
    println!("{}\n{}", deb.display(), tarball.display());
    Ok(ExitCode::SUCCESS)
}

/// Builds the optimized binary, and returns its path.
fn build(target: &Target) -> anyhow::Result<PathBuf> {
    let (mut cargo, dir) = match (std::env::consts::ARCH, target.rust) {
        (host, target) if host == target => (repo::cargo(), "release"),
        ("x86_64", "aarch64") => (
            Command::new(repo::root().join("dev/cross/cargo.sh")),
            "aarch64-unknown-linux-gnu/release",
        ),
        (host, target) => {
            bail!("cannot build for {target} on {host}; build there, or pass --binary")
        }
    };
    cargo.args(["build", "--release", "--locked", "--package", "rowen", "--target-dir"]);
    output(cargo.arg(repo::target()))?;
    Ok(repo::target().join(dir).join("rowen"))
}

/// The control file of the Debian package. `headers` is the output of `readelf`, which reads binaries of any
/// architecture, unlike `dpkg-shlibdeps`.
fn control(target: &Target, headers: &str, size_kib: u64) -> String {
    let versions = headers.split_whitespace().filter_map(|word| word.strip_prefix("GLIBC_"));
    let numbers = |version: &&str| {
        version.split('.').map_while(|part| part.parse().ok()).collect::<Vec<u32>>()
    };
    let libc =
        versions.max_by_key(numbers).map(|version| format!(" (>= {version})")).unwrap_or_default();
    format!(
        "Package: rowen\n\
         Version: {VERSION}-1\n\
         Architecture: {}\n\
         Maintainer: The Rowen developers\n\
         Installed-Size: {size_kib}\n\
         Section: admin\n\
         Priority: optional\n\
         Depends: libc6{libc}, libgcc-s1\n\
         Suggests: libpmix2\n\
         Description: GPU scheduler for training and inference\n \
         One binary contains the control plane, the node agent and the command line.\n",
        target.debian
    )
}

fn install(source: &Path, destination: &Path, mode: u32) -> anyhow::Result<()> {
    destination.parent().map(fs::create_dir_all).transpose()?;
    fs::copy(source, destination).with_context(|| format!("cannot copy {}", source.display()))?;
    Ok(fs::set_permissions(destination, fs::Permissions::from_mode(mode))?)
}

fn output(command: &mut Command) -> anyhow::Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.env("LC_ALL", "C").stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    ensure!(output.status.success(), "{program} failed with {}", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_package_depends_on_the_newest_glibc_that_the_binary_uses() {
        let headers = "Name: GLIBC_2.9 Name: GLIBC_2.34 Name: GLIBC_2.2.5 Name: GLIBC_ABI_DT_RELR";
        assert!(control(&TARGETS[1], headers, 1).contains("\nDepends: libc6 (>= 2.34), "));
    }

    #[test]
    fn every_packaged_file_exists() {
        for name in LINKED_GUIDES.split(' ') {
            assert!(repo::root().join(format!("docs/guides/{name}.md")).is_file(), "{name}");
        }
        for (source, _) in FILES {
            assert!(repo::root().join(source).is_file(), "{source}");
        }
    }
}
