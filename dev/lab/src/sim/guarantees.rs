//! `rowen sim guarantees`: compares a guaranteed share of a large cluster with a private cluster.
//!
//! This is the experiment from HiveD (Zhao et al., OSDI 2020). Each virtual cluster is first simulated alone, on enough
//! nodes to meet its demand 95% of the time. All virtual clusters are then simulated together on the combined nodes,
//! each with a guarantee of its node count. No job should wait longer in the shared cluster. For comparison, the
//! guarantee is also simulated as a conventional quota: a number of GPUs in any location.

use std::{collections::BTreeMap, num::NonZeroUsize, thread};

use rowen_experiment::{Report, ReportMaker, side_by_side};
use rowen_state::{
    command::Command,
    model::GuaranteedShape,
    scheduler::{
        jobs::JobSpec,
        queues::{QueueSpec, Quota},
    },
};
use rowen_topology::Level;

use crate::sim::{
    Pace, Progress, TraceJob, World,
    jobs::{gang, mean_s, seconds, took_ms, uniform_fabric},
    trace::at_load,
};

const NODE_GPUS: u32 = 8;
/// Starting, stopping and planning take no time, so that only waiting for others is seen.
const PACE: Pace =
    Pace { launch_ms: 0, stop_ms: 0, resume_ms: 0, plan_ms: 0, tick_ms: 600_000, verify_every: 0 };

/// A virtual cluster: the jobs of one group of users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VirtualCluster {
    /// Unique.
    pub name: String,
    /// Its jobs.
    pub jobs: Vec<TraceJob>,
}

/// A virtual cluster and what it would need for itself.
struct Part {
    name: String,
    jobs: Vec<TraceJob>,
    nodes: u32,
}

/// How a virtual cluster is guaranteed its part.
#[derive(Clone, Copy)]
struct Promise {
    case: &'static str,
    /// As whole nodes; else as so many GPUs anywhere.
    nodes: bool,
    /// It may have more than its part while others do not need theirs.
    borrows: bool,
}

const PROMISES: [Promise; 4] = [
    Promise { case: "guarantee=nodes borrowing=no", nodes: true, borrows: false },
    Promise { case: "guarantee=nodes borrowing=yes", nodes: true, borrows: true },
    Promise { case: "guarantee=gpus borrowing=no", nodes: false, borrows: false },
    Promise { case: "guarantee=gpus borrowing=yes", nodes: false, borrows: true },
];

/// How long each job waited between its submission and its end, by name.
type Delays = BTreeMap<String, u64>;

/// Plays each virtual cluster alone, and all together. The time between jobs is scaled so that on average
/// `load_percent` of the GPUs of each are asked for.
pub fn run_guarantees(
    clusters: &[VirtualCluster],
    load_percent: u32,
    progress: Progress<'_>,
) -> Report {
    let parts: Vec<Part> =
        clusters.iter().map(|cluster| Part::new(cluster, load_percent)).collect();
    let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let alone = || parts.iter().map(std::slice::from_ref);
    let each = |promise| alone().chain([&parts[..]]).map(move |parts| (parts, promise));
    let plays: Vec<(&[Part], Promise)> = PROMISES.into_iter().flat_map(each).collect();
    let mut played = Vec::with_capacity(plays.len());
    let one = |at: u64| {
        let (parts, promise) = plays[at as usize];
        let outcome = play(parts, promise);
        progress(1);
        outcome
    };
    side_by_side(0..plays.len() as u64, cores, one, |outcome| played.push(outcome));
    let nodes: u32 = parts.iter().map(|part| part.nodes).sum();
    let all: usize = clusters.iter().map(|cluster| cluster.jobs.len()).sum();
    let jobs: usize = parts.iter().map(|part| part.jobs.len()).sum();
    let case = format!("clusters={} nodes={nodes} load={load_percent}", parts.len());
    let mut report = Report::begin("sim guarantees", &case, 0, Vec::new())
        .figure("jobs", jobs as f64, "jobs")
        .figure("jobs_too_large", (all - jobs) as f64, "jobs");
    for (promise, played) in PROMISES.iter().zip(played.chunks(parts.len() + 1)) {
        let (together, alone) = played.split_last().expect("the combined trace is last");
        let private: Delays = alone.iter().flat_map(|(delays, _)| delays.clone()).collect();
        let failures = played.iter().flat_map(|(_, failures)| failures.clone()).collect();
        report = beside(report.case(promise.case).failures(failures), &private, &together.0);
    }
    report.finish()
}

impl Part {
    fn new(cluster: &VirtualCluster, load_percent: u32) -> Part {
        let nodes = nodes_needed(&cluster.jobs);
        let fabric = uniform_fabric(nodes, NODE_GPUS);
        let fit = cluster.jobs.iter().filter(|job| gang(job, &fabric).is_some()).cloned();
        let fit: Vec<TraceJob> = fit.collect();
        let jobs = at_load(&fit, u64::from(nodes * NODE_GPUS), load_percent);
        Part { name: cluster.name.clone(), jobs, nodes }
    }
}

/// How many nodes are enough, 95 % of the time in which there are jobs, for no job to wait.
fn nodes_needed(jobs: &[TraceJob]) -> u32 {
    let begins = jobs.iter().map(|job| (job.submitted_ms, i64::from(job.gpus)));
    let ends = jobs.iter().map(|job| (job.submitted_ms + job.duration_ms, -i64::from(job.gpus)));
    let mut changes: Vec<(u64, i64)> = begins.chain(ends).collect();
    changes.sort_unstable();
    let mut time_ms: BTreeMap<i64, u64> = BTreeMap::new();
    let mut gpus = 0;
    for two in changes.windows(2) {
        gpus += two[0].1;
        *time_ms.entry(gpus).or_default() += two[1].0 - two[0].0;
    }
    time_ms.retain(|gpus, _| *gpus > 0);
    let all_ms: u64 = time_ms.values().sum();
    let mut sum_ms = 0;
    let enough = time_ms.iter().find(|(_, ms)| {
        sum_ms += **ms;
        sum_ms * 100 >= all_ms * 95
    });
    let gpus =
        enough.map_or(1, |(gpus, _)| u32::try_from(*gpus).expect("other jobs were filtered out"));
    gpus.div_ceil(NODE_GPUS)
}

fn play(parts: &[Part], promise: Promise) -> (Delays, Vec<String>) {
    let fabric = uniform_fabric(parts.iter().map(|part| part.nodes).sum(), NODE_GPUS);
    let mut world = World::new(fabric.clone(), PACE);
    let mut durations_ms = BTreeMap::new();
    for part in parts {
        world.ask(0, Command::SetQueue(queue(part, promise)));
        for (job, number) in part.jobs.iter().zip(0..) {
            let name = format!("{}-{number}", part.name);
            let plain = gang(job, &fabric).expect("the job fits in a part of the cluster");
            let spec = JobSpec {
                name: name.clone(),
                queue: part.name.clone(),
                notice_ms: 0,
                checkpoint_interval_ms: Some(1), // an evicted job loses no work
                ..plain
            };
            world.submit(job.submitted_ms, spec, job.duration_ms);
            durations_ms.insert(name, job.duration_ms);
        }
    }
    world.run(&|_| {});
    let delays = world
        .ended()
        .iter()
        .map(|job| (job.spec.name.clone(), took_ms(job) - durations_ms[&job.spec.name]));
    (delays.collect(), world.failures())
}

fn queue(part: &Part, promise: Promise) -> QueueSpec {
    let gpus = u64::from(part.nodes * NODE_GPUS);
    let shape = GuaranteedShape { count: part.nodes, level: Level::Node, nodes: None };
    QueueSpec {
        quota: Quota {
            guarantee_gpus: if promise.nodes { 0 } else { gpus },
            limit_gpus: (!promise.borrows).then_some(gpus),
        },
        shapes: if promise.nodes { vec![shape] } else { Vec::new() },
        ..QueueSpec::named(&part.name)
    }
}

/// Adds how many jobs wait longer than in a cluster of their own, and by how much.
fn beside(report: ReportMaker, private: &Delays, delays: &Delays) -> ReportMaker {
    let longer = delays.iter().map(|(name, ms)| ms.saturating_sub(private[name]));
    let longer: Vec<u64> = longer.filter(|ms| *ms > 0).collect();
    let mean_s = |delays: &Delays| mean_s(&delays.values().copied().collect::<Vec<_>>());
    report
        .figure("delay_mean", mean_s(delays), "s")
        .beside("alone", mean_s(private))
        .figure("wait_longer", longer.len() as f64, "jobs")
        .figure("longer_max", seconds(longer.into_iter().max().unwrap_or(0)), "s")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::read_jobs;

    #[test]
    fn a_private_cluster_is_enough_but_for_the_highest_peaks() {
        let rows = "a,0,960,4\nb,960,40,64\n";
        let jobs =
            read_jobs(&format!("job_id,submission_time,duration,num_gpu\n{rows}"), None).unwrap();
        assert_eq!(nodes_needed(&jobs), 1, "the peak takes 4 % of the time");
        assert_eq!(nodes_needed(&jobs[1..]), 8);
    }
}
