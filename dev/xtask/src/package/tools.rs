//! Runs the programs that packaging needs, and installs those that come from PyPI.

use std::{
    ffi::OsString,
    fs,
    path::PathBuf,
    process::{Command, Stdio},
};

use anyhow::{Context, ensure};

use crate::repo;

/// The linker for an older glibc. It is installed only for a build, because it is large.
pub(super) const ZIG: [&str; 2] = ["cargo-zigbuild==0.25.1", "ziglang==0.17.1"];
/// The tools that build and edit the wheel.
pub(super) const WHEEL: [&str; 2] = ["flit_core==4.2.0", "wheel==0.48.0"];
/// Succeeds if the interpreter can install these tools.
const PYTHON_CHECK: &str = "import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 9))";
/// The advice for a machine on which `python()` finds nothing.
pub(super) const NO_PYTHON: &str =
    "install Python 3.9 or newer with its module `venv`, or set $PYTHON to such an interpreter";

pub(super) fn exists(program: &str) -> bool {
    succeeds(Command::new(program).arg("--version"))
}

/// Returns `$PYTHON` or `python3`, if it is suitable. The `python3` of RHEL 8 is too old.
pub(super) fn python() -> Option<OsString> {
    let python = std::env::var_os("PYTHON").unwrap_or("python3".into());
    succeeds(Command::new(&python).args(["-c", PYTHON_CHECK])).then_some(python)
}

/// Installs packages into a virtual environment in the target directory, and returns its directory of programs.
pub(super) fn install(packages: &[&str]) -> anyhow::Result<PathBuf> {
    let environment = repo::target().join("package-tools");
    let bin = environment.join("bin");
    let pip = || {
        let mut pip = Command::new(bin.join("python"));
        pip.args(["-m", "pip", "--disable-pip-version-check"]);
        pip
    };
    // An interrupted run, or an upgrade of Python, leaves an environment that does not work.
    if !succeeds(pip().arg("--version")) {
        let _ = fs::remove_dir_all(&environment);
        output(Command::new(python().context(NO_PYTHON)?).args(["-m", "venv"]).arg(&environment))?;
    }
    output(pip().args(["install", "--quiet"]).args(packages))
        .with_context(|| format!("cannot install {} from PyPI", packages.join(" and ")))?;
    Ok(bin)
}

/// Returns the standard output of a command, which must succeed.
pub(super) fn output(command: &mut Command) -> anyhow::Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.env("LC_ALL", "C").stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    ensure!(output.status.success(), "{program} failed with {}", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn succeeds(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}
