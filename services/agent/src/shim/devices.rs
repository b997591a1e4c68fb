//! Prevents a task from opening the GPUs of other jobs.
//!
//! `CUDA_VISIBLE_DEVICES` is only advisory; for example, DeepSpeed's launcher overwrites it. Slurm uses a cgroup to
//! deny access to the device files of other GPUs. Rowen instead gives the task its own mount namespace, in which those
//! files cannot be opened. This works with either cgroup version or without cgroups. The caller chooses which files to
//! hide.
//!
//! This assumes that CUDA omits a GPU whose device file it cannot open, and numbers the others from 0, as it does under
//! Slurm's `ConstrainDevices`. That has not been verified on a machine with several GPUs: a cgroup makes `open` fail
//! with EPERM and these mounts with EACCES, and NVIDIA's libraries may treat the two differently. Under Slurm, NVML
//! omits such a GPU too, but its reference says that `nvmlDeviceGetCount` counts a GPU whose handle returns "no
//! permission". If that applies to these mounts, NCCL fails at startup. docs/guides/containers.md shows how to check a
//! node.
//!
//! `/dev/nvidiactl`, `/dev/nvidia-uvm` and `/dev/nvidia-caps` belong to no single GPU and remain accessible. A task
//! that runs as root can undo the mounts. A GPU that is added later is accessible to tasks that are already running.

use std::{fs::File, io, path::PathBuf, thread};

use nix::{
    errno::Errno,
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};

const NONE: Option<&str> = None;

/// From here on the calling thread, and all that it starts, cannot open these device files. The thread sees all else as
/// before, and also what the machine mounts later, such as the home of a user.
///
/// This may run between fork and exec: it allocates nothing.
pub(crate) fn hide(files: &[PathBuf]) -> io::Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    for file in files {
        match mount(Some(file), file, NONE, MsFlags::MS_BIND, NONE) {
            Err(Errno::ENOENT) => continue, // the GPU has left the machine
            done => done?,
        }
        // What the machine forbids for /dev as a whole has to be forbidden here, too, or the kernel refuses.
        let flags = MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
        mount(NONE, file, NONE, MsFlags::MS_REMOUNT | MsFlags::MS_BIND | flags, NONE)?;
    }
    Ok(())
}

/// Why this process cannot hide device files. `None`: it can.
pub(crate) fn obstacle() -> Option<String> {
    let file = "/dev/null";
    let is_hidden = move || -> io::Result<bool> {
        hide(&[PathBuf::from(file)])?;
        Ok(File::open(file).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied))
    };
    // The thread ends with its namespace, and the others keep theirs.
    match thread::spawn(is_hidden).join() {
        Ok(Ok(true)) => None,
        Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => {
            Some("the agent lacks permission to create mounts; run it as root".to_owned())
        }
        Ok(Err(error)) => Some(format!("mounting failed: {error}")),
        _ => Some("the kernel does not block device files on a nodev mount".to_owned()),
    }
}
