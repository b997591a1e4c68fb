//! `rowen bench failover`: kills the leader, or all replicas at once, with SIGKILL under load.
//!
//! Real replicas and agents run on loopback. One gang runs throughout, while clients submit continuously and retry with
//! the same request ID. The benchmark measures how long writes and placement are unavailable, and checks that no
//! acknowledged request is lost or applied twice.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rowen_api::v1::{Job, JobState};
use rowen_client::Client;
use rowen_experiment::{Check, Figure, Report, percentile};
use rowen_local::journal::{self, What, is_alive};
use rowen_local::{Group, Timing, fabric};
use rowen_views::job_state;

use super::common::Common;
use super::submitters::{
    GIVE_UP, Load, client, get, ms, nothing_lost, stamp, steady, submit, wait,
};

/// Aims for the time without writes, in milliseconds: median and maximum.
const WRITE_BARS_MS: (f64, f64) = (1500.0, 3000.0);
/// How long the load runs before each kill.
const LOAD: Duration = Duration::from_millis(300);
const NODES: u32 = 4;

/// Arguments of `rowen bench failover`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of times to kill the leader.
    #[arg(long, default_value_t = 50, value_name = "N")]
    kills: u32,
    /// Number of times to kill all replicas at once.
    #[arg(long, default_value_t = 0, value_name = "N")]
    all_kills: u32,
    /// Number of replicas.
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    replicas: u8,
    #[command(flatten)]
    pub(super) common: Common,
}

pub(super) async fn measure(args: &Args, folder: &Path) -> Result<Report> {
    let data = folder.join("cluster");
    let timing = Timing { node_lease_ms: 15_000, ..Timing::default() };
    let mut group = Group::start(&data, args.replicas.into(), timing).await?;
    group.start_agents(fabric::of_size(NODES, 8)?).await?;
    let mut bench = Bench {
        probe: client(&group.addrs()),
        probes: 0,
        acknowledged: BTreeMap::new(),
        journal: folder.join("journal"),
        group,
    };
    let gang = bench.start_gang().await?;
    let load = Load::start(&bench.group.addrs());
    let (mut leader, mut all) = (Times::default(), Times::default());
    for round in 0..args.kills {
        let times = bench.kill_leader().await.with_context(|| format!("kill {}", round + 1))?;
        leader.add(times);
    }
    for round in 0..args.all_kills {
        let times = bench
            .kill_all()
            .await
            .with_context(|| format!("round {} of killing all replicas", round + 1))?;
        all.add(times);
    }
    bench.acknowledged.extend(load.stop().await?);
    let (mut checks, found) = nothing_lost(&mut bench.probe, &bench.acknowledged).await?;
    checks.push(bench.gang_runs(gang).await?);
    checks.push(bench.no_gpu_shared()?);
    let mut figures = leader.figures("failover", &format!("leader killed {} times", args.kills));
    figures.extend(all.figures("restart", &format!("all killed {} times", args.all_kills)));
    figures.extend(found);
    let mut report = Report::new("bench failover", 0, figures, checks);
    report.state_hash = bench.state_hash().await;
    Ok(report)
}

/// Milliseconds from each kill until something works again.
#[derive(Default)]
struct Times {
    write: Vec<f64>,
    placement: Vec<f64>,
    agents: Vec<f64>,
}

impl Times {
    fn add(&mut self, [write, placement, agents]: [f64; 3]) {
        self.write.push(write);
        self.placement.push(placement);
        self.agents.push(agents);
    }

    fn figures(&self, what: &str, case: &str) -> Vec<Figure> {
        if self.write.is_empty() {
            return Vec::new();
        }
        let names = match what {
            "failover" => [
                ("failover_write_p50", "failover_write_max"),
                ("next_placement_p50", "next_placement_max"),
                ("failover_agents_p50", "failover_agents_max"),
            ],
            _ => [
                ("restart_write_p50", "restart_write_max"),
                ("restart_placement_p50", "restart_placement_max"),
                ("restart_agents_p50", "restart_agents_max"),
            ],
        };
        let mut figures = Vec::new();
        let all = [&self.write, &self.placement, &self.agents];
        for ((p50, max), samples) in names.into_iter().zip(all) {
            figures.push(Figure::new(p50, case, percentile(samples, 50), "ms"));
            figures.push(Figure::new(max, case, percentile(samples, 100), "ms"));
        }
        if what == "failover" {
            let largest = figures.remove(1).at_most(WRITE_BARS_MS.1);
            let median = figures.remove(0).at_most(WRITE_BARS_MS.0);
            figures.splice(0..0, [median, largest]);
        }
        figures
    }
}

struct Bench {
    group: Group,
    /// A client that is connected before the kill, as a user's would be.
    probe: Client,
    probes: u32,
    /// Job id by the name it was submitted under.
    acknowledged: BTreeMap<String, u64>,
    journal: PathBuf,
}

impl Bench {
    async fn kill_leader(&mut self) -> Result<[f64; 3]> {
        tokio::time::sleep(LOAD).await;
        let leader = self.group.leader().await?;
        let killed = Instant::now();
        self.group.kill(leader);
        let times = self.comes_back(killed).await?;
        self.group.revive(leader)?;
        self.group.wait_formed().await?;
        Ok(times)
    }

    async fn kill_all(&mut self) -> Result<[f64; 3]> {
        tokio::time::sleep(LOAD).await;
        self.group.kill_all();
        let killed = Instant::now();
        for at in 0..self.group.addrs().len() {
            self.group.revive(at)?;
        }
        let times = self.comes_back(killed).await?;
        self.group.wait_formed().await?;
        Ok(times)
    }

    /// How long it takes until a write is acknowledged, until a job is placed, and until every node has renewed its lease.
    async fn comes_back(&mut self, killed: Instant) -> Result<[f64; 3]> {
        self.probes += 1;
        let name = format!("probe-{}", self.probes);
        let id = submit(&mut self.probe, stamp(&name, 900)).await?;
        let write_ms = ms(killed);
        self.acknowledged.insert(name, id);
        let placed = |job: &Job| {
            !matches!(job.state(), JobState::Queued | JobState::Holding | JobState::Unspecified)
        };
        wait(&mut self.probe, id, placed).await?;
        let placement_ms = ms(killed);
        self.group.wait_nodes_up(GIVE_UP).await?;
        Ok([write_ms, placement_ms, ms(killed)])
    }

    /// A gang over all nodes that must run through it all.
    async fn start_gang(&mut self) -> Result<u64> {
        let spec = steady(&self.journal, NODES)?;
        let id = submit(&mut self.probe, spec).await?;
        wait(&mut self.probe, id, |job| job.state() == JobState::Running).await?;
        let started = || Ok::<_, anyhow::Error>(self.pids()?.len() == NODES as usize);
        let deadline = Instant::now() + GIVE_UP;
        while !started()? {
            anyhow::ensure!(Instant::now() < deadline, "the gang's workers did not start");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(id)
    }

    /// Whether the gang still has all the processes with which it began.
    async fn gang_runs(&mut self, id: u64) -> Result<Check> {
        let job = get(&mut self.probe, id).await?;
        let pids = self.pids()?;
        let alive = pids.iter().filter(|pid| is_alive(**pid)).count();
        let whole = NODES as usize;
        Ok(Check {
            name: "the gang ran through it all with the same processes".into(),
            ok: job.state() == JobState::Running
                && job.attempt == 1
                && pids.len() == whole
                && alive == whole,
            detail: format!(
                "{} {}, attempt {}, {} processes started, {alive} running",
                job_state(job.state()),
                job.reason,
                job.attempt,
                pids.len()
            ),
        })
    }

    fn no_gpu_shared(&self) -> Result<Check> {
        let conflicts = journal::conflicts(&journal::read(&self.journal)?);
        let (ok, detail) = (conflicts.is_empty(), conflicts.join("; "));
        Ok(Check { name: "no GPU had two owners".into(), ok, detail })
    }

    /// The processes of the gang, those of all its attempts.
    fn pids(&self) -> Result<BTreeSet<u32>> {
        let lines = journal::read(&self.journal)?;
        Ok(lines.iter().filter(|line| line.what == What::Start).map(|line| line.who.pid).collect())
    }

    async fn state_hash(&mut self) -> Option<String> {
        let leader = self.group.leader().await.ok()?;
        Some(self.group.rpc(leader).brief_status().await.ok()?.state_hash)
    }
}
