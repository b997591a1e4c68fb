//! Runs one cluster, waits for its agents, and measures what each phase costs the leader.
//!
//! A phase lasts from [`Rig::begin`] to [`Rig::end`], and every wait in between shares its time limit.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::FutureExt as _;
use rowen_api::v1;
use rowen_local::{Group, Rpc, Timing, fabric};
use rowen_terminal::note;
use tokio::time::{Instant, sleep, timeout_at};

use super::results::{Phase, Probe, Usage};
use super::tally::{Counts, Tally};
use crate::bench::{agents::Agents, proc};

const REPLICAS: usize = 3;
const POLL: Duration = Duration::from_millis(2);
/// A phase is over when the agents have received only heartbeat acknowledgements for this long.
const QUIET: Duration = Duration::from_millis(500);
/// The leader visits at least this many nodes per second to assign and confirm witnesses.
const VISITS_PER_S: u32 = 1_250;

/// The settings that all sizes share.
#[derive(Clone)]
pub(super) struct Settings {
    pub(super) exe: PathBuf,
    pub(super) timing: Timing,
    pub(super) has_tls: bool,
    /// The length of an idle phase.
    pub(super) idle: Duration,
    /// The time limit of a phase.
    pub(super) limit: Duration,
}

/// A running cluster and its measurements.
pub(super) struct Rig {
    pub(super) nodes: u32,
    pub(super) phases: Vec<Usage>,
    pub(super) probes: Vec<Probe>,
    /// A client of the leader.
    pub(super) rpc: Rpc,
    agents: Option<Agents>,
    group: Group,
    leader: usize,
    tally: Arc<Tally>,
    settings: Settings,
    /// The current step and its deadline.
    step: (&'static str, Instant),
}

/// The cumulative usage at one moment.
pub(super) struct Reading {
    at: Instant,
    pub(super) counts: Counts,
    /// For each replica, because any of them can be the leader when a phase ends.
    cpu_s: [f64; REPLICAS],
    own_cpu_s: f64,
}

/// The start of a phase.
pub(super) struct Start {
    phase: Phase,
    pub(super) reading: Reading,
    status: v1::ClusterStatus,
}

impl Rig {
    /// Starts the replicas, without a fabric or agents.
    pub(super) async fn start(settings: &Settings, nodes: u32, folder: &Path) -> Result<Rig> {
        let Settings { exe, timing, has_tls, limit, .. } = settings.clone();
        let mut group = Group::start_of(exe, folder, REPLICAS, timing, has_tls).await?;
        let leader = group.leader().await?;
        Ok(Rig {
            nodes,
            phases: Vec::new(),
            probes: Vec::new(),
            rpc: group.rpc(leader),
            agents: None,
            group,
            leader,
            tally: Arc::default(),
            settings: settings.clone(),
            step: ("setup", Instant::now() + limit),
        })
    }

    /// Connects all agents, waits until they have witnesses, and measures the idle cluster.
    pub(super) async fn connect(&mut self) -> Result<()> {
        let fabric = fabric::large(self.nodes)?;
        self.rpc.set_fabric(fabric.clone()).await.context("cannot set the fabric")?;
        let start = self.begin(Phase::Connect).await?;
        self.agents = Some(Agents::start(&self.group, &fabric.nodes, self.tally.clone())?);
        let nodes = self.nodes.into();
        self.wait("agents are connected", nodes, &|now| now.agents_in_term).await?;
        self.wait("agents have witnesses", nodes, &|now| now.witnessed).await?;
        // The first sets change as more nodes connect.
        self.wait_quiet(Duration::from_secs(1) * self.nodes / VISITS_PER_S).await?;
        self.end(start).await?;
        self.idle(Phase::Idle).await
    }

    /// Measures a phase in which nothing happens.
    pub(super) async fn idle(&mut self, phase: Phase) -> Result<()> {
        let start = self.begin(phase).await?;
        self.step.1 += self.settings.idle;
        sleep(self.settings.idle).await;
        self.end(start).await
    }

    /// Starts the time limit of a step, and finds the leader.
    pub(super) async fn prepare(&mut self, step: &'static str) -> Result<v1::ClusterStatus> {
        note(&format!("{} nodes: {step}", self.nodes));
        self.step = (step, Instant::now() + self.settings.limit);
        self.status().await
    }

    pub(super) async fn begin(&mut self, phase: Phase) -> Result<Start> {
        let status = self.prepare(phase.name()).await?;
        self.group.pids().into_iter().try_for_each(|(_, pid)| proc::reset_peak(pid))?;
        Ok(Start { phase, status, reading: self.read()? })
    }

    /// Records a phase that has just reached its goal, including the messages that follow from it.
    pub(super) async fn end(&mut self, start: Start) -> Result<()> {
        let goal = self.read()?;
        self.wait_quiet(QUIET).await?;
        let last = self.read()?;
        let status = self.status().await?;
        let (first, leader) = (&start.reading, self.leader);
        let count = |of: fn(&Counts) -> u64| of(&last.counts) - of(&first.counts);
        let total_cpu_s = last.cpu_s[leader] - first.cpu_s[leader];
        let pid = self.group.pid(leader).context("the leader is not running")?;
        self.phases.push(Usage {
            phase: start.phase,
            wall_s: (goal.at - first.at).as_secs_f64(),
            cpu_s: goal.cpu_s[leader] - first.cpu_s[leader],
            agents_cpu_s: goal.own_cpu_s - first.own_cpu_s,
            total_wall_s: (last.at - first.at).as_secs_f64(),
            total_cpu_s,
            heartbeats: count(|counts| counts.renewals),
            peak_mib: proc::peak_mib(pid)?,
            bytes: count(|counts| counts.bytes),
            entries: status.applied - start.status.applied,
            terms: status.term - start.status.term,
            reconnections: count(|counts| counts.disconnections),
            launched: count(|counts| counts.launched),
            stopped: count(|counts| counts.stopped),
        });
        Ok(())
    }

    pub(super) fn read(&self) -> Result<Reading> {
        let mut cpu_s = [0.0; REPLICAS];
        for (at, pid) in self.group.pids() {
            cpu_s[at] = proc::cpu_s(pid)?;
        }
        let own_cpu_s = proc::cpu_s(std::process::id())?;
        Ok(Reading { at: Instant::now(), counts: self.tally.counts(), cpu_s, own_cpu_s })
    }

    /// Records the cost of one request since `first`.
    pub(super) fn record(&mut self, name: &'static str, first: &Reading) -> Result<()> {
        let last = self.read()?;
        self.probes.push(Probe {
            name,
            wall_s: (last.at - first.at).as_secs_f64(),
            cpu_s: last.cpu_s[self.leader] - first.cpu_s[self.leader],
            heartbeats: last.counts.renewals - first.counts.renewals,
        });
        Ok(())
    }

    /// Waits until `count` reaches `goal`. `what` completes the sentence "3 of 8 ...".
    pub(super) async fn wait(
        &mut self,
        what: &str,
        goal: u64,
        count: &dyn Fn(&Counts) -> u64,
    ) -> Result<()> {
        while let done = count(&self.tally.counts())
            && done < goal
        {
            self.pause().await.with_context(|| format!("only {done} of {goal} {what}"))?;
        }
        Ok(())
    }

    /// Waits until the agents have received only heartbeat acknowledgements for `quiet`.
    pub(super) async fn wait_quiet(&mut self, quiet: Duration) -> Result<()> {
        let (mut bytes, mut since) = (self.tally.counts().bytes, Instant::now());
        while since.elapsed() < quiet {
            self.pause().await.context("the leader keeps sending messages")?;
            if std::mem::replace(&mut bytes, self.tally.counts().bytes) != bytes {
                since = Instant::now();
            }
        }
        Ok(())
    }

    /// Waits for the response to a request, within the time limit.
    pub(super) async fn call<T>(
        &self,
        what: &str,
        request: impl Future<Output = Result<T, tonic::Status>>,
    ) -> Result<T> {
        let response = timeout_at(self.step.1, request).await.ok();
        let response = response.with_context(|| format!("cannot {what}: {}", self.late()))?;
        response.with_context(|| format!("cannot {what} in the {} phase", self.step.0))
    }

    pub(super) fn agents(&mut self) -> &mut Agents {
        self.agents.as_mut().expect("the first phase starts the agents")
    }

    /// Kills the leader, and returns its position.
    pub(super) fn kill_leader(&mut self) -> usize {
        self.group.kill(self.leader);
        self.leader
    }

    /// Restarts a replica and waits until it has caught up, so that its work does not disturb the next phase.
    pub(super) async fn revive(&mut self, replica: usize) -> Result<()> {
        let applied = self.prepare("replica restart").await?.applied;
        self.group.revive(replica)?;
        let rpc = self.group.rpc(replica);
        while !self.call("read", rpc.brief_status()).await.is_ok_and(|own| own.applied >= applied) {
            self.pause().await.context("the restarted replica has not caught up")?;
            sleep(QUIET).await;
        }
        Ok(())
    }

    /// Checks the invariants of the final state.
    pub(super) async fn verify(&mut self) -> Result<()> {
        self.prepare("verify").await?;
        let violations = self.call("verify the state", self.rpc.status()).await?.violations;
        ensure!(violations.is_empty(), "invariants are violated: {}", violations.join("; "));
        self.pause().await
    }

    async fn status(&mut self) -> Result<v1::ClusterStatus> {
        loop {
            let status = self.call("read the status", self.rpc.brief_status()).await;
            let leads = |status: &v1::ClusterStatus| {
                status.replicas.iter().any(|one| one.id == status.replica && one.leader)
            };
            if let Some(status) = status.ok().filter(leads) {
                return Ok(status);
            }
            self.pause().await.context("no replica is the leader")?;
            self.leader = (self.leader + 1) % REPLICAS;
            self.rpc = self.group.rpc(self.leader);
        }
    }

    /// Sleeps briefly. Fails if a replica or an agent has failed, or if the time is up.
    async fn pause(&mut self) -> Result<()> {
        sleep(POLL).await;
        self.group.ensure_alive()?;
        if let Some(fault) = self.tally.fault() {
            bail!("{fault}");
        }
        let has_failed = |agents: &mut Agents| agents.failed().now_or_never().is_some();
        ensure!(!self.agents.as_mut().is_some_and(has_failed), "a simulated agent exited");
        ensure!(Instant::now() < self.step.1, "{}", self.late());
        Ok(())
    }

    fn late(&self) -> String {
        format!(
            "the {} phase exceeded --limit-seconds {}; agents have been disconnected {} times",
            self.step.0,
            self.settings.limit.as_secs(),
            self.tally.counts().disconnections
        )
    }
}
