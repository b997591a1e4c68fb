//! Finds a local cluster's processes in /proc by the directory that they use, and kills them.
//!
//! Shims and tasks outlive their agent by design, so the agent cannot be asked to list them. A shim is identified by
//! its argument, and a task by `ROWEN_TASK_DIR` in its environment. Processes that only mention the directory, such as
//! an editor or `tail -f`, are not killed.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getsid};
use procfs::process::{Process, all_processes};

/// SIGKILL to every control plane, gateway, agent, shim and task of `dir`, until none is left.
pub(crate) fn kill_all_under(dir: &Path) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(10);
    // A process may fork while it is looked for: two empty looks in a row say that all are gone.
    let mut empty_looks = 0;
    while empty_looks < 2 {
        let found = find_under(dir);
        if found.is_empty() {
            empty_looks += 1;
            continue;
        }
        empty_looks = 0;
        if Instant::now() > deadline {
            bail!("cannot kill processes {found:?}, which use {}", dir.display());
        }
        for pid in found {
            // It may be gone already.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// The live processes of `dir` (zombies have neither arguments nor environment, and no GPU).
pub(crate) fn find_under(dir: &Path) -> BTreeSet<i32> {
    let me = std::process::id().cast_signed();
    // Processes that exit during the scan are skipped.
    let others = all_processes().into_iter().flatten().flatten().filter(|other| other.pid != me);
    let all: Vec<Seen> = others.filter_map(|process| Seen::read(&process, dir)).collect();
    let mut found: BTreeSet<i32> = all.iter().filter(|s| s.belongs).map(|s| s.pid).collect();
    let live: BTreeSet<i32> = all.iter().filter(|s| s.live).map(|s| s.pid).chain([me]).collect();
    let session = getsid(None).map_or(0, Pid::as_raw);
    let nearby: BTreeSet<i32> =
        all.iter().filter(|s| s.session == session).map(|s| s.group).collect();
    // Add the processes that they started, which may have cleared their environment.
    loop {
        let mut groups: BTreeSet<i32> =
            all.iter().filter(|s| found.contains(&s.pid)).map(|s| s.group).collect();
        // A group whose leader is an outsider belongs to the program that started the cluster. So does a group in this
        // session whose leader has exited, such as a script that left a background job. Tasks have their own sessions.
        groups.retain(|group| {
            found.contains(group) || !(live.contains(group) || nearby.contains(group))
        });
        let started =
            |s: &&Seen| s.live && (found.contains(&s.parent) || groups.contains(&s.group));
        let more: BTreeSet<i32> = all.iter().filter(started).map(|s| s.pid).collect();
        if more.is_subset(&found) {
            return found;
        }
        found.extend(more);
    }
}

struct Seen {
    pid: i32,
    parent: i32,
    group: i32,
    session: i32,
    live: bool,
    belongs: bool,
}

impl Seen {
    fn read(process: &Process, dir: &Path) -> Option<Seen> {
        // A new process is in its parent's group until just before `exec`, so the group must be read last.
        let belongs = belongs(process, dir);
        let stat = process.stat().ok()?;
        let live = !matches!(stat.state, 'Z' | 'X');
        Some(Seen {
            pid: stat.pid,
            parent: stat.ppid,
            group: stat.pgrp,
            session: stat.session,
            live,
            belongs,
        })
    }
}

/// The NUL-separated arguments of a process, or nothing if it has exited. `Process::cmdline` is not used, because it
/// fails on paths that are not UTF-8.
pub(crate) fn arguments(process: &Process) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Ok(mut file) = process.open_relative("cmdline") {
        let _ = file.read_to_end(&mut bytes);
    }
    bytes
}

fn belongs(process: &Process, dir: &Path) -> bool {
    let is_under = |path: &OsStr| Path::new(path).starts_with(dir);
    let arguments = arguments(process);
    let mut arguments = arguments.split(|byte| *byte == 0).skip(1);
    // A standalone gateway has no subcommand, and starts with `--listen`.
    if matches!(arguments.next(), Some(b"serve" | b"agent" | b"shim" | b"gateway" | b"--listen"))
        && arguments.map(OsStr::from_bytes).any(is_under)
    {
        return true;
    }
    let environment = process.environ().unwrap_or_default();
    environment.get(OsStr::new("ROWEN_TASK_DIR")).is_some_and(|path| is_under(path))
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command};

    use super::*;

    fn sleeper(task_dir: &Path) -> Child {
        let script = "env -i sleep 60 & sleep 60";
        let mut command = Command::new("sh");
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        command.args(["-c", script]).env("ROWEN_TASK_DIR", task_dir).spawn().unwrap()
    }

    #[test]
    fn the_group_of_an_outsider_is_spared() {
        [false, true].into_iter().for_each(check_outsider_is_spared);
    }

    fn check_outsider_is_spared(has_leader_exited: bool) {
        use std::os::unix::process::CommandExt as _;
        let dir = tempfile::tempdir().unwrap();
        let sleep = |group: u32, task_dir: &Path| {
            let mut command = Command::new("sleep");
            command.arg("60").env("ROWEN_TASK_DIR", task_dir).process_group(group.cast_signed());
            command.spawn().unwrap()
        };
        let mut leader = sleep(0, Path::new("/elsewhere"));
        let mut outsider = sleep(leader.id(), Path::new("/elsewhere"));
        let mut member = sleep(leader.id(), dir.path());
        if has_leader_exited {
            leader.kill().unwrap();
            leader.wait().unwrap();
        }
        // The kernel sets up the environment shortly after `spawn` has returned.
        while find_under(dir.path()).is_empty() {}
        kill_all_under(dir.path()).unwrap();
        assert!(!member.wait().unwrap().success());
        assert!(outsider.try_wait().unwrap().is_none());
        for mut child in [leader, outsider] {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    #[test]
    fn kills_a_task_and_what_it_started_but_not_its_neighbour() {
        let dir = tempfile::tempdir().unwrap();
        let mine = sleeper(&dir.path().join("nodes/n1/tasks/7"));
        let mut other = sleeper(&dir.path().join("nodes/n10/tasks/7"));
        std::thread::sleep(Duration::from_millis(200));
        // The shell and two sleeps, of which one has an empty environment.
        assert_eq!(find_under(&dir.path().join("nodes/n1")).len(), 3);
        kill_all_under(&dir.path().join("nodes/n1")).unwrap();
        assert!(other.try_wait().unwrap().is_none(), "n10 is not under n1");
        assert!(find_under(&dir.path().join("nodes/n1")).is_empty());
        kill_all_under(dir.path()).unwrap();
        for mut child in [mine, other] {
            assert!(!child.wait().unwrap().success());
        }
    }
}
