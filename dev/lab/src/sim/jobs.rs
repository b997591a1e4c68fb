//! `rowen sim jobs`: simulates a trace of gang jobs on a fabric of identical nodes.

use std::collections::BTreeMap;

use rowen_experiment::{Line, Plot, Report, ReportMaker, percentile};
use rowen_state::scheduler::{
    jobs::{FillerSpec, Job, JobSpec, JobState, Resources},
    roles::{JobRole, Roles},
};
use rowen_topology::{FabricRecord, drawing};

use crate::sim::{Pace, Progress, TraceJob, World, spans::Spans};

/// Nodes that hang on the same leaf.
const BLOCK_NODES: u32 = 16;
pub(crate) const MAX_NODES: u32 = 16_384;
pub(crate) const MAX_NODE_GPUS: u32 = 64;

/// What the trace is played on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The cluster.
    pub fabric: FabricRecord,
    /// Runs on the GPUs that the jobs leave idle; see [`filler`] for a plain one.
    pub filler: Option<FillerSpec>,
    /// Time limit of each job, in percent of how long it runs; 0: none has one.
    pub limit_percent: u32,
    /// Whether the report has plots.
    pub plots: bool,
    /// How long things take.
    pub pace: Pace,
}

/// Options that no fabric can be made of.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {value} is out of range; choose 1 to {most}")]
pub struct OptionsError {
    field: &'static str,
    value: u32,
    most: u32,
}

impl Options {
    /// Equal nodes, no filler.
    pub fn new(nodes: u32, gpus: u32) -> Result<Options, OptionsError> {
        for (field, value, most) in [("nodes", nodes, MAX_NODES), ("gpus", gpus, MAX_NODE_GPUS)] {
            if value == 0 || value > most {
                return Err(OptionsError { field, value, most });
            }
        }
        Ok(Options::on(uniform_fabric(nodes, gpus)))
    }

    /// The given fabric, no filler.
    pub fn on(fabric: FabricRecord) -> Options {
        Options { fabric, filler: None, limit_percent: 0, plots: false, pace: Pace::default() }
    }
}

/// Plays the trace to its end. Jobs that the fabric could never hold are left out and counted.
pub fn run_jobs(trace: &[TraceJob], options: &Options, progress: Progress<'_>) -> Report {
    let mut world = World::new(options.fabric.clone(), options.pace);
    if options.limit_percent > 0 {
        world.note_planned_starts();
    }
    if options.plots {
        world.note_curve();
    }
    if let Some(filler) = &options.filler {
        world.deploy(0, filler.clone());
    }
    let too_large = submit_all(&mut world, trace, options);
    world.run(progress);
    report(&world, options, too_large)
}

/// Submits every job at its time. Returns how many the fabric could never hold; they are left out.
pub(crate) fn submit_all(world: &mut World, trace: &[TraceJob], options: &Options) -> u32 {
    let first_ms = trace.iter().map(|job| job.submitted_ms).min().unwrap_or(0);
    let mut too_large = 0;
    for job in trace {
        let Some(spec) = gang(job, &options.fabric) else {
            too_large += 1;
            continue;
        };
        let limit_ms = job.duration_ms * u64::from(options.limit_percent) / 100;
        let spec = JobSpec { time_limit_ms: Some(limit_ms).filter(|ms| *ms > 0), ..spec };
        world.submit(job.submitted_ms - first_ms, spec, job.duration_ms);
    }
    too_large
}

/// The gang of a trace's job: the fewest equal workers that fit on the nodes.
pub(crate) fn gang(job: &TraceJob, fabric: &FabricRecord) -> Option<JobSpec> {
    let a_worker = worker_gpus(job.gpus, fabric.nodes.iter().map(|node| node.gpu_count.into()))?;
    let workers = job.gpus / a_worker;
    let resources = Resources { gpus: a_worker, ..Resources::default() };
    let spec = JobSpec { notice_ms: 120_000, ..plain(workers, resources) };
    spec.validate().is_ok().then_some(spec)
}

/// The largest worker that divides `gpus` evenly and fits often enough on nodes of these sizes.
pub(crate) fn worker_gpus(gpus: u32, sizes: impl Iterator<Item = u32> + Clone) -> Option<u32> {
    let fits = |each: &u32| {
        gpus.is_multiple_of(*each) && gpus / each <= sizes.clone().map(|size| size / each).sum()
    };
    (1..=sizes.clone().max()?.min(gpus)).rev().find(fits)
}

/// A gang that asks for nothing beside its GPUs.
pub fn plain(workers: u32, resources: Resources) -> JobSpec {
    JobSpec {
        user: String::new(),
        run: Default::default(),
        name: "trace".into(),
        tenant: "trace".into(),
        queue: "main".into(),
        priority: 0,
        workers,
        processes_per_worker: 1,
        resources,
        required: None,
        preferred: None,
        command: vec!["train".into()],
        env: Default::default(),
        working_dir: None,
        time_limit_ms: None,
        notice_ms: 0,
        restarts: 0,
        checkpoint_interval_ms: None,
        shape: Default::default(),
        control: Box::default(),
        account: None.into(),
        team: None.into(),
    }
}

/// A filler with instances of one GPU, which takes all that are idle.
pub fn filler(notice_ms: u64) -> FillerSpec {
    FillerSpec {
        name: "filler".into(),
        tenant: "serving".into(),
        model: String::new(),
        resources: Resources { gpus: 1, ..Resources::default() },
        min_instances: 0,
        max_instances: 131_072,
        value_micros: 2_000_000,
        warm_up_ms: 60_000,
        notice_ms,
        withdraw_ms: 0,
        settle_ms: 0,
        evictions_per_h: None,
        ranks: false,
        container: None,
        serving: Box::default(),
        readiness: None,
        command: vec!["serve".into()],
        env: Default::default(),
        working_dir: None,
    }
}

/// A fabric of equal nodes, sixteen to a leaf.
pub fn uniform_fabric(nodes: u32, gpus: u32) -> FabricRecord {
    let blocks = (1..=nodes).step_by(BLOCK_NODES as usize).zip(1..).map(|(first, block)| {
        let last = nodes.min(first + BLOCK_NODES - 1);
        format!("block b{block}: node[{first}-{last}] x{gpus}\n")
    });
    drawing::parse(&blocks.collect::<String>()).expect("identical nodes form a valid fabric")
}

fn report(world: &World, options: &Options, too_large: u32) -> Report {
    let ended = world.ended();
    let done = || ended.iter().filter(|job| job.state == JobState::Completed);
    let waits = waits_ms(done());
    let mut jcts: Vec<u64> = done().map(took_ms).collect();
    jcts.sort_unstable();
    let last_ms = done().filter_map(|job| job.ended_ms).max().unwrap_or(0);
    let first_ms = done().map(|job| job.submitted_ms).min().unwrap_or(0);

    let mut failures = world.failures();
    let not_completed = ended.len() - jcts.len();
    if not_completed > 0 {
        failures.push(format!("{not_completed} jobs did not complete"));
    }

    let [idle, gang, filler, down] = world.cluster().gpu_time_ms();
    let share = |part: u64| percent(part, idle + gang + filler + down);
    let served_by =
        options.filler.as_ref().map_or("none".into(), |f| format!("notice:{}ms", f.notice_ms));
    let nodes = &options.fabric.nodes;
    let gpus = nodes.iter().map(|node| node.gpu_count).max().unwrap_or(0);
    let case = format!("nodes={} gpus={gpus} filler={served_by}", nodes.len());
    let mut spans = Spans::new(world.cluster().index());
    done().for_each(|job| spans.add_job(world.cluster(), job));
    let report = Report::begin("sim jobs", &case, world.cluster().state_hash(), failures)
        .played(world.elapsed_ms())
        .figure("jobs", jcts.len() as f64, "jobs")
        .figure("jobs_too_large", f64::from(too_large), "jobs")
        .figure("queueing_delay_mean", mean_s(&waits), "s")
        .figure("queueing_delay_p99", seconds(percentile(&waits, 99)), "s")
        .figure("jct_mean", mean_s(&jcts), "s")
        .figure("jct_p99", seconds(percentile(&jcts, 99)), "s")
        .figure("makespan", seconds(last_ms - first_ms), "s")
        .figure("utilisation", share(gang + filler), "%")
        .figure("gang_share", share(gang), "%")
        .figure("filler_share", share(filler), "%")
        .figure("evictions", world.cluster().meta().evictions as f64, "instances");
    let mut report = spans.figures(report);
    if options.limit_percent > 0 {
        report = planned_starts(world, report);
    }
    if let Some(curve) = world.curve() {
        report = report.plots([curve.plots(), vec![waits_by_size(world)]].concat());
    }
    report.finish()
}

/// Adds how long before, or after, their first planned start gangs began.
fn planned_starts(world: &World, report: ReportMaker) -> ReportMaker {
    let starts: Vec<(u64, u64)> =
        world.planned_starts().filter_map(|(job, by_ms)| Some((job.bound_ms?, by_ms))).collect();
    let mut early: Vec<u64> =
        starts.iter().map(|(at_ms, by_ms)| by_ms.saturating_sub(*at_ms)).collect();
    let late = starts.iter().map(|(at_ms, by_ms)| at_ms.saturating_sub(*by_ms)).max();
    early.sort_unstable();
    report
        .figure("planned_starts", starts.len() as f64, "jobs")
        .figure("planned_start_early_mean", mean_s(&early), "s")
        .figure("planned_start_early_p99", seconds(percentile(&early, 99)), "s")
        .figure("planned_start_late_max", seconds(late.unwrap_or(0)), "s")
}

/// The mean wait of gangs by their number of GPUs.
fn waits_by_size(world: &World) -> Plot {
    let mut waits: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    for job in world.ended() {
        let gpus = job.spec.workers * job.spec.resources.gpus;
        waits
            .entry(gpus)
            .or_default()
            .extend(job.bound_ms.map(|bound_ms| bound_ms - job.submitted_ms));
    }
    let points = waits.iter().map(|(gpus, waits)| (f64::from(*gpus), mean_s(waits) / 60.0));
    let line = Line { name: String::new(), points: points.collect() };
    Plot { title: "Mean wait by gang size".into(), x: "GPUs", y: "minutes", lines: vec![line] }
}

/// From an ended job's submission to its end.
pub(crate) fn took_ms(job: &Job) -> u64 {
    job.ended_ms.expect("the job has finished") - job.submitted_ms
}

/// The times from submission to start, sorted.
pub(crate) fn waits_ms<'j>(jobs: impl IntoIterator<Item = &'j Job>) -> Vec<u64> {
    let waits = jobs.into_iter().filter_map(|job| Some(job.bound_ms? - job.submitted_ms));
    let mut waits: Vec<u64> = waits.collect();
    waits.sort_unstable();
    waits
}

pub(crate) fn seconds(ms: u64) -> f64 {
    ms as f64 / 1_000.0
}

pub(crate) fn mean_s(ms: &[u64]) -> f64 {
    // They are summed as integers: the sum of floats would depend on their order.
    let sum_ms: u128 = ms.iter().map(|ms| u128::from(*ms)).sum();
    let mean_ms = sum_ms / (ms.len().max(1) as u128);
    seconds(u64::try_from(mean_ms).expect("the mean of u64 values fits in a u64"))
}

fn percent(part: u64, whole: u64) -> f64 {
    let hundredths = u128::from(part) * 10_000 / u128::from(whole.max(1));
    u32::try_from(hundredths).map_or(0.0, |hundredths| f64::from(hundredths) / 100.0)
}

/// A job with one role, whose replicas are like `gang` and restart alone. It waits for a missing replica indefinitely.
pub(crate) fn replicated(mut gang: JobSpec, replicas: std::ops::RangeInclusive<u32>) -> JobSpec {
    const YEAR_MS: u64 = 365 * 86_400_000;
    let role = JobRole {
        name: "train".into(),
        min: *replicas.start(),
        max: *replicas.end(),
        restarts_alone: true,
        must_finish: true,
        workers: gang.workers,
        processes_per_worker: 1,
        resources: gang.resources.clone(),
        ..Default::default()
    };
    *gang.control.roles = Some(Roles { all: vec![role], below_min_ms: YEAR_MS }.into());
    gang
}
