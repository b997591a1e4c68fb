//! The CPU time and memory of a process and its descendants, and the kernel's account of them when the process exits.
//!
//! The shim also uses this module, so it must not depend on tokio.

use std::collections::BTreeMap;

use nix::{
    errno::Errno,
    libc,
    sys::{
        time::{TimeVal, TimeValLike as _},
        wait::WaitStatus,
    },
    unistd::Pid,
};
use serde::{Deserialize, Serialize};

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
#[derive(Debug, Default)]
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

/// Reaps a child without blocking, like `waitpid`. The usage includes the descendants that the child has reaped, and
/// its memory is the peak of the largest single process.
pub(crate) fn reap() -> (nix::Result<WaitStatus>, ProcessUsage) {
    let mut status = 0;
    #[expect(
        unsafe_code,
        reason = "nix lacks wait4; all-zero bytes are a valid rusage, and both pointers are valid"
    )]
    let (pid, used) = unsafe {
        let mut used: libc::rusage = std::mem::zeroed();
        (libc::wait4(-1, &raw mut status, libc::WNOHANG, &raw mut used), used)
    };
    let status = Errno::result(pid).and_then(|pid| match pid {
        0 => Ok(WaitStatus::StillAlive),
        pid => WaitStatus::from_raw(Pid::from_raw(pid), status),
    });
    let ms = |time| TimeVal::from(time).num_milliseconds() as u64;
    let (user_ms, system_ms) = (ms(used.ru_utime), ms(used.ru_stime));
    (status, ProcessUsage { user_ms, system_ms, memory_kib: used.ru_maxrss as u64 })
}
