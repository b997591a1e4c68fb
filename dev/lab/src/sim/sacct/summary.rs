//! Presents a replay as a short text for a terminal, and as the figures that `--json` prints.

use rowen_experiment::Report;

use super::{
    checkpoints,
    cluster::Source,
    numbers::{counted, date, dollars, duration, durations, grouped},
    replay::Scenario,
    study::{Comparison, Study, Waits},
};

/// One sentence that describes the jobs, the cluster and the period.
pub(super) fn scope(study: &Study<'_>) -> String {
    let (period, cluster) = (study.period, study.cluster);
    format!(
        "{} on {} with {}{}, from {} to {} ({}).",
        counted(study.accounting.runs.len() - study.too_large, "GPU job"),
        counted(cluster.kinds().values().sum(), "node"),
        counted(cluster.gpus() as usize, "GPU"),
        if cluster.source == Source::Given { "" } else { " (inferred)" },
        date(period.start_ms, "%F"),
        date(period.end_ms, "%F"),
        duration(period.length_ms() as f64 / 1_000.0),
    )
}

/// Problems that the reader must see before the results.
pub(super) fn warnings(study: &Study<'_>) -> Vec<String> {
    let too_large = (study.too_large > 0).then(|| {
        format!(
            "Omitted {} that the simulated cluster cannot hold.",
            counted(study.too_large, "job")
        )
    });
    let too_short = study.period.is_too_short().then(|| {
        "The export is complete for less than a day, so its idle time and revenue are unreliable. \
         Export a longer period, for example with sacct -S now-30days."
            .to_owned()
    });
    let truncated = study.guest_mode.guests.truncated_jobs;
    let truncated = (truncated > 0).then(|| {
        format!(
            "The results for guest mode are unreliable: the simulated cluster has too few GPUs to run {} as \
             recorded. Omit --nodes and --fabric to infer its size.",
            counted(truncated, "job")
        )
    });
    let failures =
        study.failures().into_iter().map(|text| format!("The simulation failed: {text}"));
    let over_limits = study
        .over_limits
        .filter(|jobs| *jobs > 0)
        .map(|jobs| format!("The site's limits kept {} from starting.", counted(jobs, "job")));
    too_short
        .into_iter()
        .chain(too_large)
        .chain(over_limits)
        .chain(study.limit_warnings.clone())
        .chain(truncated)
        .chain(failures)
        .collect()
}

pub(super) fn text(study: &Study<'_>) -> String {
    let Comparison { recorded, simulated } = study.waits();
    let row = |name: &str, cells: [String; 3]| {
        format!("{name:<24}{:>12}{:>12}{:>17}", cells[0], cells[1], cells[2])
    };
    let harvests = study.harvests();
    let waits = [&recorded, &simulated, &harvests[0].waits, &harvests[1].waits];
    let percentiles = |percent| waits.map(|waits| waits.percentile_s(percent));
    let columns = [waits.map(Waits::mean_s), percentiles(50), percentiles(95)].map(durations);
    let waits =
        |name: &str, at: usize| row(name, columns.each_ref().map(|cells| cells[at].clone()));
    let mut lines = vec![
        format!("Replayed {}", scope(study)),
        format!("Skipped {}.", study.accounting.skipped),
    ];
    lines.extend(warnings(study));
    lines.extend([
        String::new(),
        row("WAIT TIME", ["MEAN", "MEDIAN", "95TH PERCENTILE"].map(str::to_owned)),
        waits("Recorded", 0),
        waits("Rowen", 1),
    ]);
    for (at, harvest) in (2..).zip(&harvests) {
        lines.push(waits(&format!("Rowen with {}", harvest.name.to_lowercase()), at));
    }
    let header =
        row("CHECKPOINTS ON NOTICE", ["MEAN WAIT", "WITH THEM", "CHANGE"].map(str::to_owned));
    lines.extend([String::new(), header]);
    lines.extend(checkpoints::rows(study).into_iter().map(|[name, cells @ ..]| row(&name, cells)));
    lines.push(checkpoints::cost(study));
    let hours = |name: &str, gpu_hours: f64, revenue: String| {
        let percent = format!("{:.1}%", study.percent_of_capacity(gpu_hours));
        row(name, [grouped(gpu_hours), percent, revenue])
    };
    lines.extend([
        String::new(),
        row("GPU TIME", ["GPU-HOURS", "OF CLUSTER", "REVENUE"].map(str::to_owned)),
        hours("Used by jobs", study.job_gpu_hours(), "-".to_owned()),
        hours("Idle", study.idle_gpu_hours(), "-".to_owned()),
    ]);
    for harvest in &harvests {
        let name = format!("{} at {}", harvest.name, dollars(harvest.price_dollars));
        lines.push(hours(&name, harvest.gpu_hours, dollars(harvest.revenue_dollars)));
    }
    let header =
        row("GUEST MODE UNDER SLURM", ["GPU-HOURS", "OF IDLE", "REVENUE"].map(str::to_owned));
    lines.extend([String::new(), header]);
    lines.extend(study.guest_mode.rows().map(|[name, cells @ ..]| row(&name, cells)));
    lines.extend([
        study.guest_mode.delays(),
        String::new(),
        study.guest_mode.packing().to_owned(),
        format!("The replay omits {}reservations, outages, CPUs and memory, which add to recorded waits.", if study.over_limits.is_some() { "" } else { "limits, " }),
        "Fillers, leases and guests are alternatives. Their revenue assumes demand for all idle GPU time.".to_owned(),
    ]);
    lines.join("\n")
}

pub(super) fn report(study: &Study<'_>) -> Report {
    let Comparison { recorded, simulated } = study.waits();
    let (accounting, skipped) = (study.accounting, study.accounting.skipped);
    let mut report = Report::begin("sim sacct", "", study.alone.state_hash, study.failures())
        .played(Scenario::ALL.len() as u64 * study.period.length_ms())
        .figure("jobs", (accounting.runs.len() - study.too_large) as f64, "jobs")
        .figure("jobs_compared", simulated.0.len() as f64, "jobs")
        .figure("jobs_requeued", accounting.requeued as f64, "jobs")
        .figure("jobs_too_large", study.too_large as f64, "jobs")
        .figure("jobs_over_limits", study.over_limits.unwrap_or(0) as f64, "jobs")
        .figure("skipped_steps", skipped.steps as f64, "rows")
        .figure("skipped_without_gpus", skipped.without_gpus as f64, "rows")
        .figure("skipped_mig", skipped.on_slices as f64, "rows")
        .figure("skipped_never_ran", skipped.never_ran as f64, "rows")
        .figure("skipped_duplicates", skipped.duplicates as f64, "rows")
        .figure("skipped_arrays", skipped.arrays as f64, "rows")
        .figure("gpus", study.cluster.gpus() as f64, "GPUs")
        .figure("period", study.period.length_ms() as f64 / 1_000.0, "s")
        .figure("period_complete", study.period.complete_ms() as f64 / 1_000.0, "s")
        .figure("used_by_jobs", study.job_gpu_hours(), "GPU-h")
        .beside("recorded", study.recorded_gpu_hours)
        .figure("idle", study.idle_gpu_hours(), "GPU-h")
        .figure("wait_mean", simulated.mean_s(), "s")
        .beside("recorded", recorded.mean_s());
    for (name, percent) in [("wait_p50", 50), ("wait_p95", 95), ("wait_p99", 99)] {
        report = report
            .figure(name, simulated.percentile_s(percent), "s")
            .beside("recorded", recorded.percentile_s(percent));
    }
    for (case, harvest) in ["idle=fillers", "idle=leases"].into_iter().zip(study.harvests()) {
        report = report
            .case(case)
            .figure("sold", harvest.gpu_hours, "GPU-h")
            .figure("price", harvest.price_dollars, "$/GPU-h")
            .figure("revenue", harvest.revenue_dollars, "$")
            .figure("wait_mean", harvest.waits.mean_s(), "s")
            .beside("jobs only", simulated.mean_s());
    }
    checkpoints::figures(study, study.guest_mode.figures(report)).finish()
}
