//! Reads process liveness and ancestry from /proc, and kills processes.
//!
//! Callers decide when to kill. The shim also uses this module, so it must not depend on tokio.

pub(crate) mod tree;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use procfs::{FromRead, process::StatFlags};

use crate::{
    json_file,
    spec::{self, ProcessId, Spec, Status},
    user::FOLDER,
};

/// The fields of /proc/PID/stat that the agent uses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stat {
    parent: i32,
    group: i32,
    /// Whether only the exit code remains. A process whose main thread has exited has the same state, but is not a
    /// zombie while other threads run.
    zombie: bool,
    /// Whether a signal has stopped the process. It handles no other signal until it is continued.
    stopped: bool,
    /// Whether the kernel is tearing the process down. Its memory may already be freed while its files, including a
    /// GPU, are still open.
    exiting: bool,
    threads: i64,
    start_ticks: u64,
    /// The CPU times of the process and of the children that it has reaped.
    user_ticks: u64,
    system_ticks: u64,
    resident_pages: u64,
}

/// Returns `None` if the process does not exist.
pub(crate) fn stat(pid: i32) -> Option<Stat> {
    // `procfs::process::Process` would also open the process's directory, which slows down scans of all processes.
    let stat = procfs::process::Stat::from_file(format!("/proc/{pid}/stat")).ok()?;
    let zombie = matches!(stat.state, 'Z' | 'X') && stat.num_threads <= 1;
    Some(Stat {
        parent: stat.ppid,
        group: stat.pgrp,
        zombie,
        stopped: stat.state == 'T',
        exiting: stat.flags & StatFlags::PF_EXITING.bits() != 0 && !zombie,
        threads: stat.num_threads,
        start_ticks: stat.starttime,
        user_ticks: stat.utime.saturating_add_signed(stat.cutime),
        system_ticks: stat.stime.saturating_add_signed(stat.cstime),
        resident_pages: stat.rss,
    })
}

/// Identifies a live process by its PID and start time.
pub(crate) fn identify(pid: i32) -> ProcessId {
    ProcessId { pid, start_ticks: stat(pid).map_or(0, |stat| stat.start_ticks) }
}

/// Whether the process is alive. A zombie does not count, and neither does a later process with the same PID.
pub(crate) fn lives(process: ProcessId) -> bool {
    stat(process.pid).is_some_and(|stat| !stat.zombie && stat.start_ticks == process.start_ticks)
}

/// The process group of a process.
pub(crate) fn group(pid: i32) -> Option<i32> {
    stat(pid).map(|stat| stat.group)
}

/// Whether a process was started before a time on CLOCK_BOOTTIME. The kernel counts in ticks, and a process that
/// started in the same tick does not count as older.
pub(crate) fn is_older(pid: i32, at_ms: u64) -> bool {
    let ticks = at_ms * procfs::ticks_per_second() / 1_000;
    stat(pid).is_some_and(|stat| stat.start_ticks < ticks)
}

/// Whether a signal has stopped the process.
pub(crate) fn is_stopped(pid: i32) -> bool {
    stat(pid).is_some_and(|stat| stat.stopped)
}

/// All descendants of `root` except zombies. If `root` is a subreaper, this includes daemons whose parents have exited.
pub(crate) fn descendants(root: i32) -> Vec<i32> {
    descendants_in(&stats(), root)
}

/// The parent of a process.
pub(crate) fn parent(pid: i32) -> Option<i32> {
    stat(pid).map(|stat| stat.parent)
}

fn stats() -> BTreeMap<i32, Stat> {
    pids().filter_map(|pid| Some((pid, stat(pid)?))).collect()
}

fn descendants_in(stats: &BTreeMap<i32, Stat>, root: i32) -> Vec<i32> {
    let below = |mut pid: i32| {
        // Bound the walk: a chain of ancestors cannot be longer than the number of processes.
        for _ in 0..stats.len() {
            match stats.get(&pid) {
                Some(stat) if stat.parent == root => return true,
                Some(stat) => pid = stat.parent,
                None => return false,
            }
        }
        false
    };
    stats.iter().filter(|(pid, stat)| !stat.zombie && below(**pid)).map(|(pid, _)| *pid).collect()
}

/// Sends SIGKILL, and ignores errors such as a process that has already exited.
pub(crate) fn kill_now(pid: i32) {
    let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
}

/// Waits until the guard of a dead shim has killed the task. Only the guard finds processes that have cleared their
/// environment.
pub(crate) fn wait_for_guard(task_dir: &Path, limit: Duration) {
    let deadline = Instant::now() + limit;
    let status = json_file::read::<Status>(&task_dir.join(spec::STATUS_FILE)).ok();
    let Some(guard) = status.and_then(|status| status.guard) else { return };
    while lives(guard) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Kills the remaining processes of the task in `task_dir`, including its shim and guard, and waits up to `limit` for
/// them to exit. Returns whether they have exited. If not, pass the same `ending` to the next call, because their
/// environments may no longer be readable by then.
pub(crate) fn kill_orphans(task_dir: &Path, ending: &mut Ending, limit: Duration) -> bool {
    let begun = Instant::now();
    while !ending.kill(orphans(task_dir)).is_empty() {
        if begun.elapsed() >= limit {
            return false;
        }
        // Back off, because a process that hangs in the kernel may live for days.
        std::thread::sleep((begun.elapsed() / 10).max(Duration::from_millis(5)));
    }
    true
}

/// Tracks killed processes until they have exited. A task's processes are recognized by a variable in their
/// environment, but the kernel frees a process's memory before it closes the process's files. A dying process may
/// therefore be unrecognizable while it still has a GPU open.
#[derive(Default)]
pub(crate) struct Ending {
    killed: Vec<ProcessId>,
    /// Processes that were already exiting during the search. They may or may not belong to the task.
    unknown: Vec<ProcessId>,
    begun: Option<Instant>,
}

/// The longest wait for an exiting process that may not belong to the task.
const UNKNOWN_LIMIT: Duration = Duration::from_secs(2);

impl Ending {
    /// Kills the processes that were just `found`. Returns the processes from this and earlier calls that have not
    /// exited yet.
    pub(crate) fn kill(&mut self, found: Vec<i32>) -> Vec<i32> {
        if self.begun.is_none() || !found.is_empty() {
            // This runs after the environments were read, so it catches a process that had lost its environment by
            // then.
            self.unknown.extend(exiting());
        }
        let begun = *self.begun.get_or_insert_with(Instant::now);
        if begun.elapsed() >= UNKNOWN_LIMIT {
            self.unknown.clear();
        }
        for pid in found {
            let process = identify(pid);
            kill_now(pid);
            if !self.killed.contains(&process) {
                self.killed.push(process);
            }
        }
        self.killed.retain(|process| lives(*process));
        self.unknown.retain(|process| lives(*process));
        self.killed.iter().chain(&self.unknown).map(|process| process.pid).collect()
    }
}

fn exiting() -> impl Iterator<Item = ProcessId> {
    pids().filter_map(|pid| {
        let stat = stat(pid).filter(|stat| stat.exiting)?;
        Some(ProcessId { pid, start_ticks: stat.start_ticks })
    })
}

/// The live processes of a task: those that its shim recorded and their descendants, those with its ROWEN_TASK_DIR in
/// their environment, and those in its cgroup, because a program may overwrite its environment with its title.
fn orphans(task_dir: &Path) -> Vec<i32> {
    let mut found: Vec<i32> = Vec::new();
    if let Ok(status) = json_file::read::<Status>(&task_dir.join(spec::STATUS_FILE)) {
        let known = status.guard.into_iter().chain([status.shim]).chain(status.processes);
        for process in known.filter(|process| lives(*process)) {
            found.push(process.pid);
            found.extend(descendants(process.pid));
        }
    }
    found.extend(marked(task_dir, false));
    found.extend(in_cgroup(task_dir));
    found.sort_unstable();
    found.dedup();
    found
}

fn in_cgroup(task_dir: &Path) -> Vec<i32> {
    let spec = json_file::read::<Spec>(&task_dir.join(spec::SPEC_FILE)).ok();
    in_cgroups(spec.iter().flat_map(Spec::cgroups))
}

/// Lists the live processes in these cgroups and their descendant cgroups, without duplicates.
pub(crate) fn in_cgroups<'a>(cgroups: impl Iterator<Item = &'a Path>) -> Vec<i32> {
    let (mut left, mut pids) =
        (cgroups.map(Path::to_path_buf).collect::<Vec<_>>(), BTreeSet::new());
    while let Some(cgroup) = left.pop() {
        let procs = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
        pids.extend(procs.lines().flat_map(str::parse::<i32>));
        let entries = fs::read_dir(cgroup).into_iter().flatten().flatten();
        let below = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        left.extend(below.map(|entry| entry.path()));
    }
    pids.into_iter().filter(|pid| stat(*pid).is_some_and(|stat| !stat.zombie)).collect()
}

/// The live processes whose environment names a task directory in `tasks` that is not in `known`.
pub(crate) fn strays(tasks: &Path, known: &[&Path]) -> Vec<i32> {
    // Search for the known tasks last, so that a process that one of them forks in the meantime is not mistaken for a
    // stray.
    let mut found = marked(tasks, true);
    let values = known.iter().flat_map(|dir| [dir.to_path_buf(), dir.join(FOLDER)]);
    let variables: BTreeSet<Vec<u8>> =
        values.map(|dir| [b"ROWEN_TASK_DIR=", dir.as_os_str().as_bytes()].concat()).collect();
    let known = with_variable(|variable| variables.contains(variable));
    found.retain(|pid| !known.contains(pid));
    found
}

/// The live processes whose ROWEN_TASK_DIR is `dir` or, with `below`, a subdirectory of `dir`.
fn marked(dir: &Path, below: bool) -> Vec<i32> {
    let mut prefix = b"ROWEN_TASK_DIR=".to_vec();
    prefix.extend(dir.as_os_str().as_bytes());
    let fits = |variable: &[u8]| match variable.strip_prefix(prefix.as_slice()) {
        // A task that runs as another user works in a subdirectory of its task directory.
        Some(rest) => {
            rest.is_empty()
                || rest.strip_prefix(b"/") == Some(FOLDER.as_bytes())
                || (below && rest.first() == Some(&b'/'))
        }
        None => false,
    };
    with_variable(fits)
}

/// The live processes whose environment has a `NAME=VALUE` entry for which `fits` returns true.
pub(crate) fn with_variable(fits: impl Fn(&[u8]) -> bool) -> Vec<i32> {
    let living = pids().filter_map(|pid| Some((pid, stat(pid).filter(|stat| !stat.zombie)?)));
    let marked =
        living.filter(|(pid, stat)| environment(*pid, *stat).split(|byte| *byte == 0).any(&fits));
    marked.map(|(pid, _)| pid).collect()
}

/// The initial environment of a process. If the main thread has exited, it is read through another thread.
fn environment(pid: i32, stat: Stat) -> Vec<u8> {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    if !environment.is_empty() || stat.threads <= 1 {
        return environment;
    }
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut environments =
        threads.filter_map(|thread| fs::read(thread.path().join("environ")).ok());
    environments.find(|environment| !environment.is_empty()).unwrap_or_default()
}

fn pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Simulates a power failure for demos and tests, by killing every shim and task of the agent directory `dir` without a
/// grace period. Waits for the processes to exit, and returns how many were killed. The caller must kill the agent
/// first.
pub fn power_off(dir: &Path) -> usize {
    let tasks = fs::canonicalize(dir).unwrap_or_else(|_| dir.to_path_buf()).join("tasks");
    let mut killed = 0;
    let entries = fs::read_dir(&tasks).into_iter().flatten().flatten();
    let folders: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    let statuses = folders
        .iter()
        .filter_map(|folder| json_file::read::<Status>(&folder.join(spec::STATUS_FILE)).ok());
    // Kill each shim before its task, so that it cannot report the task's exit.
    let shims = statuses.map(|status| status.shim).filter(|shim| lives(*shim));
    for shim in shims.collect::<Vec<_>>() {
        let below = descendants(shim.pid);
        for pid in [shim.pid].into_iter().chain(below) {
            kill_now(pid);
            killed += 1;
        }
    }
    let mut ending = Ending::default();
    for _ in 0..200 {
        let left = marked(&tasks, true);
        killed += left.len();
        if ending.kill(left).is_empty() {
            break;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    for folder in &folders {
        remove_cgroups(folder);
        let spec = json_file::read::<spec::Spec>(&folder.join(spec::SPEC_FILE)).ok();
        if let Some(shm) = spec.and_then(|spec| spec.isolation.shm) {
            let _ = crate::launch::job_dirs::remove_shm(&shm); // The agent may have removed it.
        }
    }
    killed
}

/// Removes the cgroups that a dead shim has left behind, and their parents if those are now empty.
pub(crate) fn remove_cgroups(task_dir: &Path) {
    let spec = json_file::read::<Spec>(&task_dir.join(spec::SPEC_FILE)).ok();
    for cgroup in spec.iter().flat_map(Spec::cgroups) {
        let _ = fs::remove_dir(cgroup);
        let _ = cgroup.parent().map(fs::remove_dir);
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// The kernel frees a process's memory, including its environment, well before the process is gone.
    #[test]
    fn kill_orphans_waits_for_a_process_that_exits_slowly() {
        let dir = tempfile::tempdir().unwrap();
        // `tail` buffers all of its input, which stays open.
        let script = "(head -c 300000000 /dev/zero; sleep 300) | tail >/dev/null";
        let mut shell = Command::new("sh")
            .args(["-c", script])
            .env("ROWEN_TASK_DIR", dir.path())
            .spawn()
            .unwrap();
        let pages = |pid: &i32| stat(*pid).map_or(0, |stat| stat.resident_pages);
        let large =
            |pids: &[i32]| pids.iter().any(|pid| pages(pid) > 290_000_000 / procfs::page_size());
        let mut pids = marked(dir.path(), false);
        while !large(&pids) {
            std::thread::sleep(Duration::from_millis(5));
            pids = marked(dir.path(), false);
        }
        let processes: Vec<ProcessId> = pids.into_iter().map(identify).collect();
        assert!(kill_orphans(dir.path(), &mut Ending::default(), Duration::from_secs(20)));
        let left: Vec<_> = processes.into_iter().filter(|process| lives(*process)).collect();
        assert!(left.is_empty(), "{left:?}");
        shell.wait().unwrap();
    }
}
