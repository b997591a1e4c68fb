//! `rowen sim harvest`: measures how much of the GPU time left idle by training is used for serving by fillers.
//!
//! A cluster's recorded demand (the GPUs in use each minute) is simulated as single-GPU jobs. Fillers run on the
//! remaining GPUs and are preempted, with their grace period, when a job needs one. An instance serves from the end of
//! its warm-up until its preemption notice. Nodes fail occasionally.
//!
//! The result is compared with the optimum given perfect knowledge of the future ([`Demand::best_gpu_ms`]), and with
//! fillers without a planner ([`first_fit`]), which may use either all idle GPUs or a fixed number. It is also
//! compared with guest mode, in which fillers use only whole idle nodes.
//!
//! [`traffic`] estimates how many inference requests the fillers could serve.

mod demand;
mod first_fit;
mod requests;
mod served;
mod story;
mod traffic;

use std::{
    cmp::Reverse,
    collections::{BTreeSet, VecDeque},
    num::NonZeroUsize,
    thread,
};

use rowen_experiment::{Line, Plot, Report, ReportMaker, percentile, side_by_side};
use rowen_state::{
    command::Command,
    model::NodeId,
    scheduler::{
        fillers::InstanceGang,
        jobs::{FillerSpec, JobSpec, Resources},
        nodes::Allocation,
    },
};
use rowen_topology::Level;

use crate::sim::{
    Progress, World,
    guests::{GRACE_S, Guests, Job, Packing, Site},
    jobs::{filler, mean_s, plain, seconds, uniform_fabric, waits_ms},
    world::hello,
};

use self::{
    demand::NODE_GPUS,
    served::{PACE, Served, Waited, share},
    traffic::{Hosted, Scaling},
};
pub use self::{
    demand::{Demand, DemandError, is_demand, read_demand},
    requests::{Requests, RequestsError, read_requests},
    story::{Story, elastic::run_story},
};

/// The GPU time in which one node fails: 419 did in 54 days of 16,384 GPUs (Llama 3, arXiv:2407.21783).
const FAILURE_GPU_MS: u64 = 50_700 * 3_600_000;
/// How long a failed node is away.
const REPAIR_MS: u64 = 3_600_000;
/// How often jobs write checkpoints: so much work do they lose at most when a node fails.
const CHECKPOINT_MS: u64 = 600_000;
/// Aims, in percent of the idle GPU time: so much is served where that is possible, and at most so much less than the
/// best.
const HARVESTED_BAR: f64 = 97.0;
const BELOW_BEST_BAR: f64 = 2.0;
/// The aim for larger instances, each eviction of which stops more GPUs than the job needs.
const MIXED_BAR: f64 = 95.0;
/// The aim for autoscaling, in points of the requests that are served soon: at most so much less than without it.
const AUTOSCALED_BAR: f64 = 1.0;

/// How many GPUs fillers without a planner may have, in percent of those that are idle on average. `None`: all.
const QUOTAS: [Option<u64>; 4] = [None, Some(200), Some(150), Some(100)];

/// One cluster with one kind of filler, or with none.
struct Play<'d> {
    demand: &'d Demand,
    kind: Option<Kind<'d>>,
}

/// What came out of one simulation.
struct Outcome {
    served: Served,
    /// GPU time that was served until the end of each minute, if there are requests.
    served_by_minute: Vec<u64>,
    /// From the submission of each job to its start, sorted.
    delays_ms: Vec<u64>,
    /// The part of the fillers' GPU time that instances on several nodes had, in percent.
    gangs_percent: f64,
    failures: Vec<String>,
}

/// A kind of filler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind<'a> {
    /// The GPUs of an instance, for each of the fillers that run together.
    pub sizes: &'a [u32],
    /// From an instance's start until it serves.
    pub warm_up_ms: u64,
    /// Instances start only on GPUs that have been idle for so long.
    pub settle_ms: u64,
    /// How long an instance has from being told to leave until it must be gone.
    pub notice_ms: u64,
}

/// Plays each demand without fillers, and with each kind of them. The requests go to models on the GPUs of all fillers
/// together.
pub fn run_harvest(
    demands: &[Demand],
    kinds: &[Kind<'_>],
    requests: &[Requests],
    progress: Progress<'_>,
) -> Report {
    let with = |demand| {
        let kinds = kinds.iter().map(|kind| Some(*kind));
        std::iter::once(None).chain(kinds).map(move |kind| Play { demand, kind })
    };
    let plays: Vec<Play<'_>> = demands.iter().flat_map(with).collect();
    let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let mut outcomes = Vec::with_capacity(plays.len());
    let one = |at: u64| {
        let outcome = plays[at as usize].run(!requests.is_empty());
        progress(1);
        outcome
    };
    side_by_side(0..plays.len() as u64, cores, one, |outcome| outcomes.push(outcome));
    let mut report = Report::begin("sim harvest", "", 0, Vec::new());
    for (demand, outcomes) in demands.iter().zip(outcomes.chunks(kinds.len() + 1)) {
        let (alone, filled) = outcomes.split_first().expect("one run has no fillers");
        report = report
            .case(&format!("cluster={} gpus={}", demand.name, demand.gpus))
            .figure("idle", share(demand.idle_gpu_ms(), demand.all_gpu_ms()), "%")
            .failures(alone.failures.clone())
            .played(demand.end_ms() * outcomes.len() as u64);
        for (kind, outcome) in kinds.iter().zip(filled) {
            report = of_cluster(report, demand, *kind, outcome, alone);
        }
    }
    let mut plots = Vec::new();
    let warm_ups_ms: BTreeSet<u64> = kinds.iter().map(|kind| kind.warm_up_ms).collect();
    for &warm_up_ms in &warm_ups_ms {
        let greedy = QUOTAS.map(|quota| without_a_planner(demands, warm_up_ms, quota));
        let mut own = Vec::new();
        for (at, kind) in (1..).zip(kinds).filter(|(_, kind)| kind.warm_up_ms == warm_up_ms) {
            let of = |at| outcomes.iter().skip(at).step_by(kinds.len() + 1);
            let added = |(one, alone): (&Outcome, &Outcome)| (one.served, one.waited(alone));
            let all = All::of(demands, of(at).zip(of(0)).map(added));
            report = all.figures(report.case(&kind.case("all policy=rowen")), Some(greedy[0]));
            own.push(all);
            let served_gpu_ms = by_minute(of(at));
            for requests in requests {
                report = report.case(&kind.case(&format!("all requests={}", requests.name)));
                report = hosted(report, requests, demands, *kind, &served_gpu_ms);
            }
        }
        for (quota, all) in QUOTAS.iter().zip(greedy) {
            let quota = quota.map_or(String::new(), |percent| format!(" quota={percent}%"));
            let case =
                format!("cluster=all policy=first-fit{quota} warm_up={}s", warm_up_ms / 1_000);
            report = all.figures(report.case(&case), None);
        }
        plots.extend(fronts(warm_up_ms, &own, &greedy));
    }
    for warm_up_ms in warm_ups_ms {
        report = as_guests(report, demands, warm_up_ms);
    }
    report.plots(plots).finish()
}

impl Play<'_> {
    fn run(&self, hosts: bool) -> Outcome {
        let gpus = self.demand.gpus;
        let each = largest_divisor(gpus, NODE_GPUS);
        let mut world = World::new(uniform_fabric(gpus / each, each), PACE);
        if let Some(kind) = self.kind {
            kind.sizes.iter().for_each(|size| world.deploy(0, kind.sized(*size, each)));
        }
        if hosts {
            world.note_served();
        }
        self.fail_nodes(&mut world);
        let resources = Resources { gpus: 1, ..Resources::default() };
        let job = JobSpec { checkpoint_interval_ms: Some(CHECKPOINT_MS), ..plain(1, resources) };
        for (from_ms, until_ms) in self.demand.jobs() {
            world.submit(from_ms, job.clone(), until_ms - from_ms);
        }
        world.run_for(self.demand.end_ms());
        Outcome {
            gangs_percent: gangs_percent(world.cluster()),
            served: Served::until_now(&world),
            served_by_minute: world.served_by_tick().to_vec(),
            // Jobs that a failed node has stopped are left out: they ran before their last start.
            delays_ms: waits_ms(world.ended().iter().filter(|job| job.attempt == 1)),
            failures: world.failures(),
        }
    }

    /// Lets nodes fail at equal intervals, each time another one.
    fn fail_nodes(&self, world: &mut World) {
        let nodes: Vec<NodeId> = world.cluster().nodes().iter().map(|(id, _)| id).collect();
        let times = (FAILURE_GPU_MS / 2..self.demand.all_gpu_ms()).step_by(FAILURE_GPU_MS as usize);
        for (gpu_ms, node) in times.zip(nodes.into_iter().cycle()) {
            let at_ms = gpu_ms / u64::from(self.demand.gpus);
            world.ask(at_ms, Command::NodeLost { node, came: 0 });
            world.ask(at_ms + REPAIR_MS, Command::NodeUp(hello(node)));
        }
    }
}

fn gangs_percent(cluster: &rowen_state::Cluster) -> f64 {
    let used_ms = |least_workers| {
        let fillers = cluster.fillers().values().filter(|one| one.spec.workers() >= least_workers);
        let running_us = |one: &Allocation| -> u128 {
            one.tasks
                .iter()
                .filter(|task| !task.released)
                .map(|task| one.task_us(task, cluster.now_ms()))
                .sum()
        };
        rowen_state::scheduler::queries::gpu_ms(
            fillers
                .map(|one| one.gpu_us + cluster.instances_of(one).map(running_us).sum::<u128>())
                .sum(),
        )
    };
    share(used_ms(2), used_ms(1).max(1))
}

impl Outcome {
    /// The most that fillers add to any quantile of the jobs' waits.
    fn most_added_ms(&self, alone: &Outcome) -> u64 {
        let pairs = self.delays_ms.iter().rev().zip(alone.delays_ms.iter().rev());
        pairs.map(|(with, without)| with.saturating_sub(*without)).max().unwrap_or(0)
    }

    fn waited(&self, alone: &Outcome) -> Waited {
        let sum = |outcome: &Outcome| outcome.delays_ms.iter().sum::<u64>();
        Waited { jobs: self.delays_ms.len() as u64, ms: sum(self).saturating_sub(sum(alone)) }
    }
}

impl Kind<'_> {
    /// The filler whose instances have `size` GPUs, on as few nodes as possible.
    fn sized(self, size: u32, node_gpus: u32) -> FillerSpec {
        let (mut spec, gpus) = (self.filler(), largest_divisor(size, node_gpus));
        spec.name = format!("gpus-{size}");
        spec.resources.gpus = gpus;
        spec.value_micros += u64::from(size - 1) * 10_000;
        *spec.serving.gang =
            (size > gpus).then_some(InstanceGang { workers: size / gpus, required: Level::Site });
        spec
    }

    fn filler(self) -> FillerSpec {
        let Kind { warm_up_ms, settle_ms, notice_ms, .. } = self;
        FillerSpec { warm_up_ms, settle_ms, ..filler(notice_ms) }
    }

    fn case(self, cluster: &str) -> String {
        let (warm_up_s, settle_s) = (self.warm_up_ms / 1_000, self.settle_ms / 1_000);
        let settle = if settle_s > 0 { format!(" settle={settle_s}s") } else { String::new() };
        format!("cluster={cluster} warm_up={warm_up_s}s{settle}")
    }
}

fn largest_divisor(number: u32, most: u32) -> u32 {
    (1..=most).rev().find(|divisor| number.is_multiple_of(*divisor)).unwrap_or(1)
}

fn of_cluster(
    report: ReportMaker,
    demand: &Demand,
    kind: Kind<'_>,
    outcome: &Outcome,
    alone: &Outcome,
) -> ReportMaker {
    let idle_gpu_ms = demand.idle_gpu_ms();
    let harvested = share(outcome.served.gpu_ms, idle_gpu_ms);
    let best = share(demand.best_gpu_ms(kind.warm_up_ms), idle_gpu_ms);
    let enough = harvested >= HARVESTED_BAR || best < HARVESTED_BAR;
    let p99 = |outcome: &Outcome| seconds(percentile(&outcome.delays_ms, 99));
    let is_mixed = kind.sizes != [1];
    let report = report
        .case(&kind.case(&demand.name))
        .failures(outcome.failures.clone())
        .figure("harvested", harvested, "%")
        .within_bar(match is_mixed {
            true => harvested >= MIXED_BAR.min(best - BELOW_BEST_BAR),
            false => enough && harvested >= best - BELOW_BEST_BAR,
        })
        .beside("knows the future", best)
        .figure("evictions", outcome.served.an_hour(), "/GPU-h")
        .figure("start_delay_p99", p99(outcome), "s")
        .beside("no fillers", p99(alone));
    if !is_mixed {
        return report;
    }
    let added_ms = outcome.most_added_ms(alone);
    report
        .figure("on_several_nodes", outcome.gangs_percent, "%")
        .figure("start_delay_added_max", seconds(added_ms), "s")
        .within_bar(added_ms <= kind.notice_ms)
}

/// Plays fillers without a planner. `quota` is one of [`QUOTAS`].
fn without_a_planner(demands: &[Demand], warm_up_ms: u64, quota: Option<u64>) -> All {
    let play = |demand: &Demand| {
        let most = quota.map_or(demand.gpus.into(), |percent| {
            (demand.idle_gpu_ms() * percent / 100).div_ceil(demand.end_ms())
        });
        first_fit::play(demand, warm_up_ms, most as usize)
    };
    All::of(demands, demands.iter().map(play))
}

/// Adds the results of guest mode. A demand names no nodes, so there is one case for each of three packings.
fn as_guests(mut report: ReportMaker, demands: &[Demand], warm_up_ms: u64) -> ReportMaker {
    let idle_gpu_ms = demands.iter().map(Demand::idle_gpu_ms).sum();
    let best_gpu_ms = demands.iter().map(|demand| demand.best_gpu_ms(warm_up_ms)).sum();
    // If the job that was placed last always ends first, best fit leaves no gaps.
    let nested: fn(&Demand) -> Vec<(u64, u64)> = |demand| {
        let mut jobs = demand.jobs_ending(VecDeque::pop_back);
        jobs.sort_unstable_by_key(|&(from_ms, until_ms)| (from_ms, Reverse(until_ms)));
        jobs
    };
    for (name, jobs, packing) in [
        ("ideal", nested, Packing::BestFit),
        ("best-fit", Demand::jobs, Packing::BestFit),
        ("spread", Demand::jobs, Packing::Spread),
    ] {
        let all = Vec::from_iter(demands.iter().map(|demand| {
            let each = largest_divisor(demand.gpus, NODE_GPUS);
            let node_gpus = vec![each; (demand.gpus / each) as usize];
            let (period_ms, grace_ms) = (0..demand.end_ms(), GRACE_S * 1_000);
            let job =
                |(from_ms, until_ms)| Job { run_ms: from_ms..until_ms, gpus: 1, nodes: vec![] };
            Site { node_gpus, period_ms, packing, warm_up_ms, grace_ms }
                .predict(jobs(demand).into_iter().map(job).collect())
        }));
        let of_idle = |gpu_ms: fn(&Guests) -> u64| share(all.iter().map(gpu_ms).sum(), idle_gpu_ms);
        let warm_up_s = warm_up_ms / 1_000;
        report = report
            .case(&format!("cluster=all policy=guests packing={name} warm_up={warm_up_s}s"))
            .figure("harvested", of_idle(|guests| guests.served_gpu_ms), "%")
            .beside("knows the future", share(best_gpu_ms, idle_gpu_ms))
            .figure("idle_on_whole_nodes", of_idle(|guests| guests.whole_node_gpu_ms), "%");
    }
    report
}

/// GPU time that served in each minute, on all clusters whose record is that long.
fn by_minute<'o>(outcomes: impl Iterator<Item = &'o Outcome>) -> Vec<u64> {
    let mut served_gpu_ms = Vec::new();
    for outcome in outcomes {
        let minutes = &outcome.served_by_minute;
        served_gpu_ms.resize(served_gpu_ms.len().max(minutes.len()), 0);
        let before = std::iter::once(&0).chain(minutes);
        for (sum, (before, until)) in served_gpu_ms.iter_mut().zip(before.zip(minutes)) {
            *sum += until - before;
        }
    }
    served_gpu_ms
}

/// Adds the sustainable load, compared with the same number of GPUs that are always available, and the result of serving
/// that load with each kind of scaling.
fn hosted(
    report: ReportMaker,
    requests: &Requests,
    demands: &[Demand],
    kind: Kind<'_>,
    served_gpu_ms: &[u64],
) -> ReportMaker {
    let load = traffic::sustainable_percent(requests, served_gpu_ms);
    let steady = traffic::sustainable_percent(requests, &vec![1; served_gpu_ms.len()]);
    let [fixed, warm, cold] = [Scaling::Off, Scaling::KeepsWarm, Scaling::Stops].map(|scaling| {
        traffic::host(requests, demands, served_gpu_ms, (kind.filler(), scaling), load)
    });
    let longest_s = |one: &Hosted| seconds(one.delays_ms.last().copied().unwrap_or(0));
    report
        .figure("load_served_soon", load as f64, "%")
        .beside("steady GPUs", steady as f64)
        .figure("autoscaled_served_soon", warm.soon_percent, "%")
        .within_bar(warm.soon_percent >= fixed.soon_percent - AUTOSCALED_BAR)
        .beside("no autoscaling", fixed.soon_percent)
        .figure("autoscaled_harvested", warm.used_percent, "%")
        .beside("no autoscaling", fixed.used_percent)
        .figure("autoscaled_delay_mean", mean_s(&warm.delays_ms), "s")
        .within_bar(mean_s(&warm.delays_ms) <= mean_s(&fixed.delays_ms))
        .beside("no autoscaling", mean_s(&fixed.delays_ms))
        .figure("autoscaled_delay_max", longest_s(&warm), "s")
        .within_bar(longest_s(&warm) <= longest_s(&fixed))
        .beside("no autoscaling", longest_s(&fixed))
        .figure("cold_served_soon", cold.soon_percent, "%")
        .figure("cold_harvested", cold.used_percent, "%")
        .figure("cold_delay_mean", mean_s(&cold.delays_ms), "s")
        .figure("cold_delay_max", longest_s(&cold), "s")
        .failures([fixed.failures, warm.failures, cold.failures].concat())
}

/// What fillers did on all clusters.
#[derive(Clone, Copy, Debug)]
struct All {
    /// Part of the idle GPU time that was served.
    harvested_percent: f64,
    evictions_an_hour: f64,
    /// How much longer jobs waited, on average.
    delay_s: f64,
}

impl All {
    fn of(demands: &[Demand], played: impl Iterator<Item = (Served, Waited)>) -> All {
        let (mut served, mut waited) = (Served::default(), Waited::default());
        for (one, jobs) in played {
            served.gpu_ms += one.gpu_ms;
            served.evictions += one.evictions;
            waited.jobs += jobs.jobs;
            waited.ms += jobs.ms;
        }
        let idle_gpu_ms = demands.iter().map(Demand::idle_gpu_ms).sum();
        All {
            harvested_percent: share(served.gpu_ms, idle_gpu_ms),
            evictions_an_hour: served.an_hour(),
            delay_s: seconds(waited.ms) / waited.jobs.max(1) as f64,
        }
    }

    fn figures(self, report: ReportMaker, greedy: Option<All>) -> ReportMaker {
        let beside = |report: ReportMaker, value: fn(All) -> f64| match greedy {
            Some(greedy) => report.beside("first-fit", value(greedy)),
            None => report,
        };
        let report = report.figure("harvested", self.harvested_percent, "%");
        let report = beside(report, |all| all.harvested_percent);
        let report = report.figure("evictions", self.evictions_an_hour, "/GPU-h");
        let report = beside(report, |all| all.evictions_an_hour);
        beside(report.figure("start_delay_added", self.delay_s, "s"), |all| all.delay_s)
    }
}

/// Two plots of the idle GPU time that is left: against evictions, and against the waits of jobs. The nearer to the
/// corner, the better.
fn fronts(warm_up_ms: u64, own: &[All], greedy: &[All]) -> [Plot; 2] {
    let against = |x: &'static str, cost: fn(&All) -> f64| {
        let line = |name: &str, all: &[All]| {
            let point = |all: &All| (cost(all), 100.0 - all.harvested_percent);
            let mut points: Vec<(f64, f64)> = all.iter().map(point).collect();
            points.sort_by(|a, b| a.0.total_cmp(&b.0));
            Line { name: name.into(), points }
        };
        Plot {
            title: format!(
                "Remaining idle time by {x}, with a warm-up of {} s",
                warm_up_ms / 1_000
            ),
            x,
            y: "% of idle GPU-hours",
            lines: vec![line("rowen, by settle", own), line("first-fit, by quota", greedy)],
        }
    };
    [
        against("evictions per GPU-hour served", |all| all.evictions_an_hour),
        against("additional job wait time in seconds", |all| all.delay_s),
    ]
}
