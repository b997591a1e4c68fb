//! `agent --guest`: reads the Slurm job that the agent runs in, and confines the agent to it.

use std::{
    fs::{File, TryLockError},
    os::linux::net::SocketAddrExt as _,
    os::unix::net::{SocketAddr, UnixDatagram},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use rowen_agent::{Config, clock, guest::Guest};
use rowen_feeder::{Slurm, private_dir};
use rowen_terminal::variable;
use sha2::{Digest as _, Sha256};

use crate::verbs::join::{TokenSource, prepare_guest};

/// The length of a visit whose job has no time limit.
const UNLIMITED_S: u64 = 365 * 86_400;

/// The options of a guest agent.
#[derive(Clone, Debug, Args)]
pub(crate) struct VisitArgs {
    /// Run as a guest in a Slurm job: use only the job's resources, accept only fillers, and leave at SIGTERM.
    ///
    /// `rowen guest` submits such jobs. The node is named `guest-NODE` by default, and uses a subdirectory of --dir.
    #[arg(long, conflicts_with = "kubelet_dir")]
    pub(crate) guest: bool,
    /// With --guest: the time from SIGTERM until all tasks must have exited.
    #[arg(long, value_name = "DURATION", default_value = "10s", requires = "guest", value_parser = rowen_spec::duration)]
    grace: Duration,
    /// With --guest: leave after this time without a task.
    #[arg(long, value_name = "DURATION", default_value = "1m", requires = "guest", value_parser = rowen_spec::duration)]
    idle: Duration,
}

/// Runs one visit. `node` is the value of `--node`.
pub(crate) async fn run(
    args: VisitArgs,
    node: Option<String>,
    mut config: Config,
    token: &TokenSource,
) -> Result<()> {
    let job =
        variable("SLURM_JOB_ID").context("--guest: this is not a Slurm job; use `rowen guest`")?;
    ensure!(
        variable("SLURM_STEP_ID").is_some(),
        "--guest: Slurm sends its preemption notice only to steps; start the agent with `exec srun`"
    );
    let gpus = variable("CUDA_VISIBLE_DEVICES").filter(|list| list != "NoDevFiles");
    let host = variable("SLURMD_NODENAME").unwrap_or(config.node.clone());
    let _slot = take_slot(&mut config, &node.unwrap_or(format!("guest-{host}")))?;
    // Slurm limits the job, and monitors the node's network.
    (config.cgroup, config.cpusets, config.private_shm) = (false, false, Some(false));
    config.task_user.clear(); // The node's ROWEN_TASK_USER is meant for a resident agent.
    (config.links, config.systemd_scope) = (None, None);
    let (cpus, gpu_count) = (
        number("SLURM_CPUS_ON_NODE").unwrap_or(1),
        gpus.iter().flat_map(|list| list.split(',')).count(),
    );
    let memory = [
        ("SLURM_MEM_PER_NODE", 1),
        ("SLURM_MEM_PER_CPU", cpus),
        ("SLURM_MEM_PER_GPU", gpu_count as u64),
    ];
    let mut guest = Guest {
        end_ms: clock::boottime_ms(),
        grace_ms: args.grace.as_millis() as u64,
        idle_ms: args.idle.as_millis() as u64,
        cpus: cpus.try_into()?,
        memory_mib: memory.into_iter().find_map(|(name, count)| number(name)?.checked_mul(count)),
        notice: Default::default(),
        job,
    };
    let visit = guest.clone().run(async {
        guest.end_ms += time_left_s(&guest.job).await?.min(UNLIMITED_S) * 1_000;
        if config.simulate.is_none() {
            let gpus = gpus.context("--guest: Slurm has not set CUDA_VISIBLE_DEVICES; request GPUs, and check `File` in gres.conf")?;
            rowen_agent::discover::confine(&config.shim, &gpus).await?;
        }
        config.guest = Some(guest);
        Box::pin(prepare_guest(&mut config, token)).await?;
        Ok(rowen_agent::run(config, Box::pin(std::future::pending())))
    });
    Box::pin(visit).await
}

async fn time_left_s(job: &str) -> Result<u64> {
    if let Some(end_s) = number("SLURM_JOB_END_TIME") {
        return Ok(end_s.saturating_sub(clock::unix_ms().div_ceil(1_000)));
    }
    let left = Slurm::find(&[])?
        .run("squeue", &["--all", "--noheader", "--format=%L", "--jobs", job])
        .await?;
    let seconds =
        left.lines().rev().find_map(|line| rowen_spec::sbatch::values::seconds(line.trim()).ok());
    Ok(seconds
        .with_context(|| format!("squeue reports {left:?} as the remaining time of job {job}"))?
        .unwrap_or(UNLIMITED_S))
}

/// Selects the first name and subdirectory that no other guest on this node is using, and locks them. The socket keeps
/// names unique if Slurm gives each job a private directory.
fn take_slot(config: &mut Config, name: &str) -> Result<(File, Option<UnixDatagram>)> {
    private_dir(&config.dir)?;
    for number in 1..=64 {
        let name = if number == 1 { name.to_owned() } else { format!("{name}.{number}") };
        let lock = File::create(config.dir.join(format!("{name}.lock")))?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => continue,
            result => result.with_context(|| {
                format!("cannot lock a file in {}; use a local disk", config.dir.display())
            })?,
        }
        let dir = config.dir.join(&name);
        let hash = Sha256::digest(std::path::absolute(&dir)?.as_os_str().as_encoded_bytes());
        let key = [&b"rowen-guest-"[..], &hash].concat();
        let socket = match UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(key)?) {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => continue,
            result => result.ok(),
        };
        (config.dir, config.node) = (dir, name);
        return Ok((lock, socket));
    }
    bail!("64 guests are already using {}", config.dir.display())
}

/// Slurm writes 0 for an unlimited amount.
fn number(name: &str) -> Option<u64> {
    variable(name)?.parse().ok().filter(|number| *number > 0)
}
