//! Runs one cluster, waits for its agents, and measures what each phase costs the leader.
//!
//! A phase lasts from [`Rig::begin`] to [`Rig::end`], and every wait in between shares its time limit.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rowen_api::v1;
use rowen_local::{Group, Rpc, Timing, fabric};
use rowen_terminal::note;
use tokio::time::{Instant, sleep, timeout_at};

use super::processes::{Processes, Setup};
use super::results::{Phase, Probe, Usage};
use super::tally::Counts;
use crate::bench::proc;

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
    pub(super) sites: u32,
    /// Whether the replicas are known to accept standby connections.
    pub(super) has_standbys: bool,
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
    agents: Option<Processes>,
    group: Group,
    leader: usize,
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
            settings: settings.clone(),
            step: ("setup", Instant::now() + limit),
        })
    }

    /// Connects all agents, waits until they have witnesses, and measures the idle cluster.
    pub(super) async fn connect(&mut self) -> Result<()> {
        let fabric = fabric::large_in_sites(self.nodes, self.settings.sites)?;
        self.rpc.set_fabric(fabric).await.context("cannot set the fabric")?;
        let start = self.begin(Phase::Connect).await?;
        let (servers, authority) = (self.group.addrs(), self.group.authority().map(Path::to_owned));
        let setup = Setup { servers, nodes: self.nodes, sites: self.settings.sites, authority };
        self.agents = Some(Processes::start(&std::env::current_exe()?, &setup)?);
        let nodes = self.nodes.into();
        self.wait("agents are connected", nodes, &|now| now.agents_in_term).await?;
        self.wait("agents have witnesses", nodes, &|now| now.witnessed).await?;
        self.await_standbys().await?;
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
        let mut followers = self.group.pids().into_iter().filter(|(at, _)| *at != leader);
        let follower_peak_mib = followers
            .try_fold(0.0, |most, (_, pid)| proc::peak_mib(pid).map(|mib| mib.max(most)))?;
        self.phases.push(Usage {
            phase: start.phase,
            wall_s: (goal.at - first.at).as_secs_f64(),
            cpu_s: goal.cpu_s[leader] - first.cpu_s[leader],
            agents_cpu_s: goal.own_cpu_s - first.own_cpu_s,
            total_wall_s: (last.at - first.at).as_secs_f64(),
            total_cpu_s,
            heartbeats: count(|counts| counts.renewals),
            peak_mib: proc::peak_mib(pid)?,
            follower_peak_mib,
            handshakes: count(|counts| counts.handshakes),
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
        let own = self.agents.iter().flat_map(Processes::pids).chain([std::process::id()]);
        let own_cpu_s = own.map(proc::cpu_s).sum::<Result<f64>>()?;
        Ok(Reading { at: Instant::now(), counts: self.counts(), cpu_s, own_cpu_s })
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
        while let done = count(&self.counts())
            && done < goal
        {
            self.pause().await.with_context(|| format!("only {done} of {goal} {what}"))?;
        }
        Ok(())
    }

    /// Waits until the agents have received only heartbeat acknowledgements for `quiet`.
    pub(super) async fn wait_quiet(&mut self, quiet: Duration) -> Result<()> {
        let (mut bytes, mut since) = (self.counts().bytes, Instant::now());
        while since.elapsed() < quiet {
            self.pause().await.context("the leader keeps sending messages")?;
            if std::mem::replace(&mut bytes, self.counts().bytes) != bytes {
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

    /// Lets this many heartbeat timeouts pass.
    pub(super) async fn outlast_timeouts(&mut self, count: u64) -> Result<()> {
        let until =
            Instant::now() + Duration::from_millis(count * self.settings.timing.node_lease_ms);
        while Instant::now() < until {
            self.pause().await?;
        }
        Ok(())
    }

    pub(super) fn agents(&self) -> &Processes {
        self.agents.as_ref().expect("the first phase starts the agents")
    }

    fn counts(&self) -> Counts {
        self.agents.as_ref().map(Processes::counts).unwrap_or_default()
    }

    /// Waits until every replica has a socket for each agent.
    pub(super) async fn await_standbys(&mut self) -> Result<()> {
        let (servers, nodes) = (self.group.addrs(), self.nodes as usize);
        while self.settings.has_standbys && proc::fewest_agent_connections(&servers)? < nodes {
            self.pause().await.context("a replica lacks standby connections")?;
            sleep(4 * QUIET).await;
        }
        sleep(QUIET).await; // The last handshakes may still be running.
        Ok(())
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
        self.await_standbys().await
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
        if let Some(fault) = self.agents.as_ref().and_then(Processes::fault) {
            bail!("{fault}");
        }
        ensure!(Instant::now() < self.step.1, "{}", self.late());
        Ok(())
    }

    fn late(&self) -> String {
        format!(
            "the {} phase exceeded --limit-seconds {}; agents have been disconnected {} times",
            self.step.0,
            self.settings.limit.as_secs(),
            self.counts().disconnections
        )
    }
}
