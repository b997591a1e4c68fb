//! Writes each format of a release, and returns the path of its file.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use super::{
    binary::{Binary, Target},
    tools::{self, output},
    tree,
};
use crate::repo;

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The inputs of every format.
pub(super) struct Release<'a> {
    pub(super) target: &'a Target,
    pub(super) binary: Binary,
    /// A temporary directory. Its subdirectory `usr` has the files to install.
    pub(super) stage: PathBuf,
    pub(super) out: PathBuf,
    /// The modification time of the packaged files, in seconds since 1970.
    pub(super) time_s: String,
}

/// One file of a release.
pub(super) struct Format {
    pub(super) name: &'static str,
    pub(super) write: fn(&Release) -> anyhow::Result<PathBuf>,
}

/// Returns the formats whose tools are installed, and warns about the others. Few machines have both dpkg and rpm.
pub(super) fn available() -> Vec<Format> {
    let dpkg = (!tools::exists("dpkg-deb")).then_some("install dpkg");
    let rpmbuild =
        (!tools::exists("rpmbuild")).then_some("install rpmbuild (package rpm or rpm-build)");
    let python = tools::python().is_none().then_some(tools::NO_PYTHON);
    let all = [
        (Format { name: "the Debian package", write: debian }, dpkg),
        (Format { name: "the archive", write: archive }, None),
        (Format { name: "the RPM", write: rpm }, rpmbuild),
        (Format { name: "the Helm chart", write: chart }, None),
        (Format { name: "the wheel", write: wheel }, python),
    ];
    let mut formats = Vec::new();
    for (format, advice) in all {
        match advice {
            Some(advice) => eprintln!("warning: skipping {}; {advice}", format.name),
            None => formats.push(format),
        }
    }
    formats
}

fn archive(release: &Release) -> anyhow::Result<PathBuf> {
    let name = format!("rowen-{VERSION}-{}-linux", release.target.rust);
    let directory = release.stage.join(&name);
    link_tree(release, &directory)?;
    pack(release, &directory, &format!("{name}.tar.gz"))
}

fn debian(release: &Release) -> anyhow::Result<PathBuf> {
    let root = release.stage.join("debian");
    link_tree(release, &root.join("usr"))?;
    let usage = output(Command::new("du").args(["-sk", "--apparent-size"]).arg(&root))?;
    let size_kib = usage.split_whitespace().next().unwrap_or_default().parse()?;
    tree::install_program(
        &repo::root().join("deploy/debian/postinst"),
        &root.join("DEBIAN/postinst"),
    )?;
    fs::write(root.join("DEBIAN/control"), control(release, size_kib))?;
    tree::normalize_modes(&root)?;

    let file = release.out.join(format!("rowen_{VERSION}-1_{}.deb", release.target.debian));
    let mut dpkg = tool(release, "dpkg-deb");
    output(dpkg.args(["--root-owner-group", "-Zgzip", "-z6", "--build"]).args([&root, &file]))?;
    Ok(file)
}

fn control(release: &Release, size_kib: u64) -> String {
    let libgcc = if release.binary.needs_libgcc { ", libgcc-s1" } else { "" };
    format!(
        "Package: rowen\n\
         Version: {VERSION}-1\n\
         Architecture: {}\n\
         Maintainer: The Rowen developers\n\
         Installed-Size: {size_kib}\n\
         Section: admin\n\
         Priority: optional\n\
         Depends: libc6 (>= 2.{}){libgcc}\n\
         Suggests: libpmix2\n\
         Description: GPU scheduler for training and inference\n \
         One binary contains the control plane, the node agent and the command line.\n",
        release.target.debian, release.binary.glibc
    )
}

fn rpm(release: &Release) -> anyhow::Result<PathBuf> {
    let arch = release.target.rust;
    let name = format!("rowen-{VERSION}-1.{arch}.rpm");
    // rpmbuild expands paths as macros and passes them to a shell, so it cannot work below a name with a space or a `%`.
    let top = tempfile::tempdir()?;
    tree::copy(&repo::root().join("deploy/rpm/rowen.spec"), &top.path().join("rowen.spec"))?;
    std::os::unix::fs::symlink(release.stage.join("usr"), top.path().join("usr"))?;
    let mut rpmbuild = tool(release, "rpmbuild");
    rpmbuild.args(["--quiet", "-bb", "--target", &format!("{arch}-linux")]);
    for definition in [
        format!("_topdir {}", top.path().display()),
        format!("_rpmfilename {name}"),
        format!("rowen_version {VERSION}"),
    ] {
        rpmbuild.args(["--define", &definition]);
    }
    output(rpmbuild.arg(top.path().join("rowen.spec")))?;
    let file = release.out.join(&name);
    tree::copy(&top.path().join("RPMS").join(name), &file)?;
    Ok(file)
}

/// A packaged chart is an archive of its directory, so this needs no Helm.
fn chart(release: &Release) -> anyhow::Result<PathBuf> {
    let directory = release.stage.join("chart/rowen");
    tree::copy(&repo::root().join("deploy/helm/rowen"), &directory)?;
    tree::normalize_modes(&directory)?;
    pack(release, &directory, &format!("rowen-{VERSION}.tgz"))
}

/// Adds the binaries to the wheel of the Python package. As its scripts, they start without Python.
fn wheel(release: &Release) -> anyhow::Result<PathBuf> {
    let python = tools::install(&tools::WHEEL)?.join("python");
    let module = |args: &[&str]| {
        let mut python = tool(release, &python);
        output(python.current_dir(&release.stage).arg("-m").args(args))
    };
    let name = format!("rowen-{VERSION}");
    tree::copy(&repo::root().join("python"), &release.stage.join("python"))?;
    module(&["pip", "wheel", "--no-build-isolation", "--no-index", "./python"])?;
    module(&["wheel", "unpack", &format!("{name}-py3-none-any.whl")])?;

    let root = release.stage.join(&name);
    for (file, program) in &release.binary.files {
        tree::install_program(file, &root.join(format!("{name}.data/scripts/{program}")))?;
    }
    let licenses = release.stage.join("usr").join(tree::LICENSES);
    tree::copy(&licenses, &root.join(format!("{name}.dist-info/licenses")))?;
    let tag = format!("py3-none-manylinux_2_{}_{}", release.binary.glibc, release.target.rust);
    let metadata =
        format!("Wheel-Version: 1.0\nGenerator: xtask\nRoot-Is-Purelib: false\nTag: {tag}\n");
    fs::write(root.join(format!("{name}.dist-info/WHEEL")), metadata)?;
    tree::normalize_modes(&root)?;
    module(&["wheel", "pack", "--dest-dir", "..", &name])?;
    Ok(release.out.join(format!("{name}-{tag}.whl")))
}

/// Creates `directory` with hard links to the files to install.
fn link_tree(release: &Release, directory: &Path) -> anyhow::Result<()> {
    directory.parent().map(fs::create_dir_all).transpose()?;
    output(Command::new("cp").arg("-al").arg(release.stage.join("usr")).arg(directory)).map(drop)
}

/// Writes a gzipped archive whose only top-level entry is `directory`.
fn pack(release: &Release, directory: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let file = release.out.join(name);
    let mut tar = Command::new("tar");
    tar.args(["--owner=root:0", "--group=root:0", "--sort=name"]);
    tar.arg(format!("--mtime=@{}", release.time_s)).arg("-czf").arg(&file);
    output(tar.arg("-C").args(directory.parent()).args(directory.file_name()))?;
    Ok(file)
}

fn tool(release: &Release, program: impl AsRef<Path>) -> Command {
    let mut command = Command::new(program.as_ref());
    command.env("SOURCE_DATE_EPOCH", &release.time_s);
    command
}
