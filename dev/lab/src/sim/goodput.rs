//! `rowen sim goodput`: replays node faults under one large training run, for each combination of settings.
//!
//! The production planner places the run, and the production state measures its goodput. A node fails when the trace
//! says so, whatever runs on it.

pub(super) mod faults;
mod recovery;

use std::{num::NonZeroUsize, thread};

use anyhow::{Result, ensure};
use clap::{Args, value_parser};
use rowen_experiment::{Report, ReportMaker, side_by_side};
use rowen_server::CHECKPOINT_WRITE_MS;
use rowen_state::{
    command::Command,
    model::NodeId,
    scheduler::{
        accounting::HOUR_MS,
        care::{Care, Policy},
        goodput::{Culprit, Goodput},
        jobs::{JobSpec, Resources},
    },
};

use self::{
    faults::Faults,
    recovery::{Failure, Release},
};
use crate::sim::{
    Pace, Progress, World,
    draws::Draws,
    jobs::{plain, replicated, uniform_fabric},
    world::hello,
};

const NODE_GPUS: u32 = 8;
/// The workers of each competing job, and the run times from which each draws one.
const OTHER_WORKERS: u32 = 4;
const OTHER_HOURS: [u64; 5] = [23, 37, 48, 59, 73];

/// The simulated cluster, the training run, and the settings to compare.
#[derive(Debug, Args)]
pub(super) struct Setup {
    /// Number of nodes with 8 GPUs each, including the nodes that never fail.
    #[arg(long, default_value_t = 400, value_parser = value_parser!(u32).range(1..=4_096))]
    nodes: u32,
    /// Number of nodes that the training run needs.
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u32).range(1..=4_096))]
    workers: u32,
    /// Cut the trace into this many equal parts, and replay them at once on as many times its nodes.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u32).range(1..=4_096))]
    fold: u32,
    /// Training time between the run's checkpoints.
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = duration_ms)]
    checkpoint_interval: u64,
    /// Time for which each checkpoint pauses the training.
    #[arg(long, value_name = "DURATION", default_value = rowen_spec::duration_text(CHECKPOINT_WRITE_MS), value_parser = duration_ms)]
    checkpoint_write: u64,
    /// Releases to compare; their default timers determine how long a fault stalls the run.
    #[arg(long, value_name = "RELEASE,…", value_delimiter = ',', default_value = "current")]
    release: Vec<Release>,
    /// Kinds of failure to compare: every fault silences its node, crashes a worker, or is detected at once.
    #[arg(long, value_name = "KIND,…", value_delimiter = ',', default_value = "dead-node")]
    failure: Vec<Failure>,
    /// Time that each attempt needs to start and load its checkpoint.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration_ms)]
    startup: u64,
    /// Probation periods to compare; 0 disables probation.
    #[arg(long, value_name = "DURATION,…", value_delimiter = ',', default_value = "0,1d", value_parser = duration_ms)]
    probation: Vec<u64>,
    /// Numbers of recent faults that make a node a repeat offender; 0 ignores the fault history.
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_value = "0,1")]
    repeat_faults: Vec<u32>,
    /// Numbers of spare nodes to compare.
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_value = "0,2")]
    spares: Vec<u32>,
    /// Also simulate the run as this many replicas that restart alone.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(2..=1_024))]
    replicas: Option<u32>,
    /// Time for which all other replicas pause when one fails and rejoins, in addition to its own startup.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration_ms, requires = "replicas")]
    rejoin: u64,
    /// Fill the other nodes with 32-GPU jobs that run for one to three days and cannot be preempted.
    #[arg(long)]
    busy: bool,
    /// Number of random assignments of the trace's nodes to positions in the fabric.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..=1_000))]
    seeds: u64,
}

#[derive(Clone, Copy)]
struct Case {
    probation_ms: u64,
    repeat_faults: u32,
    spares: u32,
    replicas: Option<u32>,
    release: Release,
    failure: Failure,
}

/// The costs that the state does not measure separately.
#[derive(Clone, Copy)]
struct Overhead {
    /// The GPU time that the other replicas lose in each interruption, which the state counts as productive.
    pause_us: u128,
    /// The share of the remaining productive time in which checkpoints are written.
    write_share: f64,
    recovery_ms: u64,
}

impl Setup {
    /// The number of replays.
    pub(super) fn plays(&self) -> usize {
        self.cases().len() * self.seeds as usize
    }

    pub(super) fn run(&self, faults: &Faults, progress: Progress<'_>) -> Result<Report> {
        let Setup { nodes, workers, seeds, busy, .. } = *self;
        let trace_nodes = faults.nodes * self.fold as usize;
        ensure!(trace_nodes <= nodes as usize, "the trace has {trace_nodes} nodes; raise --nodes");
        ensure!(workers <= nodes, "the run needs {workers} of {nodes} nodes; lower --workers");
        ensure!(
            workers.is_multiple_of(self.replicas.unwrap_or(1)),
            "--replicas must divide the {workers} workers"
        );
        let (cases, mut played) = (self.cases(), Vec::new());
        let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let play = |at: u64| {
            let sums = self.play(faults, cases[(at / seeds) as usize], at % seeds);
            progress(1);
            sums
        };
        side_by_side(0..self.plays() as u64, cores, play, |sums| played.push(sums));
        let played = played.into_iter().collect::<Result<Vec<_>>>()?;
        let outages = faults.changes.iter().filter(|change| change.fails).count();
        let title = format!("nodes={nodes} workers={workers} busy={busy} seeds={seeds}");
        let mut report = Report::begin("sim goodput", &title, 0, Vec::new())
            .played(self.length_ms(faults) * played.len() as u64)
            .figure("outages", outages as f64, "times");
        for (case, runs) in cases.iter().zip(played.chunks(seeds as usize)) {
            report = figures(report.case(&self.label(case)), runs, self.overhead(case));
        }
        Ok(report.finish())
    }

    fn cases(&self) -> Vec<Case> {
        let mut cases = Vec::new();
        let layouts = self.spares.iter().map(|spares| (*spares, None));
        let recoveries = self
            .failure
            .iter()
            .flat_map(|failure| self.release.iter().map(move |release| (*release, *failure)));
        for (spares, replicas) in layouts.chain(self.replicas.map(|replicas| (0, Some(replicas)))) {
            for &repeat_faults in &self.repeat_faults {
                for &probation_ms in &self.probation {
                    cases.extend(recoveries.clone().map(|(release, failure)| Case {
                        probation_ms,
                        repeat_faults,
                        spares,
                        replicas,
                        release,
                        failure,
                    }));
                }
            }
        }
        cases
    }

    /// Names the release and the kind of failure only if several are compared, because scripts select cases by label.
    fn label(&self, case: &Case) -> String {
        let Case { probation_ms, repeat_faults, spares, replicas, release, failure } = *case;
        let probation = rowen_spec::duration_text(probation_ms);
        let layout =
            replicas.map_or(format!("spares={spares}"), |replicas| format!("replicas={replicas}"));
        let label = format!("probation={probation} repeat_faults={repeat_faults} {layout}");
        if self.release.len() == 1 && self.failure.len() == 1 {
            return label;
        }
        let (failure, release) = (recovery::name(&failure), recovery::name(&release));
        format!("{label} failure={failure} release={release}")
    }

    fn overhead(&self, case: &Case) -> Overhead {
        let others = case.replicas.map_or(0, |replicas| self.workers - self.workers / replicas);
        Overhead {
            pause_us: u128::from(others * NODE_GPUS) * u128::from(self.rejoin) * 1_000,
            write_share: self.cycle_ms().map_or(0.0, |ms| self.checkpoint_write as f64 / ms as f64),
            recovery_ms: case.failure.recovery_ms(case.release),
        }
    }

    fn length_ms(&self, faults: &Faults) -> u64 {
        faults.length_ms().div_ceil(self.fold.into())
    }

    /// The time from the end of one checkpoint to the end of the next. `None`: the run writes none.
    fn cycle_ms(&self) -> Option<u64> {
        (self.checkpoint_interval > 0).then_some(self.checkpoint_interval + self.checkpoint_write)
    }

    fn play(&self, faults: &Faults, case: Case, seed: u64) -> Result<Goodput> {
        let Case { probation_ms, repeat_faults, spares, replicas, release, failure } = case;
        let length_ms = self.length_ms(faults);
        let stop_ms = failure.recovery_ms(release);
        let pace = Pace { launch_ms: self.startup, stop_ms, tick_ms: HOUR_MS, ..Pace::default() };
        let mut world = World::new(uniform_fabric(self.nodes, NODE_GPUS), pace);
        world.ask_now(Command::Care(Care::SetPolicy(Policy {
            probation_ms,
            repeat_faults,
            ..Policy::default()
        })));
        let mut spec = JobSpec {
            priority: 1,
            checkpoint_interval_ms: self.cycle_ms(),
            ..gang(self.workers, stop_ms)
        };
        spec.shape.spares = spares;
        if let Some(replicas) = replicas {
            spec.workers /= replicas;
            spec = replicated(spec, replicas..=replicas);
        }
        // The simulator subtracts the running time of every replica from the job's work.
        let run = world.submit_now(spec, 2 * length_ms * u64::from(replicas.unwrap_or(1)));
        checked(&world)?;

        let mut draws = Draws::new(seed);
        let mut nodes: Vec<NodeId> = world.cluster().nodes().iter().map(|(id, _)| id).collect();
        draws.shuffle(&mut nodes);
        for change in
            Faults::without_short(&faults.folded(self.fold), failure.tolerated_ms(release))
        {
            let node = nodes[change.node];
            let command = if change.fails {
                Command::NodeLost { node, came: 0 }
            } else {
                Command::NodeUp(hello(node))
            };
            world.ask(change.at_ms, command);
        }
        while let Some(next_ms) = world.next_event_ms().filter(|ms| self.busy && *ms < length_ms) {
            world.advance_to(next_ms);
            if world.cluster().queue().all(|job| Some(job.whole()) == run) {
                let hours = draws.one_of(&OTHER_HOURS).expect("the list is not empty");
                world.submit_now(gang(OTHER_WORKERS, stop_ms), hours * HOUR_MS);
            }
        }
        world.run_for(length_ms);
        checked(&world)?;
        let cluster = world.cluster();
        let job = run.and_then(|id| cluster.jobs().get(id));
        let mut members =
            job.iter().flat_map(|job| job.members.iter()).flat_map(|one| one.all.values());
        ensure!(members.all(|member| member.end.is_none()), "a replica ended before the trace did");
        Ok(job.and_then(|job| cluster.goodput_of(job)).unwrap_or_default().sums)
    }
}

/// A gang whose grace period does not cut `stop_ms` short.
fn gang(workers: u32, stop_ms: u64) -> JobSpec {
    JobSpec {
        notice_ms: stop_ms.max(120_000),
        ..plain(workers, Resources { gpus: NODE_GPUS, ..Resources::default() })
    }
}

fn checked(world: &World) -> Result<()> {
    let failures = world.failures();
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

fn duration_ms(text: &str) -> Result<u64, String> {
    let ms =
        if text.trim() == "0" { 0 } else { rowen_spec::duration(text.trim())?.as_millis() as u64 };
    if ms > 365 * 24 * HOUR_MS { Err("must be at most 365d".into()) } else { Ok(ms) }
}

fn figures(report: ReportMaker, runs: &[Goodput], overhead: Overhead) -> ReportMaker {
    let Overhead { pause_us, write_share, recovery_ms } = overhead;
    let mut sums = Goodput::default();
    runs.iter().for_each(|run| sums.add(run));
    let cost = sums.setback(Culprit::Node);
    let paused_us = (pause_us * u128::from(cost.count)).min(sums.productive_us);
    let writing_us = ((sums.productive_us - paused_us) as f64 * write_share) as u128;
    let wasted_us = sums.starting_us + cost.lost_us + cost.waiting_us + paused_us + writing_us;
    let percent =
        |gpu_us: u128| 100.0 * gpu_us as f64 / (sums.used_us() + cost.waiting_us).max(1) as f64;
    let counts = || runs.iter().map(|run| run.setback(Culprit::Node).count);
    report
        .figure("interruptions_mean", cost.count as f64 / runs.len() as f64, "times")
        .figure("interruptions_min", counts().min().unwrap_or(0) as f64, "times")
        .figure("interruptions_max", counts().max().unwrap_or(0) as f64, "times")
        .figure("recovery", recovery_ms as f64 / 1_000.0, "s")
        .figure(
            "goodput",
            percent((sums.productive_us - paused_us).saturating_sub(writing_us)),
            "%",
        )
        .figure("checkpointing", percent(writing_us), "%")
        .figure("starting", percent(sums.starting_us), "%")
        .figure("lost", percent(cost.lost_us + paused_us), "%")
        .figure("waiting", percent(cost.waiting_us), "%")
        .figure("unproductive", wasted_us as f64 / 3.6e9 / runs.len() as f64, "GPU-h")
}

#[cfg(test)]
mod tests {
    use super::{faults::NodeChange, *};

    #[test]
    fn a_run_on_every_node_waits_for_the_repair() {
        let change = |hours, fails| NodeChange { at_ms: hours * HOUR_MS, node: 0, fails };
        let faults = Faults { nodes: 1, changes: vec![change(80, true), change(100, false)] };
        let setup = Setup {
            nodes: 2,
            workers: 2,
            fold: 1,
            checkpoint_write: 0,
            release: vec![Release::Current],
            failure: vec![Failure::Ideal],
            checkpoint_interval: 10 * HOUR_MS,
            startup: HOUR_MS,
            probation: vec![0],
            repeat_faults: vec![0],
            spares: vec![0],
            replicas: None,
            rejoin: 0,
            busy: false,
            seeds: 2,
        };
        let report = setup.run(&faults, &|_| ()).unwrap();
        let names = ["interruptions_mean", "starting", "goodput", "lost", "waiting"];
        assert_eq!(names.map(|name| report.value(name).unwrap().round() as u32), [1, 1, 70, 9, 20]);

        // One of two replicas waits for 20 hours, and the other pauses for 2. No checkpoint is needed.
        let setup = Setup { spares: Vec::new(), replicas: Some(2), rejoin: 2 * HOUR_MS, ..setup };
        let report = setup.run(&faults, &|_| ()).unwrap();
        assert_eq!(names.map(|name| report.value(name).unwrap().round() as u32), [1, 1, 88, 1, 10]);
    }

    /// One of two nodes fails for `fault_ms` when the run has worked for 1,000 s, and again when the trace ends.
    fn replay(fault_ms: u64, options: &str) -> Report {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            setup: Setup,
        }
        let line = format!(
            "sim --nodes 2 --workers 2 --startup 0 --probation 0 --repeat-faults 0 --spares 0 --seeds 1 {options}"
        );
        let change = |at_ms, fails| NodeChange { at_ms, node: 0, fails };
        let changes = vec![
            change(1_000_000, true),
            change(1_000_000 + fault_ms, false),
            change(10_000_000, true),
        ];
        let Line { setup } = clap::Parser::parse_from(line.split_whitespace());
        setup.run(&Faults { nodes: 1, changes }, &|_| ()).unwrap()
    }

    #[test]
    fn a_fault_costs_the_recovery_time_of_its_release() {
        // The run lasts 10,000 s, and loses no work because it saves all the time.
        let stalled_s = |fault_ms, options: &str| {
            let report = replay(
                fault_ms,
                &format!("--checkpoint-interval 1ms --checkpoint-write 0 {options}"),
            );
            ((100.0 - report.value("goodput").unwrap()) * 100.0).round() as u64
        };
        assert_eq!(stalled_s(60_000, ""), 67);
        assert_eq!(stalled_s(60_000, "--release 0.5.0"), 132);
        assert_eq!(stalled_s(5_000, "--failure crash"), 10);
        assert_eq!(stalled_s(5_000, "--failure crash --release 0.5.0"), 122);
        assert_eq!(stalled_s(40_000, ""), 0);
        assert_eq!(stalled_s(40_000, "--release 0.5.0"), 132);
    }

    #[test]
    fn writing_checkpoints_is_not_goodput() {
        let shares = |options| {
            let report = replay(1, options);
            ["goodput", "checkpointing"].map(|name| report.value(name).unwrap().round() as u32)
        };
        assert_eq!(shares("--checkpoint-interval 9m"), [90, 10]);
        assert_eq!(shares("--checkpoint-interval 0"), [100, 0]);
    }
}
