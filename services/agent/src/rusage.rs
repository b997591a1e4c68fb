//! The CPU time and memory of a process and its descendants, and the kernel's account of them when the process exits.
//!
//! The shim also uses this module, so it must not depend on tokio.

use std::{collections::BTreeMap, os::unix::process::ExitStatusExt as _, process::ExitStatus};

use nix::{
    errno::Errno,
    libc,
    sys::{
        signal::Signal,
        time::{TimeVal, TimeValLike as _},
    },
};
use serde::{Deserialize, Serialize};

use crate::released::KILLED_BY;

/// The file in a step's session directory that lists its [`StepTask`]s by local rank.
pub(crate) const STEP_FILE: &str = "usage.json";

/// The usage of a process and its descendants.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessUsage {
    /// The CPU time in user mode.
    pub user_ms: u64,
    /// The CPU time in the kernel.
    pub system_ms: u64,
    /// The resident memory.
    pub memory_kib: u64,
}

/// A task of a step.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StepTask {
    /// The task's first process, which leads a process group.
    pub(crate) pid: i32,
    /// Zero until the step has ended on this worker.
    pub(crate) usage: ProcessUsage,
}

/// A measurement of one worker's script and steps.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sample {
    pub(crate) script: ProcessUsage,
    /// The tasks of each step, by session and local rank.
    pub(crate) steps: BTreeMap<String, Vec<ProcessUsage>>,
}

impl ProcessUsage {
    /// Adds the usage of other processes.
    pub(crate) fn add(&mut self, other: ProcessUsage) {
        self.user_ms += other.user_ms;
        self.system_ms += other.system_ms;
        self.memory_kib += other.memory_kib;
    }

    /// Combines two measurements of the same processes. Either can be too low, but neither too high.
    pub(crate) fn raise(&mut self, other: ProcessUsage) {
        // The kernel can change its division of the total between the two modes.
        if other.user_ms + other.system_ms > self.user_ms + self.system_ms {
            (self.user_ms, self.system_ms) = (other.user_ms, other.system_ms);
        }
        self.memory_kib = self.memory_kib.max(other.memory_kib);
    }
}

/// The result of [`reap`].
pub(crate) enum Reaped {
    Child(Ended),
    AllRunning,
    NoChildren,
}

/// A child that has ended.
pub(crate) struct Ended {
    pub(crate) pid: i32,
    /// The exit code, or 128 plus the signal.
    pub(crate) code: i32,
    /// The number of the signal that killed the child. nix's types cannot represent real-time signals.
    pub(crate) signal: Option<i32>,
    /// It includes the descendants that the child has reaped. Its memory is the peak of the largest single process.
    pub(crate) usage: ProcessUsage,
}

/// Reaps a child without blocking.
pub(crate) fn reap() -> Reaped {
    loop {
        let mut status = 0;
        #[expect(
            unsafe_code,
            reason = "nix lacks wait4; all-zero bytes are a valid rusage, and both pointers are valid"
        )]
        let (pid, used) = unsafe {
            let mut used: libc::rusage = std::mem::zeroed();
            (libc::wait4(-1, &raw mut status, libc::WNOHANG, &raw mut used), used)
        };
        let pid = match Errno::result(pid) {
            Ok(0) => return Reaped::AllRunning,
            Ok(pid) => pid,
            Err(Errno::EINTR) => continue,
            Err(_) => return Reaped::NoChildren,
        };
        let status = ExitStatus::from_raw(status);
        let signal = status.signal();
        // A traced child also reports its stops.
        let Some(code) = status.code().or(signal.map(|signal| 128 + signal)) else { continue };
        let ms = |time| TimeVal::from(time).num_milliseconds() as u64;
        let (user_ms, system_ms) = (ms(used.ru_utime), ms(used.ru_stime));
        let usage = ProcessUsage { user_ms, system_ms, memory_kib: used.ru_maxrss as u64 };
        return Reaped::Child(Ended { pid, code, signal, usage });
    }
}

/// Describes the end of a process that received a signal, as in `killed by SIGSEGV`.
pub(crate) fn killed_by(signal: i32) -> String {
    match Signal::try_from(signal) {
        Ok(name) => format!("{KILLED_BY} {name}"),
        Err(_) => format!("{KILLED_BY} signal {signal}"),
    }
}
