//! The node agent, which discovers GPUs, launches and fences tasks, and reports to the leader.
//!
//! The agent manages everything on one node but makes no scheduling decisions. The leader sends the complete desired
//! state, [`core`] compares it with the running tasks, and the other modules perform the resulting actions.

pub mod core;

mod events;
mod fencing;
mod launch;
mod shell;
mod task_api;

mod agent_dir;

mod logs;
pub mod stream;
pub mod wire;

pub mod discover;
mod gpus;

pub mod container;
pub mod env;
mod tasks;
pub mod user;

mod process;
pub mod shim;
pub mod spec;

pub mod clock;
pub mod json_file;

use std::path::PathBuf;

use rowen_tls::Connector;

pub use launch::outputs::{is_of_one_job, unfilled_letters};
pub use process::power_off;
pub use shell::run;

/// What an agent is told at its start.
#[derive(Debug, Clone)]
pub struct Config {
    /// Its name in the fabric.
    pub node: String,
    /// Replicas to try, `host:port`, in turn.
    pub servers: Vec<String>,
    /// How to reach them.
    pub connector: Connector,
    /// A command that renews the certificate: see [`rowen_tls::keep_valid`].
    pub renew_certificate: Option<String>,
    /// The folder that belongs to this agent alone. It has the fence, the node lease and a folder for each task.
    pub dir: PathBuf,
    /// Where other nodes reach the tasks of this one.
    pub addr: String,
    /// Simulate GPUs instead of looking for them.
    pub simulate: Option<Simulate>,
    /// Executable run as `<shim> shim <task dir>` and `<shim> probe-gpus`.
    pub shim: PathBuf,
    /// A rule for the user that each task runs as: see [`user::Name::of`].
    pub task_user: String,
    /// Run the jobs and SSH shells of buyers even if their user is root.
    pub allow_root_buyers: bool,
    /// Names of programs that may use a GPU between two owners, if they run as root.
    pub gpu_services: Vec<String>,
    /// A file with NVIDIA's catalogue of XID errors, in the form that [`discover::Catalogue`] reads. `None`: that of this build.
    pub xids: Option<PathBuf>,
    /// Runs tasks in images. `None`: this node runs none.
    pub container_runtime: Option<container::Runtime>,
    /// Put tasks into cgroups where the agent may make some.
    pub cgroup: bool,
    /// Where the logs of ended tasks are copied to.
    pub copy_logs: Option<PathBuf>,
    /// How many bytes the files of fillers may have on this node. `None`: half of the disk.
    pub cache_bytes: Option<u64>,
    /// A folder through which the agents of one machine take turns to start tasks.
    pub turns: Option<PathBuf>,
}

/// Simulated GPUs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Simulate {
    /// How many.
    pub gpus: u16,
    /// Their model.
    pub model: String,
    /// Memory of each.
    pub memory_mib: u64,
}
