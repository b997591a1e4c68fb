//! A small watchdog process that cleans up a local cluster after its owner exits.
//!
//! The guard's standard input is a pipe that the owner holds open and never writes to. When the owner exits, even by
//! SIGKILL, the pipe closes, and the guard kills all processes that belong to the cluster's directory.

use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};

use anyhow::{Context, Result};

use crate::sweep;

/// The first argument that makes our executable a guard.
const VERB: &str = "cluster-guard";

/// The owner's end of the pipe. Dropping it makes the guard look for processes once more and end.
pub(crate) struct Guard {
    child: Child,
}

impl Guard {
    pub(crate) fn start(exe: &Path, data: &Path) -> Result<Guard> {
        let child = Command::new(exe)
            .arg(VERB)
            .arg(data)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .process_group(0)
            .spawn()
            .context("cannot start the cluster's cleanup process")?;
        Ok(Guard { child })
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        let _ = self.child.wait();
    }
}

/// What the guard's own process does: `rowen cluster-guard DIR`, which is hidden.
pub fn run() -> ExitCode {
    let Some(dir) = std::env::args_os().nth(2).map(PathBuf::from) else {
        return ExitCode::from(2);
    };
    // Nothing is ever written: this returns when the other end is closed.
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    match sweep::kill_all_under(&dir) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}
