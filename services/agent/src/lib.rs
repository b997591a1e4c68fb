//! The node agent, which discovers GPUs, launches and fences tasks, and reports to the leader.
//!
//! The agent manages everything on one node but makes no scheduling decisions. The leader sends the complete desired
//! state, [`core`] compares it with the running tasks, and the other modules perform the resulting actions.

// The reconciliation logic, and the event loop that drives it.
pub mod core;
mod events;
pub mod guest;
mod shell;

// Communication with the leader.
mod logs;
mod mps;
pub mod stream;
pub mod wire;

// The service of a login node, which shares the relay of tasks.
pub mod login;

// Communication with other agents.
mod witnesses;

// Communication with the kubelet and the container runtime.
mod dra;
pub mod pods;

// The node's persistent state and GPUs.
mod agent_dir;
mod checks;
pub mod discover;
mod disk;
pub mod driver_root;
mod fencing;
mod gpus;
pub mod hardware;
pub mod links;

// Preparing, starting and tracking tasks.
pub mod binding;
pub mod container;
pub mod env;
mod launch;
mod sessions;
mod task_api;
mod tasks;
pub mod user;

// The process that supervises each task, and the files that it shares with the agent.
mod process;
mod progress_file;
pub mod rusage;
mod session_dir;
pub mod shim;
pub mod spec;

// Typed causes, and their conversion from the text of earlier releases.
pub mod cause;
mod released;

// Utilities.
pub mod clock;
pub mod json_file;
mod signals;

use std::path::PathBuf;

use rowen_tls::Connector;

pub use checks::nccl::bus_bandwidth;
pub use checks::output::{fuzz_check_output, try_check_output};
#[doc(hidden)]
pub use dra::authority::replace_authority;
pub use launch::cache::Peers;
pub use process::power_off;
pub use shell::run;

/// The agent's configuration.
#[derive(Debug, Clone)]
pub struct Config {
    /// The node's name in the fabric.
    pub node: String,
    /// The replicas to try in turn, as `host:port`.
    pub servers: Vec<String>,
    /// The incarnation of a restored cluster that the node leaves, so that it accepts an older cluster again.
    pub ignore_incarnation: Option<u64>,
    /// The connector for those replicas.
    pub connector: Connector,
    /// A command that renews the certificate: see [`rowen_tls::keep_valid`].
    pub renew_certificate: Option<String>,
    /// The agent's private data directory, with the fence, the node lease and a directory for each task.
    pub dir: PathBuf,
    /// The address at which other nodes reach this node's tasks.
    pub addr: String,
    /// The UDP port on which the agent answers other agents. Defaults to a free port, which the agent then keeps.
    pub witness_port: Option<u16>,
    /// The first and the last port that tasks receive. By default, they are from 20000 up to the ephemeral ports.
    pub task_ports: Option<(u16, u16)>,
    /// Simulate GPUs instead of discovering them.
    pub simulate: Option<Simulate>,
    /// The executable to run as `<shim> shim <task dir>` and `<shim> probe-gpus`.
    pub shim: PathBuf,
    /// A rule for the user that each task runs as: see [`user::Name::of`]. If it is empty, the leader decides.
    pub task_user: String,
    /// Run the jobs and SSH shells of buyers even if their user is root or the agent's user.
    pub allow_root_buyers: bool,
    /// Names of programs that may use a GPU between two owners, if they run as root.
    pub gpu_services: Vec<String>,
    /// A catalog of XID errors in the format of [`discover::Catalogue`]. Defaults to the built-in catalog.
    pub xids: Option<PathBuf>,
    /// The InfiniBand ports to monitor, if any.
    pub links: Option<links::Links>,
    /// The container runtime. Without one, tasks that name an image fail.
    pub container_runtime: Option<container::Runtime>,
    /// Set if the node also runs Kubernetes pods.
    pub kubernetes: Option<pods::Kubernetes>,
    /// Put tasks into cgroups if the agent has permission to create them.
    pub cgroup: bool,
    /// Bind each task to CPUs near its GPUs, with the cpuset controller.
    pub cpusets: bool,
    /// The systemd scope for those cgroups. By default, they are created below the agent's cgroup.
    pub systemd_scope: Option<String>,
    /// Give each job its own `/dev/shm`. By default, the agent does so if it can.
    pub private_shm: Option<bool>,
    /// Give tasks with GPUs the node's IMEX channels instead of their job's channel.
    pub keep_imex_channels: bool,
    /// The directory to which the logs of finished tasks are copied.
    pub copy_logs: Option<PathBuf>,
    /// The size limit of the cache for files and compiled kernels. Defaults to half of the disk.
    pub cache_bytes: Option<u64>,
    /// If absent, the agent exchanges no cached files with other agents.
    pub peers: Option<Peers>,
    /// A directory through which the agents of one machine take turns to start tasks.
    pub turns: Option<PathBuf>,
    /// Set if the agent runs in a Slurm job. Start it with [`guest::Guest::run`].
    pub guest: Option<guest::Guest>,
}

/// Simulated GPUs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Simulate {
    /// The number of GPUs.
    pub gpus: u16,
    /// The GPU model.
    pub model: String,
    /// The memory of each GPU.
    pub memory_mib: u64,
}
