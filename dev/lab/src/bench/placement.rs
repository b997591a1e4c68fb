//! `rowen bench placement`: measures the planner's decision latency. The baseline is one linear scan of every node's
//! free GPUs, which no planner can beat.
//!
//! Latency is measured as the planning thread's CPU time, which is independent of other work on the machine. A decision
//! is a complete plan for a queue that contains one gang. It starts from an immutable view of the state and produces
//! the gang's placement, its preemption victims, or the reason that it must wait.

pub(super) mod backlog;
mod beside;
mod span;
pub(super) mod world;

use std::hint::black_box;

use anyhow::{Result, ensure};
use rowen_experiment::{Check, Figure, Report, percentile};
use rowen_state::{
    Cluster,
    model::JobId,
    scheduler::plans::{Decision, Plan},
};
use rowen_terminal::note;

use self::span::Spans;
use self::world::{Load, NODE_GPUS, World, gang, shape};
use super::common::Common;
use super::proc::{self, cpu_us};

/// GPUs of the fabric for which the aims below hold.
const LARGEST: u32 = 131_072;
/// Jobs of a full queue, and how many different ones there are among them.
const PENDING: u32 = 10_000;
const SHAPES: u32 = 200;
/// Aims on the largest fabric, half full: GPUs of the gang, and microseconds.
const BARS_US: [(u32, f64); 5] = [(1, 50.0), (8, 50.0), (64, 50.0), (512, 50.0), (16_384, 500.0)];
const EVICTING_BAR_US: f64 = 1_000.0;
/// Decisions of each case for which it is counted how far apart the gang stands.
const SPANS: u32 = 20;
/// The same aims in scans of all nodes, which hold on every machine: GPUs of the largest gang, and scans.
const SCANS_BARS: [(u32, f64); 2] = [(512, 9.0), (16_384, 90.0)];
const CYCLE_SCANS_BAR: f64 = 3_500.0;
const CYCLE_BAR_US: f64 = 20_000.0;
/// How long a planner may hold up the thread that applies entries.
const HELD_UP_BAR_US: f64 = 1_000.0;

/// Arguments of `rowen bench placement`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Fabric sizes to test, in GPUs.
    #[arg(long, value_delimiter = ',', default_values_t = [1_024, 8_192, 32_768, LARGEST], value_name = "GPUS,…", value_parser = clap::value_parser!(u32).range(64..=524_288))]
    gpus: Vec<u32>,
    /// Gang sizes to test, in GPUs; gangs larger than half the fabric are skipped.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 8, 64, 512, 4_096, 16_384], value_name = "GPUS,…", value_parser = clap::value_parser!(u32).range(1..=131_072))]
    gangs: Vec<u32>,
    /// Number of decisions to measure in each case.
    #[arg(long, default_value_t = 200, value_name = "N", value_parser = clap::value_parser!(u32).range(10..=100_000))]
    samples: u32,
    #[command(flatten)]
    pub(super) common: Common,
}

pub(super) fn measure(args: &Args) -> Result<Report> {
    let mut bench = Bench {
        samples: args.samples,
        figures: Vec::new(),
        outcomes: Vec::new(),
        is_as_expected: true,
    };
    for &gpus in &args.gpus {
        ensure!(gpus % NODE_GPUS == 0, "--gpus: {gpus} is not a multiple of {NODE_GPUS}");
        let before = proc::resident_bytes(std::process::id())?;
        for load in [Load::Empty, Load::Half, Load::Full95] {
            note(&format!("{gpus} GPUs, {}", load.name()));
            bench.decisions(World::new(gpus, load)?, gpus, load.name(), &args.gangs)?;
        }
        let mut world = World::new(gpus, Load::Half)?;
        let bytes = proc::resident_bytes(std::process::id())?.saturating_sub(before) as f64;
        bench.figures.push(Figure::new("memory", case(gpus), bytes / f64::from(gpus), "B/GPU"));
        bench.view(&mut world, gpus)?;
        let beside = beside::slowest_applies_us(&mut world, args.samples)?;
        for (what, us) in beside {
            let slowest = Figure::new("apply_slowest", format!("{} {what}", case(gpus)), us, "us");
            bench.figures.push(slowest.at_most(HELD_UP_BAR_US));
        }
        world.fill()?;
        bench.decisions(world, gpus, "half+fillers", &args.gangs)?;
        bench.cycle(gpus, None)?;
        bench.cycle(gpus, Some(3_600_000))?;
        note(&format!("{gpus} GPUs, a backlog of large jobs"));
        bench.figures.extend(backlog::measure(gpus)?);
    }
    bench.fits(&args.gpus);
    let detail = bench.outcomes.join(", ");
    let checks = vec![Check {
        name: "every gang that fits was placed".into(),
        ok: bench.is_as_expected,
        detail,
    }];
    Ok(Report::new("bench placement", 7, bench.figures, checks))
}

fn case(gpus: u32) -> String {
    format!("gpus={gpus}")
}

struct Bench {
    samples: u32,
    figures: Vec<Figure>,
    outcomes: Vec<String>,
    is_as_expected: bool,
}

impl Bench {
    /// Times the decision for one gang of each size, which is alone in the queue.
    fn decisions(&mut self, mut world: World, gpus: u32, load: &str, gangs: &[u32]) -> Result<()> {
        for &size in gangs.iter().filter(|size| **size <= gpus / 2) {
            let case = format!("gpus={gpus} gang={size} load={load}");
            let scan_us = scan(&world, size.min(NODE_GPUS));
            let (mut us, mut placed, mut evicting) = (Vec::new(), 0, 0);
            for _ in 0..self.samples {
                let one = decide(&mut world, size, load)?;
                us.push(one.us);
                placed += u32::from(kind(&one.plan) == "start");
                evicting += u32::from(kind(&one.plan) == "hold");
                one.over(&mut world)?;
            }
            // Counted apart from what is timed, since it looks at every node and so fills the caches.
            let mut spans = Spans::new(&case);
            for _ in 0..self.samples.min(SPANS) {
                let one = decide(&mut world, size, load)?;
                spans.count(&one.view, one.job, &one.plan);
                one.over(&mut world)?;
            }
            let outcome = format!("{placed} start, {evicting} evict, of {}", self.samples);
            let expected = match load {
                "95%" => true,
                _ if size > gpus / 8 => true, // a quarter of the nodes is without gangs
                "half+fillers" => evicting == self.samples,
                _ => placed == self.samples,
            };
            self.is_as_expected &= expected;
            let mark = if expected { "" } else { " UNEXPECTED" };
            if load == "95%" || placed + evicting < self.samples || !expected {
                self.outcomes.push(format!("{case}: {outcome}{mark}"));
            }
            self.push(&case, &us, scan_us, gpus, size, load);
            self.figures.extend(spans.figures());
        }
        Ok(())
    }

    fn push(&mut self, case: &str, us: &[f64], scan_us: f64, gpus: u32, size: u32, load: &str) {
        let scan = "one scan of all nodes";
        let mut p50 =
            Figure::new("decision_p50", case, percentile(us, 50), "us").beside(scan, scan_us);
        let bar = match load {
            "half" => BARS_US.iter().find(|(gang, _)| *gang == size).map(|(_, bar)| *bar),
            "half+fillers" => Some(EVICTING_BAR_US),
            _ => None,
        };
        if let Some(bar) = bar.filter(|_| gpus == LARGEST) {
            p50 = p50.at_most(bar);
        }
        self.figures.push(p50);
        self.figures.push(Figure::new("decision_p99", case, percentile(us, 99), "us"));
        let mean_us = us.iter().sum::<f64>() / us.len() as f64;
        self.figures.push(Figure::new("decisions", case, 1e6 / mean_us, "/s"));
        let scans = Figure::new("decision_scans", case, percentile(us, 50) / scan_us, "scans");
        let bar = SCANS_BARS.iter().find(|(largest, _)| size <= *largest);
        self.figures.push(match bar.filter(|_| gpus == LARGEST && load == "half") {
            Some((_, bar)) => scans.at_most(*bar),
            None => scans,
        });
    }

    /// Times the plan for 10,000 waiting jobs of 200 kinds, with 95 % of the fabric in use. With time limits the first
    /// jobs get planned starts, and others may start before them where that delays none.
    fn cycle(&mut self, gpus: u32, limit_ms: Option<u64>) -> Result<()> {
        let limits = if limit_ms.is_some() { " with time limits" } else { "" };
        note(&format!("{gpus} GPUs, {PENDING} pending jobs{limits}"));
        let mut world = World::limited(gpus, Load::Full95, limit_ms)?;
        for number in 0..PENDING {
            let mut spec = shape(number % SHAPES);
            spec.time_limit_ms = limit_ms.map(|most| most * u64::from(1 + number % 24) / 6);
            world.submit(spec)?;
        }
        let scan_us = scan(&world, NODE_GPUS);
        let begun_us = cpu_us();
        let plan = rowen_placement::plan(&world.cluster);
        let first_us = cpu_us() - begun_us;
        world.commit(plan)?;
        world.settle()?;
        let mut us = Vec::new();
        for _ in 0..self.samples.min(50) {
            world.churn()?;
            let begun_us = cpu_us();
            let plan = black_box(rowen_placement::plan(black_box(&world.cluster)));
            us.push(cpu_us() - begun_us);
            world.commit(plan)?;
        }
        let limits = if limit_ms.is_some() { " limits=yes" } else { "" };
        let case = format!("gpus={gpus} pending={PENDING} shapes={SHAPES}{limits}");
        for (case, us) in [(format!("{case} first"), first_us), (case.clone(), percentile(&us, 50))]
        {
            let scans = Figure::new("cycle_scans", &*case, us / scan_us, "scans");
            self.figures.push(match gpus {
                LARGEST => scans.at_most(CYCLE_SCANS_BAR),
                _ => scans,
            });
            self.figures.push(Figure::new("cycle", case, us, "us").at_most(CYCLE_BAR_US));
        }
        let one_new = Figure::new("one_new_job", case, self.one_new(&mut world)?, "us");
        self.figures.push(one_new);
        Ok(())
    }

    /// Times the plan when one more job has come and nothing else has changed since the last plan.
    fn one_new(&self, world: &mut World) -> Result<f64> {
        let (plan, mut waiting) = rowen_placement::plan_new(&world.cluster, &Default::default());
        world.commit(plan)?;
        let mut us = Vec::new();
        for number in 0..self.samples.min(50) {
            world.submit(shape(number % SHAPES))?;
            let begun_us = cpu_us();
            let (plan, left) = rowen_placement::plan_new(&world.cluster, &waiting);
            us.push(cpu_us() - begun_us);
            world.commit(plan)?;
            waiting = left;
        }
        Ok(percentile(&us, 50))
    }

    /// Times the copy of the state that a planner takes. Entries are not applied meanwhile.
    fn view(&mut self, world: &mut World, gpus: u32) -> Result<()> {
        let mut us = Vec::new();
        for _ in 0..self.samples {
            world.churn()?;
            let begun_us = cpu_us();
            black_box(world.cluster.clone());
            us.push(cpu_us() - begun_us);
        }
        let view = Figure::new("view", case(gpus), percentile(&us, 99), "us");
        self.figures.push(view.at_most(HELD_UP_BAR_US));
        Ok(())
    }

    /// How cost grows with nodes: the exponent between the smallest and the largest fabric.
    fn fits(&mut self, sizes: &[u32]) {
        let (Some(&small), Some(&large)) = (sizes.iter().min(), sizes.iter().max()) else { return };
        if small == large {
            return;
        }
        for load in ["half", "half+fillers"] {
            for size in [1, 8, 64, 512] {
                let of = |gpus| {
                    let case = format!("gpus={gpus} gang={size} load={load}");
                    let p50 = |one: &&Figure| one.name == "decision_p50" && one.case == case;
                    self.figures.iter().find(p50).map(|figure| figure.value)
                };
                let (Some(from), Some(to)) = (of(small), of(large)) else { continue };
                let exponent = (to / from).ln() / (f64::from(large) / f64::from(small)).ln();
                let case = format!("gang={size} load={load}, {small} to {large} GPUs");
                let growth = Figure::new("growth", case, exponent, "exponent").at_most(1.0);
                self.figures.push(growth);
            }
        }
    }
}

/// A gang that was submitted, and the plan for it.
struct Decided {
    job: JobId,
    view: Cluster,
    plan: Plan,
    us: f64,
}

fn decide(world: &mut World, size: u32, load: &str) -> Result<Decided> {
    world.churn()?;
    if load == "half+fillers" {
        world.settle()?;
    }
    let job = world.submit(gang(size, size.min(NODE_GPUS), None))?;
    let view = world.cluster.clone();
    let begun_us = cpu_us();
    let plan = black_box(rowen_placement::plan(black_box(&view)));
    Ok(Decided { job, view, plan, us: cpu_us() - begun_us })
}

impl Decided {
    /// Carries out the plan, if the gang can start, and ends the gang.
    fn over(self, world: &mut World) -> Result<()> {
        if kind(&self.plan) == "start" {
            world.commit(self.plan)?;
        }
        world.end(self.job)
    }
}

fn kind(plan: &Plan) -> &'static str {
    let kind = |decision: &Decision| match decision {
        Decision::Start { .. } => Some("start"),
        Decision::Hold { .. } => Some("hold"),
        _ => None,
    };
    plan.decisions.iter().find_map(kind).unwrap_or("wait")
}

/// How many nodes have `gpus` free, by one pass over an array of counts: the median of many.
fn scan(world: &World, gpus: u32) -> f64 {
    let free: Vec<u16> =
        world.cluster.nodes().values().map(|node| node.free().count() as u16).collect();
    const PASSES: u32 = 100;
    let many = || {
        let begun_us = cpu_us();
        for _ in 0..PASSES {
            black_box(rowen_experiment::scan(black_box(&free), gpus as u16));
        }
        (cpu_us() - begun_us) / f64::from(PASSES)
    };
    percentile(&(0..21).map(|_| many()).collect::<Vec<_>>(), 50)
}
