//! Prevents a task from opening the GPUs, IMEX channels and shared memory of other jobs.
//!
//! `CUDA_VISIBLE_DEVICES` is only advisory; for example, DeepSpeed's launcher overwrites it. Like Slurm, Rowen therefore
//! blocks the device files of other GPUs with the cgroup device controller. CUDA and NVML omit such a GPU, and number the
//! others from 0. Without the controller, the files are blocked with mounts. These return EACCES instead of EPERM, so the
//! agent first tests how NVML reacts to them.
//!
//! The agent chooses the files and the method. `/dev/nvidiactl`, `/dev/nvidia-uvm` and `/dev/nvidia-caps` belong to no
//! single GPU and remain accessible. A task that runs as root can undo the isolation.

mod bpf;
mod controller;
mod mounts;

use std::{
    io,
    path::{Path, PathBuf},
};

use nix::unistd::{AccessFlags, access};

pub(crate) use self::{
    controller::{device_controller, gpu_minor},
    mounts::{Mounts, can_hide_processes, obstacle},
};
use crate::spec::Spec;

/// Moves the calling thread into the task's mount namespace, if the task needs one.
pub(super) fn mount(spec: &Spec) -> Result<(), String> {
    let mut hidden = spec.hidden.clone();
    hidden.retain(|file| controlled(spec, file).is_none());
    Mounts::new(hidden, &spec.isolation).enter().map_err(failed)
}

/// Blocks the hidden GPUs in the task's cgroup, which the calling process must have entered.
pub(super) fn block(spec: &Spec) -> Result<(), String> {
    let minors: Vec<u32> = spec.hidden.iter().filter_map(|file| controlled(spec, file)).collect();
    match &spec.isolation.device_cgroup {
        Some(cgroup) if !minors.is_empty() => {
            controller::deny(cgroup, &minors).and_then(|()| verify(spec)).map_err(failed)
        }
        _ => Ok(()),
    }
}

/// Fails unless the device controller blocks the hidden GPUs for the calling process. Joining a cgroup is otherwise
/// optional, so a task or session would start without isolation if that had failed.
pub(super) fn verify(spec: &Spec) -> io::Result<()> {
    // Unlike `open`, `access` consults the controller without calling the driver.
    let is_open = |file: &&PathBuf| {
        controlled(spec, file).is_some() && access(*file, AccessFlags::R_OK).is_ok()
    };
    match spec.hidden.iter().find(is_open) {
        Some(file) => {
            Err(io::Error::other(format!("its cgroup does not block {}", file.display())))
        }
        None => Ok(()),
    }
}

/// The minor number of a hidden file, if the device controller is responsible for it.
fn controlled(spec: &Spec, file: &Path) -> Option<u32> {
    spec.isolation.device_cgroup.as_ref().and_then(|_| gpu_minor(file))
}

fn failed(error: io::Error) -> String {
    format!("gpus: cannot isolate the task from other jobs on this node: {error}")
}
