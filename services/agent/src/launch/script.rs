//! Writes a submitted script to the task's directory and selects its interpreter.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::Path,
};

use rowen_api::{EXTRA_SLURM_COMMANDS, SLURM_COMMANDS, v1::DesiredTask};

/// The name of the script in the task's directory.
const FILE: &str = "script";

/// The directory of a batch task that contains Rowen's commands. It is first in the task's `PATH`.
pub(crate) const BIN: &str = "bin";

/// Whether a task has a [`BIN`] directory.
pub(crate) fn has_commands(task: &DesiredTask) -> bool {
    !task.kind.is_empty() || !task.slurm.is_empty()
}

/// Makes `program` available to a task as `rowen` and as each of Slurm's commands.
pub(crate) fn link_commands(program: &Path, dir: &Path) -> io::Result<()> {
    let bin = dir.join(BIN);
    fs::create_dir(&bin)?;
    fs::set_permissions(&bin, Permissions::from_mode(0o755))?;
    let mut names = SLURM_COMMANDS.into_iter().chain(EXTRA_SLURM_COMMANDS).chain(["rowen"]);
    names.try_for_each(|name| std::os::unix::fs::symlink(program, bin.join(name)))
}

/// Writes the script into the directory of its task.
pub(crate) fn write(script: &str, dir: &Path) -> io::Result<()> {
    let path = dir.join(FILE);
    fs::write(&path, script)?;
    fs::set_permissions(&path, Permissions::from_mode(0o700))
}

/// Gives the script, if there is one, to the task's user alone. The user's whole group can traverse `dir`.
pub(crate) fn restrict(dir: &Path, uid: u32) -> io::Result<()> {
    let path = dir.join(FILE);
    if path.exists() {
        std::os::unix::fs::chown(&path, Some(uid), None)?;
        rowen_tls::private::restrict(&path, 0)?;
    }
    Ok(())
}

/// The command that runs the script in a task's directory with these arguments. The interpreter is started explicitly
/// instead of through the kernel's `#!` handling, so that an error can name a missing interpreter, and so that the
/// script also runs on a `noexec` file system.
pub(crate) fn command(script: &str, args: &[String], dir: &Path) -> Vec<String> {
    let mut command = interpreter(script);
    command.push(dir.join(FILE).display().to_string());
    command.extend_from_slice(args);
    command
}

/// The interpreter in the `#!` line and its single argument, parsed as the kernel does. The default is `/bin/sh`.
fn interpreter(script: &str) -> Vec<String> {
    let first = script.lines().next().and_then(|line| line.strip_prefix("#!")).map(str::trim);
    let Some(first) = first.filter(|first| !first.is_empty()) else {
        return vec!["/bin/sh".to_owned()];
    };
    let (program, argument) = first.split_once([' ', '\t']).unwrap_or((first, ""));
    let words = [program, argument.trim()].into_iter().filter(|word| !word.is_empty());
    words.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_first_line_selects_the_interpreter() {
        let check = |line: &str, expect: &[&str]| assert_eq!(interpreter(line), expect, "{line}");
        check("echo a", &["/bin/sh"]);
        check("#!\necho a", &["/bin/sh"]);
        check("#!/bin/bash\necho a", &["/bin/bash"]);
        check("#! /bin/bash -l -e \necho a", &["/bin/bash", "-l -e"]);
        check("#!/usr/bin/env -S bash -e\necho a", &["/usr/bin/env", "-S bash -e"]);
    }

    #[test]
    fn a_script_gets_its_arguments() {
        let dir = tempfile::tempdir().unwrap();
        let script = "#!/usr/bin/env -S sh -e\nfalse || echo \"$(basename \"$0\"): $1\"\n";
        write(script, dir.path()).unwrap();
        let command = command(script, &["a b".to_owned()], dir.path());
        let output = Command::new(&command[0]).args(&command[1..]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), "script: a b\n");
    }
}
