//! The part of a task's specification that separates it from other jobs on the node.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// How a task is separated from other jobs. By default, its hidden GPUs are blocked with mounts and nothing else changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Isolation {
    /// The task's cgroup in which the device controller blocks the hidden GPUs.
    pub device_cgroup: Option<PathBuf>,
    /// The replacement for the node's IMEX channels.
    pub imex: Option<Imex>,
    /// See [`crate::core::Wanted::peer_group`].
    pub peer_group: Option<u64>,
    /// The job's tmpfs, which the task sees as `/dev/shm`.
    pub shm: Option<PathBuf>,
    /// The file of the job's IPC namespace, which has its System V segments and its message queues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ipc: Option<PathBuf>,
    /// The job's scratch directory, which the agent removes after the job.
    pub scratch: Option<PathBuf>,
    /// Whether the task has its own `/proc`, which lists only its user's processes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub hides_processes: bool,
    /// Further mounts, in order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub binds: Vec<Bind>,
}

/// A file or directory that the task sees instead of the node's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    /// The replacement.
    pub source: PathBuf,
    /// The path at which the task sees it.
    pub target: PathBuf,
}

/// The IMEX channel that a task can open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Imex {
    /// The major device number of channels on this node.
    pub major: u32,
    /// The channel number. `None`: the task can open no channel.
    pub channel: Option<u32>,
}

impl Imex {
    /// CUDA uses the lowest channel in this directory that it can open.
    pub(crate) const DIR: &str = "/dev/nvidia-caps-imex-channels";
}
