//! `agent`: runs a node's agent until it is stopped.

use std::path::Path;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use clap::Args;
use rowen_agent::links::{Links, Ports};
use rowen_agent::{Config, Simulate, container::Runtime, discover::Catalogue};
use rowen_spec::Size;
use rowen_tls::Connector;

use super::runtime::{interrupted, on_all_cores, size_bytes};
use super::{guest::allocation, join};
use crate::exit::{DONE, Outcome};
use crate::logging;

/// `agent`.
#[derive(Debug, Args)]
pub(crate) struct AgentArgs {
    /// Comma-separated addresses of the control plane replicas, as HOST:PORT.
    ///
    /// Required unless the node joins with a token.
    #[arg(long, value_name = "ADDR", value_delimiter = ',')]
    server: Vec<String>,
    /// Return to the original cluster after this node has connected to a restored one, for example in a drill.
    ///
    /// N is the restored cluster's incarnation, which `rowen status` shows. Stop that cluster first.
    #[arg(long, value_name = "N")]
    ignore_incarnation: Option<u64>,
    #[command(flatten)]
    token: join::TokenSource,
    #[command(flatten)]
    visit: allocation::VisitArgs,
    /// Name of this node in the fabric [default: the host name]
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Directory for this node's tasks and logs.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Address at which other nodes reach this node's tasks [default: the host name]
    #[arg(long, value_name = "HOST")]
    pub(crate) addr: Vec<String>,
    /// UDP port on which other agents ask this one to vouch for them [default: a free port, kept across restarts]
    ///
    /// Set it if a firewall separates the nodes. Without this traffic, a control plane outage stops running tasks.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    witness_port: Option<u16>,
    /// Simulate this many GPUs instead of detecting real ones.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(0..=64))]
    simulate_gpus: Option<u16>,
    /// Model of the simulated GPUs.
    #[arg(long, value_name = "MODEL", default_value = "H100", requires = "simulate_gpus")]
    simulate_model: String,
    /// Memory of each simulated GPU, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 81_920, requires = "simulate_gpus")]
    simulate_memory_mib: u64,
    /// User to run tasks as [default: the job's user for a root agent with TLS, or else the agent's user]
    ///
    /// The user must exist on this node. `{user}` expands to the job's user and `{tenant}` to the job's tenant. Name
    /// the agent's own user, such as `root`, to run all jobs without separating them.
    #[arg(
        long,
        value_name = "USER",
        env = "ROWEN_TASK_USER",
        default_value = "",
        hide_default_value = true
    )]
    task_user: String,
    /// Allow buyers' jobs and SSH shells to run as the agent's user, which may be root.
    ///
    /// By default, a node with TLS cannot be leased unless buyers have their own user and `/tmp`.
    #[arg(long)]
    allow_root_buyers: bool,
    /// Name of a program that runs as root and may use a GPU between tasks (repeatable).
    ///
    /// For example, a health monitoring daemon.
    #[arg(long = "gpu-service", value_name = "PROGRAM")]
    gpu_services: Vec<String>,
    /// Directory below which the NVIDIA driver is installed [default: detected]
    ///
    /// By default, the agent searches /, the GPU Operator's /run/nvidia/driver, and GKE's /home/kubernetes/bin/nvidia.
    #[arg(long, value_name = "DIR", env = "ROWEN_AGENT_DRIVER_ROOT")]
    driver_root: Option<PathBuf>,
    /// File with NVIDIA's XID error catalog [default: the built-in catalog]
    ///
    /// Use this option if the catalog is newer than this build. Each line contains an XID number, its immediate
    /// resolution, and a description.
    #[arg(long, value_name = "FILE")]
    xids: Option<PathBuf>,
    /// InfiniBand or RoCE ports to monitor: `auto`, `none`, or a list such as mlx5_0,mlx5_1:2
    ///
    /// List the ports in the order of the node's leaf switches. `auto` selects the physical ports that are closest to the
    /// GPUs.
    #[arg(long, value_name = "PORTS", default_value = "auto")]
    ib_ports: Ports,
    /// Root of the sysfs tree that contains the ports [default: /sys, or none with simulated GPUs]
    ///
    /// `{node}` expands to the node's name.
    #[arg(long, value_name = "DIR", env = "ROWEN_AGENT_SYSFS")]
    sysfs: Option<String>,
    /// Command that renews the certificate in `--tls` before it expires.
    ///
    /// The command runs in `sh` and must write `tls.crt` and `tls.key` to the directory in `ROWEN_TLS`.
    #[arg(long, value_name = "COMMAND")]
    renew_certificate: Option<String>,
    /// Container runtime: `enroot`, `apptainer`, `podman`, or a runtime definition file [default: none]
    ///
    /// The runtime runs tasks that specify an image. See docs/reference/nodes.md for the file format.
    #[arg(long, value_name = "NAME|FILE")]
    container_runtime: Option<String>,
    /// TCP ports that tasks receive, for example 20000-21999 [default: from 20000 up to the ephemeral ports]
    ///
    /// These are MASTER_PORT, ROWEN_PORT and the SSH ports of leases. A node needs 1,089, and 32 more per GPU.
    #[arg(long, value_name = "FIRST-LAST", env = "ROWEN_AGENT_TASK_PORTS", value_parser = port_range)]
    task_ports: Option<(u16, u16)>,
    /// Do not run tasks in cgroups.
    #[arg(long)]
    no_cgroup: bool,
    /// Bind each task to CPUs near its GPUs, and honor `srun --cpu-bind` [default: tasks can run on all CPUs]
    ///
    /// Requires the cpuset cgroup controller. See docs/guides/steps.md.
    #[arg(long, env = "ROWEN_AGENT_CPUSETS", value_parser = clap::builder::BoolishValueParser::new())]
    cpusets: bool,
    /// Run tasks in this systemd scope, which the agent creates [default: below the agent's cgroup]
    ///
    /// Without a scope, systemd 258 or later cannot restart the agent while tasks run. The agent must run as root.
    #[arg(long, value_name = "NAME", env = "ROWEN_AGENT_SYSTEMD_SCOPE")]
    systemd_scope: Option<String>,
    /// Give each job its own `/dev/shm`, which is removed after the job [default: true if the agent is root]
    #[arg(
        long,
        env = "ROWEN_AGENT_PRIVATE_SHM",
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        hide_possible_values = true,
        value_parser = clap::builder::BoolishValueParser::new()
    )]
    private_shm: Option<bool>,
    /// Let all jobs and fillers use the node's own IMEX channels, instead of a separate channel each.
    ///
    /// They can then share GPU memory across nodes. Set this on all nodes of an NVLink domain, or on none.
    #[arg(long, env = "ROWEN_AGENT_KEEP_IMEX_CHANNELS", value_parser = clap::builder::BoolishValueParser::new())]
    keep_imex_channels: bool,
    /// Run Kubernetes pods, as the GPU driver of the kubelet with this root directory, such as /var/lib/kubelet.
    #[arg(long, value_name = "DIR", env = "ROWEN_AGENT_KUBELET_DIR")]
    kubelet_dir: Option<PathBuf>,
    /// Socket of the kubelet's container runtime.
    #[arg(
        long,
        value_name = "PATH",
        default_value = "/run/containerd/containerd.sock",
        requires = "kubelet_dir"
    )]
    cri_socket: PathBuf,
    /// Directory from which that runtime reads CDI specs.
    #[arg(long, value_name = "DIR", default_value = "/var/run/cdi", requires = "kubelet_dir")]
    cdi_dir: PathBuf,
    /// Take turns starting tasks with the other agents on this machine that use the same directory.
    #[arg(long, env = "ROWEN_AGENT_TURNS", hide = true)]
    turns: Option<PathBuf>,
    /// Copy the logs of finished tasks to this directory.
    ///
    /// The copies remain until you delete them. For example, the logs of job 17 are stored in `17`. Only the user that
    /// ran the job's tasks can read them.
    #[arg(long, value_name = "DIR")]
    copy_logs: Option<PathBuf>,
    /// Maximum size of the cached files and compiled kernels in `--dir`, for example 500GiB [default: half of the disk]
    #[arg(long, value_name = "SIZE")]
    cache_size: Option<Size>,
    /// TCP port on which other agents fetch cached files from this one [default: a free port]
    ///
    /// Set it if a firewall separates the nodes. Without this traffic, every node downloads from the origin.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    peer_port: Option<u16>,
    /// Maximum data per second that the agent sends to other agents, and that it receives from them.
    #[arg(long, value_name = "SIZE", default_value = "2GiB")]
    peer_bandwidth: Size,
    /// Do not exchange cached files or compiled kernels with other agents.
    #[arg(long)]
    no_peers: bool,
}

fn port_range(text: &str) -> Result<(u16, u16), String> {
    let ends =
        text.split_once('-').and_then(|(first, last)| first.parse().ok().zip(last.parse().ok()));
    ends.filter(|(first, last)| (1_024..*last).contains(first))
        .ok_or_else(|| "expected FIRST-LAST, with ports from 1024 to 65535".into())
}

/// Runs the agent.
pub(super) fn run(args: AgentArgs, tls: Option<&Path>) -> Outcome {
    let (token, visit, node) = (args.token.clone(), args.visit.clone(), args.node.clone());
    rowen_agent::driver_root::configure(args.driver_root.clone(), &args.dir)
        .context("--driver-root")?;
    let mut config = config(args)?;
    on_all_cores(async {
        let logging = logging::start("rowen-agent");
        if visit.guest {
            Box::pin(allocation::run(visit, node, config, &token)).await?;
            drop(logging);
            // A Slurm job is waiting, so unfinished work on other threads is abandoned.
            std::process::exit(DONE.into());
        }
        Box::pin(join::prepare_agent(&mut config, tls, &token)).await?;
        rowen_agent::run(config, interrupted()?).await?;
        Ok(ExitCode::from(DONE))
    })
}

fn config(args: AgentArgs) -> anyhow::Result<Config> {
    if args.peer_bandwidth.bytes == 0 {
        bail!("--peer-bandwidth: must be at least 1MiB; to turn transfers off, use --no-peers");
    }
    if args.task_user.len() > 128 {
        bail!("--task-user: must have at most 128 bytes");
    }
    let simulate = args.simulate_gpus.map(|gpus| Simulate {
        gpus,
        model: args.simulate_model,
        memory_mib: args.simulate_memory_mib,
    });
    let addr = match args.addr.into_iter().next() {
        Some(addr) => addr,
        None => host_name()?,
    };
    args.xids.as_deref().map(check_catalogue).transpose().context("--xids")?;
    let runtime =
        args.container_runtime.map(|name| Runtime::open_with(&name, plain_text)).transpose();
    let container_runtime = runtime.context("--container-runtime")?;
    let shim = std::env::current_exe().context("cannot find the rowen executable")?;
    let node = args.node.map_or_else(host_name, Ok)?;
    let sysfs = match args.sysfs.map(|dir| PathBuf::from(dir.replace("{node}", &node))) {
        Some(dir) if !dir.is_dir() => bail!("--sysfs: {} is not a directory", dir.display()),
        None if simulate.is_none() => Some("/sys".into()),
        dir => dir,
    };
    let cgroup = !args.no_cgroup;
    Ok(Config {
        node,
        turns: args.turns,
        guest: None,
        // The systemd unit passes an empty list if ROWEN_SERVERS is not set.
        ignore_incarnation: args.ignore_incarnation,
        servers: args.server.into_iter().filter(|addr| !addr.is_empty()).collect(),
        connector: Connector::default(),
        renew_certificate: args.renew_certificate,
        dir: args.dir,
        addr,
        witness_port: args.witness_port,
        simulate,
        task_user: args.task_user,
        allow_root_buyers: args.allow_root_buyers,
        gpu_services: args.gpu_services,
        xids: args.xids,
        links: sysfs.map(|sysfs| Links { sysfs, ports: args.ib_ports }),
        container_runtime,
        task_ports: args.task_ports,
        shim,
        cgroup,
        cpusets: args.cpusets,
        systemd_scope: args.systemd_scope.filter(|name| !name.is_empty()),
        private_shm: args.private_shm,
        keep_imex_channels: args.keep_imex_channels,
        kubernetes: match args.kubelet_dir {
            // Shims have another working directory. The kubelet's own setting for the socket is a URL.
            Some(kubelet_dir) => Some(rowen_agent::pods::Kubernetes {
                kubelet_dir: std::path::absolute(kubelet_dir)?,
                cri_socket: match args.cri_socket.strip_prefix("unix:") {
                    Ok(path) => PathBuf::from("/").join(path),
                    Err(_) => std::path::absolute(args.cri_socket)?,
                },
                cdi_dir: std::path::absolute(args.cdi_dir)?,
            }),
            None => None,
        },
        copy_logs: args.copy_logs,
        cache_bytes: args.cache_size.map(|size| size_bytes("--cache-size", size, 1_024..=1 << 28)),
        peers: (!args.no_peers).then_some(rowen_agent::Peers {
            port: args.peer_port.unwrap_or(0),
            bytes_per_s: size_bytes("--peer-bandwidth", args.peer_bandwidth, 16..=1 << 19),
        }),
    })
}

/// Checks an XID catalog, because the process that watches the GPUs would ignore an invalid file.
fn check_catalogue(file: &Path) -> anyhow::Result<()> {
    if let Err(error) = Catalogue::parse(&plain_text(file)?) {
        bail!("{}, {error}", file.display());
    }
    Ok(())
}

fn plain_text(path: &Path) -> anyhow::Result<String> {
    Ok(rowen_spec::plain_text(path)?)
}

/// Where other nodes reach this one, unless told otherwise.
fn host_name() -> anyhow::Result<String> {
    let name = nix::unistd::gethostname().context("cannot read the host name; add --addr")?;
    name.into_string().ok().context("the host name is not valid UTF-8; add --addr")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_the_agent_may_be_utf16() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("saved");
        let save = |text: &str| {
            let marked = format!("\u{feff}{text}");
            let bytes: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            std::fs::write(&file, bytes).unwrap();
        };
        save("run {image} {command}\r\n");
        let runtime = Runtime::open_with(file.to_str().unwrap(), plain_text).unwrap();
        assert_eq!(runtime.lines, ["run {image} {command}"]);
        save("79 RESTART_BM gone\r\n");
        check_catalogue(&file).unwrap();
    }
}
