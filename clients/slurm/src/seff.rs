//! `seff`: compares the resources that a job has used with those that it was allocated.

use anyhow::ensure;
use clap::Parser;

use crate::{
    CLUSTER, Command, Outcome,
    jobs::{self, Filter, Selector},
    print,
    record::{Record, State, records_since},
    sacct,
    value::Value,
};

/// Report the CPU, memory and GPU efficiency of a job.
#[derive(Debug, Parser)]
struct Args {
    /// A job, an array task such as 12_3, or an array, for all of its tasks.
    job: String,
}

pub(crate) async fn run(command: &mut Command) -> Outcome {
    let args: Args = command.parse()?;
    let filter = Filter { ids: Selector::parse(&[args.job])?, ..Filter::default() };
    let mut jobs = sacct::fetch(command, &filter, 0, true).await?;
    jobs::add_usage(&mut command.client, &mut jobs).await?;
    let mut all = filter.apply(records_since(&jobs, 0), Record::accounted_state);
    // The components of a heterogeneous job share their steps, so they have one report.
    all.dedup_by_key(|record| (record.job.id, record.tasks.clone()));
    all.iter_mut().for_each(|record| record.component = None);
    ensure!(!all.is_empty(), "Job not found.");
    print(&all.iter().map(report).collect::<Vec<_>>().join("\n"))
}

fn report(job: &Record<'_>) -> String {
    let state = job.accounted_state();
    let mut lines = vec![format!("Job ID: {}", job.job.id)];
    lines.extend(job.index().map(|_| format!("Array Job ID: {}", job.id())));
    lines.push(format!("Cluster: {CLUSTER}"));
    lines.push(format!(
        "User/Group: {}/{}",
        Value::from(job.user()),
        Value::from(&job.spec.tenant)
    ));
    let exit =
        if state.is_active() { String::new() } else { format!(" (exit code {})", job.exit().0) };
    lines.push(format!("State: {}{exit}", state.long()));
    match job.cpus() {
        1 => lines.push("Cores: 1".to_owned()),
        _ => lines.extend([
            format!("Nodes: {}", job.nodes()),
            format!("Cores per node: {}", job.cpus_per_node()),
        ]),
    }
    if state == State::Pending {
        lines.push("Efficiency not available for jobs in the PENDING state.".to_owned());
    } else {
        lines.extend(cpu(job).into_iter().chain(memory(job)).chain(gpu(job).into_iter().flatten()));
    }
    if state == State::Running {
        lines.push("WARNING: Efficiency statistics may be misleading for RUNNING jobs.".to_owned());
    }
    lines.join("\n") + "\n"
}

fn cpu(job: &Record<'_>) -> [String; 3] {
    let core_s = job.cpus() * job.elapsed_s();
    [
        format!("CPU Utilized: {}", Value::Clock((job.cpu_ms() + 500) / 1_000)),
        format!(
            "CPU Efficiency: {} of {} core-walltime",
            percent(job.cpu_ms(), core_s * 1_000),
            Value::Clock(core_s)
        ),
        format!("Job Wall-clock time: {}", Value::Clock(job.elapsed_s())),
    ]
}

/// The memory of the step whose tasks have the highest sum of peaks. These peaks need not have coincided.
fn memory(job: &Record<'_>) -> [String; 2] {
    let steps = job.steps().into_iter().filter_map(|step| step.usage());
    let largest = steps.filter_map(|usage| Some((usage.total?.peak_memory_kib, usage.tasks))).max();
    // The command of an interactive job is not a step.
    let of_workers =
        || (job.worker_usage().map(|usage| usage.peak_memory_mib * 1_024).max().unwrap_or(0), 1);
    let (used_kib, tasks) = largest.unwrap_or_else(of_workers);
    let node_kib = job.memory_per_node_mib() * 1_024;
    let all_kib = node_kib * job.nodes();
    let share = match job.memory_per_cpu_mib() {
        _ if job.cpus() == 1 => String::new(),
        Some(mib) => format!(" ({}/core)", size(mib * 1_024)),
        None => format!(" ({}/node)", size(node_kib)),
    };
    [
        format!(
            "Memory Utilized: {}{}",
            size(used_kib),
            if tasks > 1 { " (estimated maximum)" } else { "" }
        ),
        match all_kib {
            0 => "Memory Efficiency: not available, because the job requested no memory".to_owned(),
            _ => format!(
                "Memory Efficiency: {} of {}{share}",
                percent(used_kib, all_kib),
                size(all_kib)
            ),
        },
    ]
}

/// Returns `None` if the job's GPUs were never sampled.
fn gpu(job: &Record<'_>) -> Option<[String; 2]> {
    let samples: u64 = job.worker_usage().map(|usage| usage.gpu_samples).sum();
    let load = job.worker_usage().map(|usage| usage.gpu_load_sum).sum();
    let peak_mib = job.worker_usage().map(|usage| usage.peak_gpu_memory_mib).max()?;
    (samples > 0).then(|| {
        [
            format!("GPU Efficiency: {}", percent(load, samples * 100)),
            format!("GPU Memory Utilized: {} (maximum of one GPU)", size(peak_mib * 1_024)),
        ]
    })
}

fn percent(part: u64, whole: u64) -> String {
    format!("{:.2}%", if whole == 0 { 0.0 } else { 100.0 * part as f64 / whole as f64 })
}

fn size(kib: u64) -> String {
    let power = kib.checked_ilog(1_024).map_or(1, |power| power.min(4));
    let unit = ["KB", "MB", "GB", "TB", "PB"][power as usize];
    format!("{:.2} {unit}", kib as f64 / 1_024_u64.pow(power) as f64)
}
