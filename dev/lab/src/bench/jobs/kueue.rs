//! `rowen sim kueue`: runs the workload of Kueue's scalability tests on three replicas, from the same generator file.
//!
//! A Kueue cohort becomes a queue, its cluster queues become child queues, and a pod becomes a worker. Kueue's jobs
//! request CPU, so the greatest common divisor of all requests and quotas is mapped to one GPU. Jobs arrive and finish
//! at the times in the file, accelerated by `--speed`. Kueue's test has no real nodes either: it marks admitted jobs as
//! finished when their run time elapses.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rowen_api::v1::{self, Group as Segment, JobSpec, QueueSpec, Quota, Resources};
use rowen_experiment::{Figure, Report};
use rowen_local::Group;
use rowen_server::convert::fabric_to_proto;
use rowen_topology::drawing;
use serde::Deserialize;

use super::journal::{self, Journal};
use super::load::Submitter;
use super::{Bench, LIMIT, TIMING};
use crate::bench::agents::Agents;
use crate::bench::common::Common;

/// Aim: all jobs are placed within so many seconds.
const BAR_S: f64 = 20.0;
/// Seconds that 15,000 gangs with a topology took in Kueue's CI, on average of ten runs (`tas-rangespec.yaml`).
const KUEUE: (usize, f64) = (15_000, 401.5);
/// GPUs of a node: at least, and at most.
const NODE_GPUS: (u64, u64) = (16, 64);
/// Racks, and nodes of each, where the file has no topology.
const RACKS: (u64, u64) = (10, 64);
/// Jobs of one request.
const BATCH: usize = 16;
/// One job of so many is asked when it was admitted.
const SAMPLED: usize = 25;

/// Arguments of `rowen sim kueue`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Generator file from Kueue's performance tests, with cohorts, queues, workloads and topology.
    generator: PathBuf,
    /// Speed up job arrivals and run times by this factor.
    ///
    /// At 1, the file's intervals and quotas take over a minute, regardless of the scheduler's speed.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100))]
    speed: u64,
    #[command(flatten)]
    pub(crate) common: Common,
}

#[derive(Deserialize)]
struct Generator {
    cohorts: Vec<Cohort>,
    topology: Option<Topology>,
}

#[derive(Deserialize)]
struct Topology {
    levels: Vec<TopologyLevel>,
}

#[derive(Deserialize)]
struct TopologyLevel {
    count: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Cohort {
    class_name: String,
    count: u64,
    queues_sets: Vec<QueuesSet>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct QueuesSet {
    class_name: String,
    count: u64,
    nominal_quota: Cpus,
    borrowing_limit: Cpus,
    workloads_sets: Vec<WorkloadsSet>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct WorkloadsSet {
    count: u64,
    creation_interval_ms: u64,
    workloads: Vec<Workload>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Workload {
    class_name: String,
    runtime_ms: u64,
    priority: u32,
    request: Cpus,
    #[serde(default = "one")]
    pod_count: u32,
    #[serde(default)]
    tas_constraint: String,
    #[serde(default)]
    slice_size: u32,
}

fn one() -> u32 {
    1
}

/// `500m`, `20` or 20, as Kubernetes has it.
#[derive(Deserialize)]
#[serde(untagged)]
enum Cpus {
    Whole(u64),
    Text(String),
}

impl Cpus {
    fn milli(&self) -> Result<u64> {
        match self {
            Cpus::Whole(cpus) => Ok(cpus * 1_000),
            Cpus::Text(text) => {
                let (number, unit) = text.strip_suffix('m').map_or((&text[..], 1_000), |m| (m, 1));
                let number = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
                number.with_context(|| {
                    format!("{text:?} is not a CPU quantity; use a value such as 20 or 500m")
                })
            }
        }
    }
}

/// How much CPU becomes one GPU.
struct Exchange {
    cpu_milli_a_gpu: u64,
    node_gpus: u64,
}

impl Exchange {
    fn of(generator: &Generator) -> Result<Exchange> {
        let sets = || generator.cohorts.iter().flat_map(|cohort| &cohort.queues_sets);
        let workloads = sets().flat_map(|set| &set.workloads_sets).flat_map(|of| &of.workloads);
        let requests = workloads.map(|workload| workload.request.milli());
        let requests = requests.collect::<Result<Vec<u64>>>()?;
        let quotas = sets().flat_map(|set| [&set.nominal_quota, &set.borrowing_limit]);
        let quotas = quotas.map(Cpus::milli).collect::<Result<Vec<u64>>>()?;
        let cpu_milli_a_gpu = requests.iter().chain(&quotas).copied().fold(0, divisor).max(1);
        let largest = requests.iter().max().map_or(0, |largest| largest / cpu_milli_a_gpu);
        let (least, most) = NODE_GPUS;
        ensure!(
            largest <= most,
            "request: the largest request is {largest} times the greatest common divisor of all requests and quotas, and the limit is {most}; use rounder values"
        );
        Ok(Exchange { cpu_milli_a_gpu, node_gpus: largest.max(least) })
    }

    fn gpus(&self, cpus: &Cpus) -> Result<u64> {
        Ok(cpus.milli()? / self.cpu_milli_a_gpu)
    }
}

/// The greatest common divisor.
fn divisor(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { divisor(b, a % b) }
}

/// One queue and its jobs, in the order in which they come.
struct Feed {
    queue: QueueSpec,
    jobs: Vec<Due>,
}

struct Due {
    /// When it comes, after the first job of all.
    after: Duration,
    run_ms: u64,
    class: String,
    /// Without a name.
    spec: JobSpec,
}

pub(crate) async fn measure(args: &Args, folder: &Path) -> Result<Report> {
    let name = args.generator.display().to_string();
    let text = rowen_text::read(&name, 32 << 20).with_context(|| name.clone())?;
    let generator = parse(&text).with_context(|| name.clone())?;
    let exchange = Exchange::of(&generator)?;
    let (parents, feeds) = feeds(&generator, &exchange, args.speed)?;
    let count: usize = feeds.iter().map(|feed| feed.jobs.len()).sum();

    let mut group = Group::start(&folder.join("cluster"), 3, TIMING).await?;
    let fabric = fabric(&generator, exchange.node_gpus)?;
    let leader = group.leader().await?;
    let rpc = group.rpc(leader);
    rpc.set_fabric(fabric.clone()).await?;
    for queue in parents.into_iter().chain(feeds.iter().map(|feed| feed.queue.clone())) {
        rpc.set_queue(queue).await?;
    }
    let journal = Arc::new(Journal::new(0, 1));
    let agents = Agents::start(&group, &fabric.nodes, journal.clone())?;
    let nodes = fabric.nodes.len();
    let (figures, checks) = (Vec::new(), Vec::new());
    let mut bench = Bench { group, agents, count: nodes, journal, figures, checks };
    bench.wait_attached(0).await?;

    let bound_s = bound_s(&generator, &exchange, args.speed)?;
    let begun = Instant::now();
    let classes = submit(feeds, &bench, begun).await?;
    let submitted_s = begun.elapsed().as_secs_f64();
    bench.idle_again().await?;
    let wall_s = begun.elapsed().as_secs_f64();

    let case = format!("gangs={count} nodes={nodes} speed={}", args.speed);
    let wall = Figure::new("wall", &case, wall_s, "s");
    let wall = if bound_s < BAR_S { wall.at_most(BAR_S) } else { wall };
    let is_theirs = generator.topology.is_some() && count == KUEUE.0;
    let wall =
        if is_theirs { wall.beside("Kueue's CI, another machine, speed=1", KUEUE.1) } else { wall };
    bench.figures.extend([
        wall,
        Figure::new("submitted", &case, submitted_s, "s"),
        Figure::new("intervals_and_quotas_alone", &case, bound_s, "s"),
        Figure::new("gangs_per_s", &case, count as f64 / wall_s, "1/s"),
    ]);
    bench.admissions(&classes, count).await?;
    let mut report = Report::new("sim kueue", 0, bench.figures, bench.checks);
    report.state_hash = Some(bench.group.rpc(leader).brief_status().await?.state_hash);
    Ok(report)
}

/// Parses a generator file. Look-alike characters are rejected first: YAML treats a no-break space as part of a key or
/// value, so the file could parse and mean something else.
fn parse(text: &str) -> Result<Generator> {
    for (number, line) in (1..).zip(text.lines()) {
        let code = line.split_once('#').map_or(line, |(code, _)| code);
        if let Some(hint) = rowen_text::lookalike(code) {
            bail!("line {number}: {hint}");
        }
    }
    Ok(serde_saphyr::from_str(text)?)
}

/// The queues of the cohorts, and the queues below them with their jobs.
fn feeds(
    generator: &Generator,
    exchange: &Exchange,
    speed: u64,
) -> Result<(Vec<QueueSpec>, Vec<Feed>)> {
    let (mut parents, mut feeds) = (Vec::new(), Vec::new());
    for cohort in &generator.cohorts {
        for number in 1..=cohort.count {
            let parent = format!("{}-{number}", cohort.class_name);
            let quotas = cohort
                .queues_sets
                .iter()
                .map(|set| Ok(set.count * exchange.gpus(&set.nominal_quota)?));
            let gpus = quotas.sum::<Result<u64>>()?;
            parents.push(queue(&parent, "", gpus, gpus));
            for set in &cohort.queues_sets {
                let own = exchange.gpus(&set.nominal_quota)?;
                let most = (own + exchange.gpus(&set.borrowing_limit)?).min(gpus);
                for at in 1..=set.count {
                    let name = format!("{parent}-{}-{at}", set.class_name);
                    let queue = queue(&name, &parent, own, most);
                    feeds.push(Feed { jobs: jobs(set, &name, exchange, speed)?, queue });
                }
            }
        }
    }
    Ok((parents, feeds))
}

fn queue(name: &str, parent: &str, guarantee_gpus: u64, limit_gpus: u64) -> QueueSpec {
    QueueSpec {
        name: name.into(),
        parent: parent.into(),
        quota: Some(Quota { guarantee_gpus, limit_gpus: Some(limit_gpus), ..Default::default() }),
        weight: 1,
        preempts: true,
        ..Default::default()
    }
}

fn jobs(set: &QueuesSet, queue: &str, exchange: &Exchange, speed: u64) -> Result<Vec<Due>> {
    let mut jobs = Vec::new();
    for of in &set.workloads_sets {
        for workload in &of.workloads {
            let spec = spec(queue, workload, exchange)?;
            jobs.extend((1..=of.count).map(|number| Due {
                after: Duration::from_millis(number * of.creation_interval_ms / speed),
                run_ms: (workload.runtime_ms / speed).max(1),
                class: workload.class_name.clone(),
                spec: spec.clone(),
            }));
        }
    }
    jobs.sort_by_key(|job| job.after);
    Ok(jobs)
}

/// The least time in which all jobs can end: until the last one has come and run, and with no cohort above its quota.
fn bound_s(generator: &Generator, exchange: &Exchange, speed: u64) -> Result<f64> {
    let mut bound_ms = 0;
    for cohort in &generator.cohorts {
        let (mut work, mut gpus) = (0, 0);
        for set in &cohort.queues_sets {
            gpus += set.count * exchange.gpus(&set.nominal_quota)?;
            for of in &set.workloads_sets {
                for workload in &of.workloads {
                    let each = u64::from(workload.pod_count) * exchange.gpus(&workload.request)?;
                    work += set.count * of.count * each * workload.runtime_ms;
                    bound_ms =
                        bound_ms.max(of.count * of.creation_interval_ms + workload.runtime_ms);
                }
            }
        }
        bound_ms = bound_ms.max(work / gpus.max(1));
    }
    Ok(bound_ms as f64 / speed as f64 / 1e3)
}

/// As many nodes as the file's lowest level has domains, in as many racks as the level above.
fn fabric(generator: &Generator, node_gpus: u64) -> Result<v1::Fabric> {
    let (racks, nodes) = match &generator.topology {
        Some(Topology { levels }) => {
            let (last, above) =
                levels.split_last().context("topology.levels: must list at least one level")?;
            (above.iter().map(|level| level.count).product(), last.count)
        }
        None => RACKS,
    };
    let blocks = (0..racks).map(|rack| {
        let (first, last) = (rack * nodes + 1, (rack + 1) * nodes);
        format!("block rack{}: node[{first}-{last}] x{node_gpus}\n", rack + 1)
    });
    Ok(fabric_to_proto(&drawing::parse(&blocks.collect::<String>())?))
}

/// Submits the jobs of every queue when they are due. Returns the class of each job by its number.
async fn submit(
    feeds: Vec<Feed>,
    bench: &Bench,
    begun: Instant,
) -> Result<BTreeMap<usize, String>> {
    let addrs = bench.group.addrs();
    let mut tasks = Vec::new();
    for feed in feeds {
        let submitter = Submitter::new((&addrs, bench.group.connector()), &bench.journal)?;
        let journal = bench.journal.clone();
        tasks.push(tokio::spawn(async move {
            let mut classes = BTreeMap::new();
            let mut jobs = feed.jobs.into_iter().peekable();
            while let Some(next) = jobs.peek() {
                tokio::time::sleep_until((begun + next.after).into()).await;
                let now = begun.elapsed();
                let mut due = Vec::new();
                while let Some(job) = jobs.next_if(|job| job.after <= now && due.len() < BATCH) {
                    let number = journal.submits(job.run_ms);
                    due.push((number, JobSpec { name: journal::name(number), ..job.spec }));
                    classes.insert(number, job.class);
                }
                submitter.submit(due).await?;
            }
            anyhow::Ok(classes)
        }));
    }
    let mut classes = BTreeMap::new();
    for task in tasks {
        classes.extend(task.await??);
    }
    Ok(classes)
}

fn spec(queue: &str, workload: &Workload, exchange: &Exchange) -> Result<JobSpec> {
    let rack = || "block".to_owned();
    let of = |constraint: &str| workload.tas_constraint == constraint;
    let slices = (of("balanced") && workload.slice_size > 1).then(|| Segment {
        workers: workload.slice_size,
        level: rack(),
        preferred: false,
    });
    let gpus = exchange.gpus(&workload.request)? as u32;
    Ok(JobSpec {
        queue: queue.into(),
        priority: workload.priority,
        workers: workload.pod_count,
        resources: Some(Resources { gpus, ..Default::default() }),
        required_level: if of("required") { rack() } else { String::new() },
        preferred_level: if of("preferred") { rack() } else { String::new() },
        balanced: slices.is_some(),
        groups: slices.into_iter().collect(),
        notice_ms: Some(0),
        command: vec!["/bin/true".into()],
        ..Default::default()
    })
}

impl Bench {
    /// Waits until no job waits or runs.
    async fn idle_again(&mut self) -> Result<()> {
        let leader = self.group.leader().await?;
        let deadline = Instant::now() + 5 * LIMIT;
        loop {
            let status = self.group.rpc(leader).brief_status().await?;
            let left = status.jobs_queued + status.jobs_running;
            if left == 0 {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "{left} jobs are still queued or running");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Adds how long the jobs of each class waited for their GPUs, and the check that all ran and ended.
    async fn admissions(&mut self, classes: &BTreeMap<usize, String>, count: usize) -> Result<()> {
        let leader = self.group.leader().await?;
        let rpc = self.group.rpc(leader);
        let lives = self.journal.lives();
        let (mut waits, mut unlike) = (BTreeMap::<&str, Vec<f64>>::new(), Vec::new());
        for (number, life) in lives.iter().enumerate().step_by(SAMPLED) {
            let job = rpc.job(life.id).await?;
            if job.state() != v1::JobState::Completed {
                unlike.push(format!("job {}: {:?}", job.id, job.state()));
            }
            let wait_ms = job.bound_ms.saturating_sub(job.submitted_ms);
            waits.entry(&classes[&number]).or_default().push(wait_ms as f64 / 1e3);
        }
        for (class, waits) in waits {
            let mean_s = waits.iter().sum::<f64>() / waits.len() as f64;
            self.figures.push(Figure::new("admission_mean", format!("class={class}"), mean_s, "s"));
        }
        let all = vec![format!("{} of {count} were submitted", lives.len())];
        let all = if lives.len() == count { Vec::new() } else { all };
        self.add("every job was submitted", &all, format!("{count} jobs"));
        self.add("every job completed", &unlike, format!("every {SAMPLED}th job"));
        let status = rpc.status().await?;
        self.add("invariants hold", &status.violations, format!("{} entries", status.applied));
        let faults = self.journal.faults();
        self.add("no GPU was given twice", &faults, format!("{} agents", self.count));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "
cohorts:
- className: cohort
  count: 2
  queuesSets:
  - className: cq
    count: 3
    nominalQuota: \"20\"
    borrowingLimit: 100
    workloadsSets:
    - count: 2
      creationIntervalMs: 100
      workloads:
      - {className: small, runtimeMs: 200, priority: 50, request: 500m, podCount: 2, tasConstraint: required}
";

    #[test]
    fn a_no_break_space_is_reported_with_its_line() {
        for (plain, pasted, line) in [
            ("  count: 2\n  queuesSets", "  count:\u{a0}2\n  queuesSets", 4),
            ("required}", "required\u{a0}}", 14),
        ] {
            let error = parse(&TEXT.replace(plain, pasted)).err().unwrap().to_string();
            assert!(error.starts_with(&format!("line {line}: ")), "{error}");
            assert!(error.contains("no-break space"), "{error}");
        }
        assert!(parse(&["# in\u{a0}a comment", TEXT].concat()).is_ok());
    }

    #[test]
    fn cohorts_become_queues_above_others() {
        let generator = parse(TEXT).unwrap();
        let exchange = Exchange::of(&generator).unwrap();
        let (parents, feeds) = feeds(&generator, &exchange, 10).unwrap();
        assert_eq!((parents.len(), feeds.len()), (2, 6));
        let queue = &feeds[4].queue;
        assert_eq!((queue.name.as_str(), queue.parent.as_str()), ("cohort-2-cq-2", "cohort-2"));
        // Half a CPU is a GPU: 20 CPUs of its own, and as many as the cohort has.
        let quota = queue.quota.clone().unwrap();
        assert_eq!((quota.guarantee_gpus, quota.limit_gpus), (40, Some(120)));
        let due: Vec<u128> = feeds[4].jobs.iter().map(|job| job.after.as_millis()).collect();
        assert_eq!(due, [10, 20]);
        let job = &feeds[4].jobs[0].spec;
        let gpus = job.resources.as_ref().unwrap().gpus;
        assert_eq!((job.workers, gpus, job.required_level.as_str()), (2, 1, "block"));
        assert_eq!(bound_s(&generator, &exchange, 1).unwrap(), 0.4);
    }
}
