//! Distinguishes a containerized task's own processes from those of the container runtime.
//!
//! `podman` and `conmon` wait for the program and forward its exit code, and `squashfuse` serves the image. Terminating
//! one of these would interrupt the program's checkpoint, and a signal that they forward would reach the program twice.
//! This module does not send signals.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use crate::process;

/// Those of `pids` that run in an image. `main` is the process group of the task.
pub(super) fn inside(pids: &[i32], main: Option<i32>) -> Vec<i32> {
    let Some(own) = root(Path::new("/")) else { return Vec::new() };
    // What cannot be looked at is a runtime that has more rights than the task.
    let is_inside = |pid: &i32| {
        root(&PathBuf::from(format!("/proc/{pid}/root/"))).is_some_and(|root| root != own)
    };
    let found: Vec<i32> = pids.iter().copied().filter(is_inside).collect();
    // When a container gets its root, so does the process that serves its file system. enroot has a shell beside such a server, in
    // a process group of their own.
    let servers: Vec<i32> = found.iter().copied().filter(|pid| serves_files(*pid)).collect();
    let groups: Vec<i32> = servers.iter().filter_map(|pid| process::group(*pid)).collect();
    let serves = |pid: &i32| {
        let group = process::group(*pid);
        servers.contains(pid) || group != main && group.is_some_and(|group| groups.contains(&group))
    };
    found.iter().copied().filter(|pid| !serves(pid) && !is_init(*pid)).collect()
}

/// Whether it is the process that `podman run --init` adds, which forwards signals to the program.
fn is_init(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "podman-init\n")
}

fn root(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|root| (root.dev(), root.ino()))
}

/// Whether it is a server of FUSE.
fn serves_files(pid: i32) -> bool {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.flat_map(|file| fs::read_link(file.path())).any(|file| file == Path::new("/dev/fuse"))
}
