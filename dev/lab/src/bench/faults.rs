//! `rowen bench faults`: injects twenty faults, one at a time, into three replicas and eight agents under load.
//!
//! The benchmark runs and kills real processes. For each fault, it measures the time until the next job is
//! acknowledged. At the end, it checks that no acknowledged job was lost or duplicated, no GPU had two owners, and no
//! process filled the disk with its log.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use rowen_api::v1::{JobSpec, JobState};
use rowen_client::Client;
use rowen_experiment::{Check, Figure, Report};
use rowen_local::journal;
use rowen_local::{Group, Timing, fabric};
use rowen_terminal::note;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::common::Common;
use super::submitters::{
    GIVE_UP, Load, client, get, ms, nothing_lost, stamp, steady, submit, wait,
};

const REPLICAS: usize = 3;
const NODES: u32 = 8;
/// Workers of a gang that starts again whenever it loses a node.
const GANG: u32 = 4;
/// How long what freezes stays so: longer than a leader may be silent, and than a node lease.
const FROZEN: Duration = Duration::from_secs(6);
/// How long the load runs before each fault.
const LOAD: Duration = Duration::from_secs(1);
/// The longest time without writes, where a majority of the replicas is left.
const WRITE_BAR_MS: f64 = 5_000.0;
/// No log may grow faster than this.
const LOG_BAR_BYTES_PER_MIN: f64 = 1e6;

/// Arguments of `rowen bench faults`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) common: Common,
}

/// What is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    LeaderKilled,
    FollowerKilled,
    AllKilled,
    LeaderStopped,
    LeadershipHandedOver,
    LeaderFrozen,
    FollowerFrozen,
    MajorityFrozen,
    FollowerTorn,
    FollowerWithoutDisk,
    LeaderWithoutDisk,
    TimingChanged,
    AgentKilled,
    AgentFrozen,
    NodeWithoutPower,
    HalfOfTheNodesWithoutPower,
    NodeRestarts,
    GpuFails,
    NodeDrained,
    ThousandConnections,
}

impl Fault {
    const ALL: [(Fault, &str); 20] = [
        (Fault::LeaderKilled, "the leader is killed"),
        (Fault::FollowerKilled, "a follower is killed"),
        (Fault::AllKilled, "all replicas are killed"),
        (Fault::LeaderStopped, "the leader is stopped as a service"),
        (Fault::LeadershipHandedOver, "the leader hands over"),
        (Fault::LeaderFrozen, "the leader freezes for 6 s"),
        (Fault::FollowerFrozen, "a follower freezes for 6 s"),
        (Fault::MajorityFrozen, "two of three freeze for 6 s"),
        (Fault::FollowerTorn, "a follower loses power while it writes"),
        (Fault::FollowerWithoutDisk, "a follower loses its disk"),
        (Fault::LeaderWithoutDisk, "the leader loses its disk"),
        (Fault::TimingChanged, "the node lease changes"),
        (Fault::AgentKilled, "an agent is killed"),
        (Fault::AgentFrozen, "an agent freezes for 6 s"),
        (Fault::NodeWithoutPower, "a node loses power"),
        (Fault::HalfOfTheNodesWithoutPower, "half of the nodes lose power"),
        (Fault::NodeRestarts, "a node loses power and is back at once"),
        (Fault::GpuFails, "a GPU fails"),
        (Fault::NodeDrained, "a node is drained"),
        (Fault::ThousandConnections, "a thousand connections that say nothing"),
    ];

    /// Whether writes have to wait until the fault is over.
    fn stops_all(self) -> bool {
        matches!(self, Fault::AllKilled | Fault::MajorityFrozen)
    }
}

pub(super) async fn measure(_: &Args, folder: &Path) -> Result<Report> {
    let mut group = Group::start(&folder.join("cluster"), REPLICAS, Timing::default()).await?;
    group.start_agents(fabric::of_size(NODES, 8)?).await?;
    let addrs = group.addrs();
    let mut bench = Bench {
        client: client(&addrs),
        acknowledged: BTreeMap::new(),
        journal: folder.join("journal"),
        group,
    };
    let gang = bench.start_gang().await?;
    let (load, begun) = (Load::start(&addrs), Instant::now());
    let mut figures = Vec::new();
    for (fault, name) in Fault::ALL {
        sleep(LOAD).await;
        let write_ms = bench.suffer(fault).await.context(name)?;
        note(&format!("{name}: the next write succeeded after {write_ms:.0} ms"));
        let figure = Figure::new("next_write", name, write_ms, "ms");
        figures.push(if fault.stops_all() { figure } else { figure.at_most(WRITE_BAR_MS) });
    }
    bench.acknowledged.extend(load.stop().await?);
    let minutes = begun.elapsed().as_secs_f64() / 60.0;
    let (mut checks, found) = nothing_lost(&mut bench.client, &bench.acknowledged).await?;
    figures.extend(found);
    let mut logs = bench.group.logs()?;
    logs.sort_by_key(|(_, bytes)| *bytes);
    let (name, bytes) = logs.pop().context("no process has a log file")?;
    let log = Figure::new("largest_log", name, bytes as f64 / minutes, "B/min");
    figures.push(log.at_most(LOG_BAR_BYTES_PER_MIN));
    checks.push(bench.gang_runs(gang).await?);
    let conflicts = journal::conflicts(&journal::read(&bench.journal)?);
    let (ok, detail) = (conflicts.is_empty(), conflicts.join("; "));
    checks.push(Check { name: "no GPU had two owners".into(), ok, detail });
    let leader = bench.group.leader().await?;
    let status = bench.group.rpc(leader).status().await?;
    let (ok, detail) = (status.violations.is_empty(), status.violations.join("; "));
    checks.push(Check { name: "no invariant of the state is violated".into(), ok, detail });
    Ok(Report::new("bench faults", 0, figures, checks))
}

struct Bench {
    group: Group,
    client: Client,
    /// Job id by the name it was submitted under.
    acknowledged: BTreeMap<String, u64>,
    journal: PathBuf,
}

impl Bench {
    /// A gang whose workers write down which GPUs they have, and sum numbers over TCP.
    async fn start_gang(&mut self) -> Result<u64> {
        // A worker fails when it loses another one.
        let spec = JobSpec { restarts: 1_000, ..steady(&self.journal, GANG)? };
        let id = submit(&mut self.client, spec).await?;
        wait(&mut self.client, id, |job| job.state() == JobState::Running).await?;
        Ok(id)
    }

    /// The gang runs again after all that has happened.
    async fn gang_runs(&mut self, id: u64) -> Result<Check> {
        let runs = wait(&mut self.client, id, |job| job.state() == JobState::Running).await;
        let job = get(&mut self.client, id).await?;
        let detail = format!("attempt {}: {}", job.attempt, job.reason);
        Ok(Check { name: "the gang runs at the end".into(), ok: runs.is_ok(), detail })
    }

    /// Breaks something, measures how long it takes until a job is acknowledged, and waits until all is as before.
    async fn suffer(&mut self, fault: Fault) -> Result<f64> {
        let leader = self.group.leader().await?;
        let follower = (leader + 1) % REPLICAS;
        let nodes = self.group.nodes();
        let (node, half) = (&nodes[0], &nodes[..nodes.len() / 2]);
        let faults_file = self.group.node_folder(node).join("gpu-faults");
        let mut connections = Vec::new();
        let begun = Instant::now();
        match fault {
            Fault::LeaderKilled => self.group.kill(leader),
            Fault::FollowerKilled => self.group.kill(follower),
            Fault::AllKilled => {
                self.group.kill_all();
                (0..REPLICAS).try_for_each(|at| self.group.revive(at))?;
            }
            Fault::LeaderStopped => self.group.stop(leader),
            Fault::LeadershipHandedOver => self.group.run(&["cluster", "transfer-leader"])?,
            Fault::LeaderFrozen => self.group.signal(leader, Signal::SIGSTOP),
            Fault::FollowerFrozen => self.group.signal(follower, Signal::SIGSTOP),
            Fault::MajorityFrozen => {
                self.group.signal(leader, Signal::SIGSTOP);
                self.group.signal(follower, Signal::SIGSTOP);
                sleep(FROZEN).await;
                self.group.signal(follower, Signal::SIGCONT);
                self.group.signal(leader, Signal::SIGCONT);
            }
            Fault::FollowerTorn => self.group.tear_log(follower)?,
            Fault::FollowerWithoutDisk => self.group.replace(follower).await?,
            Fault::LeaderWithoutDisk => self.group.replace(leader).await?,
            Fault::TimingChanged => {
                self.group.run(&["cluster", "set-timing", "--node-lease", "5s"])?;
            }
            Fault::AgentKilled => self.group.kill_agent(node),
            Fault::AgentFrozen => self.group.signal_agent(node, Signal::SIGSTOP),
            Fault::NodeWithoutPower => self.group.power_off(node)?,
            Fault::HalfOfTheNodesWithoutPower => {
                half.iter().try_for_each(|node| self.group.power_off(node))?;
            }
            Fault::NodeRestarts => {
                self.group.power_off(node)?;
                self.group.revive_agent(node)?;
            }
            Fault::GpuFails => fs::write(&faults_file, "0 XID 79\n")?,
            Fault::NodeDrained => self.group.run(&["node", "drain", node])?,
            Fault::ThousandConnections => {
                let addr = &self.group.addrs()[leader];
                for _ in 0..1_000 {
                    connections.extend(TcpStream::connect(addr).await); // it may refuse some
                }
            }
        }
        let name = format!("probe-{}", self.acknowledged.len() + 1);
        let id = submit(&mut self.client, stamp(&name, 900)).await?;
        let write_ms = ms(begun);
        self.acknowledged.insert(name, id);
        match fault {
            Fault::LeaderKilled | Fault::LeaderStopped => self.group.revive(leader)?,
            Fault::FollowerKilled | Fault::FollowerTorn => self.group.revive(follower)?,
            Fault::LeaderFrozen | Fault::FollowerFrozen => {
                sleep(FROZEN).await;
                self.group.signal(leader, Signal::SIGCONT);
                self.group.signal(follower, Signal::SIGCONT);
            }
            Fault::AgentKilled => self.group.revive_agent(node)?,
            Fault::AgentFrozen => {
                sleep(FROZEN).await;
                self.group.signal_agent(node, Signal::SIGCONT);
            }
            Fault::NodeWithoutPower => {
                sleep(FROZEN).await;
                self.group.revive_agent(node)?;
            }
            Fault::HalfOfTheNodesWithoutPower => {
                sleep(FROZEN).await;
                half.iter().try_for_each(|node| self.group.revive_agent(node))?;
            }
            Fault::GpuFails => {
                sleep(LOAD).await;
                fs::remove_file(&faults_file)?;
            }
            Fault::NodeDrained => self.group.run(&["node", "undrain", node])?,
            _ => {}
        }
        drop(connections);
        self.group.wait_formed().await?;
        self.group.wait_nodes_up(GIVE_UP).await?;
        Ok(write_ms)
    }
}
