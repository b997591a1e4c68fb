//! The resource limits that tasks inherit.
//!
//! The shim changes only locked memory and the stack, and inherits every other limit from the agent. Each process then
//! receives the soft limits and the umask of its submitter, if the submitter has sent them.

use std::{collections::BTreeMap, os::unix::process::CommandExt as _, process::Command};

use nix::{
    libc,
    sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit},
};
use rowen_session::limits::Limits;

/// The default soft stack limit of Linux.
const STACK_BYTES: u64 = 8 << 20;

/// Sets the limits of this process, and therefore of the processes that it starts.
pub(crate) fn set_for_tasks() {
    // RDMA, and therefore NCCL, fails if it cannot lock memory, and does not raise the soft limit itself.
    raise_hard(Resource::RLIMIT_MEMLOCK, |_| RLIM_INFINITY);
    // The soft limit is also glibc's default stack size for threads. If it is unlimited, threads get only 2 MiB on
    // x86-64.
    raise_hard(
        Resource::RLIMIT_STACK,
        |soft| if soft == RLIM_INFINITY { STACK_BYTES } else { soft },
    );
}

/// The variable that carries the agent's warnings to the standard error of a task.
pub(crate) const WARNINGS: &str = "ROWEN_LAUNCH_WARNINGS";

/// The submitter's settings that a process receives.
#[derive(Clone, Debug, Default)]
pub(crate) struct Propagated {
    limits: Limits,
    umask: Option<u32>,
    warnings: String,
}

impl Propagated {
    /// Reads the settings from a process's environment, and removes the variables that only carry them.
    pub(crate) fn take(env: &mut BTreeMap<String, String>) -> Propagated {
        let text = env.remove(rowen_session::limits::VARIABLE).unwrap_or_default();
        let warnings = env.remove(WARNINGS).unwrap_or_default();
        Propagated { limits: Limits::parse(&text), umask: umask(env), warnings }
    }

    /// Adds a warning for the process's standard error.
    pub(crate) fn warn(&mut self, text: &str) {
        self.warnings += &format!("rowen: warning: {text}\n");
    }

    /// Applies the settings just before `command` starts. Hard limits never change.
    ///
    /// Call this after selecting the user, because `exec` fails if `setuid` has exceeded the limit on processes.
    pub(crate) fn apply(&self, command: &mut Command) {
        let (mut limits, mut warnings, umask) = (Vec::new(), self.warnings.clone(), self.umask);
        for &(name, resource, soft) in &self.limits.soft {
            let Ok((_, hard)) = getrlimit(resource) else { continue };
            if soft > hard && self.limits.is_requested {
                warnings += &format!(
                    "rowen: warning: --propagate: {name} is reduced to this node's hard limit of {hard}\n"
                );
            }
            limits.push((resource, soft.min(hard), hard));
        }
        #[expect(unsafe_code, reason = "only system calls, between fork and exec")]
        unsafe {
            command.pre_exec(move || {
                if !warnings.is_empty() {
                    libc::write(libc::STDERR_FILENO, warnings.as_ptr().cast(), warnings.len());
                }
                if let Some(mask) = umask {
                    libc::umask(mask);
                }
                for &(resource, soft, hard) in &limits {
                    setrlimit(resource, soft, hard)?;
                }
                Ok(())
            });
        }
    }
}

/// The submitter's umask, if a process's environment has it.
pub(crate) fn umask(env: &BTreeMap<String, String>) -> Option<u32> {
    u32::from_str_radix(env.get("SLURM_UMASK")?, 8).ok()
}

/// Removes the hard limit if this process is allowed to, and derives the new soft limit from the current one.
fn raise_hard(resource: Resource, soft: impl FnOnce(u64) -> u64) {
    let Ok((current, hard)) = getrlimit(resource) else { return };
    let soft = soft(current);
    if setrlimit(resource, soft, RLIM_INFINITY).is_err() {
        let _ = setrlimit(resource, soft.min(hard), hard);
    }
}

/// The most processes and threads of all tasks together. The rest of what the kernel allows keeps the node working.
pub(crate) fn of_all_tasks() -> u64 {
    let pids = procfs::sys::kernel::pid_max().map_or(u64::MAX, |pids| pids as u64);
    let threads = procfs::sys::kernel::threads_max().map_or(u64::MAX, u64::from);
    pids.min(threads) / 8 * 7
}

/// The most processes and threads of a task. It follows the task's part of the node, so that a job with several workers
/// there cannot take those of other jobs.
pub(crate) fn processes(task: &rowen_api::v1::DesiredTask, node_gpus: usize) -> u64 {
    // More would take gigabytes of the kernel's memory.
    let of_node = (of_all_tasks() / 8 * 7).min(262_144);
    let cpus = nix::unistd::sysconf(nix::unistd::SysconfVar::_NPROCESSORS_ONLN).ok().flatten();
    let milli = match (task.gpus.len() as u64, task.gpu_milli) {
        (0, _) => u64::from(task.cpus) * 1_000 / cpus.unwrap_or(1) as u64,
        (gpus, 0) => gpus * 1_000 / node_gpus as u64,
        (_, milli) => u64::from(milli) / node_gpus as u64,
    };
    of_node * milli.clamp(1_000 / 16, 1_000) / 1_000
}
