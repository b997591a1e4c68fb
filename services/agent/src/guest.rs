//! Connects a guest's [`Visit`] to the operating system: Slurm's signals, the connections of instances, and the processes
//! that remain at the end.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use procfs::net::{TcpState, tcp, tcp6};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{sleep, timeout},
};

use crate::{
    clock,
    core::{Core, Visit},
    process,
};

/// A guest that cannot join must not hold its node.
const JOIN_LIMIT: Duration = Duration::from_secs(120);

/// The Slurm job in which a guest agent runs.
#[derive(Debug, Clone)]
pub struct Guest {
    /// The job's ID.
    pub job: String,
    /// The job's end, on CLOCK_BOOTTIME.
    pub end_ms: u64,
    /// The time from Slurm's signal until every process must have exited.
    pub grace_ms: u64,
    /// The guest leaves after this time without a task.
    pub idle_ms: u64,
    /// The job's cores on this node.
    pub cpus: u32,
    /// The job's memory on this node, if Slurm limits it.
    pub memory_mib: Option<u64>,
    /// The first signal.
    pub notice: Notice,
}

/// The time of the first signal, and whether it was SIGTERM.
#[derive(Debug, Clone, Default)]
pub struct Notice(Arc<OnceLock<(u64, bool)>>);

impl Guest {
    /// Runs `join`, and then the agent that it returns. No process of a task is left when this returns.
    pub async fn run(
        self,
        join: impl Future<
            Output = anyhow::Result<futures::future::BoxFuture<'static, anyhow::Result<()>>>,
        >,
    ) -> anyhow::Result<()> {
        let (mut preempt, mut release) =
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let mut signaled = tokio::spawn(async move {
            let is_preemption =
                tokio::select! { _ = preempt.recv() => true, _ = release.recv() => false };
            self.notice.0.get_or_init(|| (clock::boottime_ms(), is_preemption));
            tracing::info!(is_preemption, "received a signal; leaving within {} ms", self.grace_ms);
        });
        let visit = async {
            let agent = tokio::select! {
                joined = timeout(JOIN_LIMIT, join) => joined.ok().context("cannot join the cluster within two minutes; the warnings in the log name the cause")??,
                _ = &mut signaled => return Ok(()),
            };
            // The agent ends the visit by itself, unless a disk or the GPU driver blocks it.
            let overdue = async {
                let _ = signaled.await;
                sleep(Duration::from_millis(Visit::patience_ms(self.grace_ms))).await;
            };
            tokio::select! {
                result = agent => result,
                () = overdue => Ok(()),
            }
        };
        let result = visit.await;
        // A process that survives SIGKILL keeps the Slurm job alive, so that Slurm does not reassign its GPUs at once.
        nix::sys::prctl::set_child_subreaper(true)?;
        while let left = process::descendants(std::process::id().cast_signed())
            && !left.is_empty()
        {
            left.into_iter().for_each(process::kill_now);
            sleep(Duration::from_millis(5)).await;
        }
        result
    }
}

/// The part of a guest's state that outlasts a restart of the main loop.
pub(crate) struct Stay {
    pub(crate) visit: Visit,
    /// Replaces the machine's boot ID, because nothing of an earlier visit can still be running.
    pub(crate) boot_id: String,
    pub(crate) has_departed: bool,
    notice: Notice,
}

impl Stay {
    pub(crate) fn new(guest: &Guest) -> std::io::Result<Stay> {
        Ok(Stay {
            visit: Visit::new(
                guest.job.clone(),
                guest.end_ms,
                guest.grace_ms,
                guest.idle_ms,
                clock::boottime_ms(),
            ),
            boot_id: crate::agent_dir::new_id()?,
            has_departed: false,
            notice: guest.notice.clone(),
        })
    }

    /// Returns whether the leader must be told of a new stage.
    pub(crate) fn advance(&mut self, core: &mut Core) -> bool {
        if let Some(&(at_ms, is_preemption)) = self.notice.0.get() {
            self.visit.signal(at_ms, is_preemption);
        }
        let ports = std::cell::LazyCell::new(connected_ports);
        self.visit.advance(core, clock::boottime_ms(), |port| {
            ports.as_ref().is_none_or(|ports| ports.contains(&port))
        })
    }

    pub(crate) fn is_over(&self) -> bool {
        self.has_departed || self.visit.is_over(clock::boottime_ms())
    }

    /// A useless visit fails, so that `rowen guest` does not repeat it forever.
    pub(crate) fn result(&self) -> anyhow::Result<()> {
        ensure!(
            self.visit.was_used || self.notice.0.get().is_some(),
            "this guest received no instance; see `rowen filler show`, and check the --cpus-per-task and --mem of its Slurm job"
        );
        Ok(())
    }
}

/// The local ports of all established TCP connections, or `None` if they are unknown.
fn connected_ports() -> Option<BTreeSet<u16>> {
    let sockets = tcp().ok()?.into_iter().chain(tcp6().unwrap_or_default());
    Some(
        sockets
            .filter(|one| one.state == TcpState::Established)
            .map(|one| one.local_address.port())
            .collect(),
    )
}
