//! `rowen sim spans`: compares how many leaf switches, racks and spines gangs span under Rowen's, Slurm's and Kueue's
//! placement rules.
//!
//! Rowen schedules the trace first. The other rules then place the same gangs at the same start times, so the queueing
//! delay is identical. The report shows the number of domains that gangs span, weighted by GPU-hours and divided by the
//! minimum for an empty fabric.

mod touched;

use rowen_experiment::{Events, Report, ReportMaker, percentile};
use rowen_topology::{FabricRecord, FlatIndex, InventoryError, NodePos};

use crate::sim::{
    Options, Progress, TraceJob, World,
    jobs::{gang, mean_s, seconds, submit_all, waits_ms},
    peers::{Kueue, Rule, Slurm},
    trace::at_load,
};

pub(crate) use self::touched::Spans;
use self::touched::Stay;

/// Plays the trace on a fabric. The time between jobs is scaled so that on average `load_percent` of the GPUs are asked
/// for.
pub fn run_spans(
    trace: &[TraceJob],
    fabric: FabricRecord,
    load_percent: u32,
    progress: Progress<'_>,
) -> Result<Report, InventoryError> {
    let index = FlatIndex::build(&fabric)?;
    let gpus: u64 = fabric.nodes.iter().map(|node| u64::from(node.gpu_count)).sum();
    let (fit, too_large): (Vec<TraceJob>, Vec<TraceJob>) =
        trace.iter().cloned().partition(|job| gang(job, &fabric).is_some());
    let trace = at_load(&fit, gpus, load_percent);
    let options = Options::on(fabric);
    let mut world = World::new(options.fabric.clone(), options.pace);
    submit_all(&mut world, &trace, &options);
    world.run(progress);
    let stays: Vec<Stay> =
        world.ended().iter().filter_map(|job| Stay::of(world.cluster(), job)).collect();
    let waits = waits_ms(world.ended());
    let case = format!("nodes={} load={load_percent}", index.node_count());
    let report = Report::begin("sim spans", &case, world.cluster().state_hash(), world.failures())
        .figure("jobs", stays.len() as f64, "jobs")
        .figure("jobs_too_large", too_large.len() as f64, "jobs")
        .figure("queueing_delay_mean", mean_s(&waits), "s")
        .figure("queueing_delay_p99", seconds(percentile(&waits, 99)), "s")
        .played(world.elapsed_ms());
    let own = stays.iter().map(|stay| Stood { nodes: stay.nodes.clone(), late_ms: 0 });
    let mut policies = vec![("rowen", own.collect())];
    let rules: [(&str, &dyn Rule); 2] = [("slurm", &Slurm), ("kueue", &Kueue)];
    policies.extend(rules.map(|(name, rule)| (name, play(&index, &stays, rule))));
    Ok(compared(report, &index, &stays, &policies).finish())
}

/// Where a gang stood, and how much later than with Rowen it got there.
#[derive(Clone, Default)]
struct Stood {
    nodes: Vec<u32>,
    late_ms: u64,
}

/// Only gangs are counted that every rule could start in time: with a later start there is more room in one piece.
fn compared(
    mut report: ReportMaker,
    index: &FlatIndex,
    stays: &[Stay],
    policies: &[(&str, Vec<Stood>)],
) -> ReportMaker {
    let in_time = |at: &usize| policies.iter().all(|(_, stood)| stood[*at].late_ms == 0);
    let counted: Vec<usize> = (0..stays.len()).filter(in_time).collect();
    report = report.figure("jobs_compared", counted.len() as f64, "jobs");
    for (name, stood) in policies {
        let mut spans = Spans::new(index);
        for at in &counted {
            let stay = &stays[*at];
            spans.add(stay.gpus, &stood[*at].nodes, stay.to_ms - stay.from_ms);
        }
        let late_ms: Vec<u64> = stood.iter().map(|one| one.late_ms).collect();
        report = spans.figures(report.case(&format!("policy={name}")));
        report = report.figure("starts_later_mean", mean_s(&late_ms), "s");
    }
    report
}

/// Lets a rule place the same gangs. A gang for which it finds no place waits until it does.
fn play(fabric: &FlatIndex, stays: &[Stay], rule: &dyn Rule) -> Vec<Stood> {
    let mut free: Vec<u32> =
        (0..fabric.node_count()).map(|pos| fabric.gpu_count(NodePos(pos)).into()).collect();
    // A gang that comes (`None`), or that ends, with the nodes that it had.
    let mut events: Events<(usize, Option<Vec<u32>>)> = Events::default();
    (0..stays.len()).for_each(|at| events.add(stays[at].from_ms, (at, None)));
    let mut stood = vec![Stood::default(); stays.len()];
    let mut waiting: Vec<usize> = Vec::new();
    while let Some(now_ms) = events.next_ms() {
        while let Some((at, nodes)) = events.take_due(now_ms) {
            match nodes {
                None => waiting.push(at),
                Some(nodes) => nodes.iter().for_each(|node| free[*node as usize] += stays[at].gpus),
            }
        }
        waiting.retain(|at| {
            let stay = &stays[*at];
            let slots: Vec<u32> = free.iter().map(|free| free / stay.gpus).collect();
            let Some(nodes) = rule.place(fabric, &slots, stay.nodes.len() as u32) else {
                return true;
            };
            nodes.iter().for_each(|node| free[*node as usize] -= stay.gpus);
            stood[*at] = Stood { nodes: nodes.clone(), late_ms: now_ms - stay.from_ms };
            events.add(now_ms + stay.to_ms - stay.from_ms, (*at, Some(nodes)));
            false
        });
    }
    stood
}
