//! The words with which the terminal and the console present the daily ledger.

use rowen_api::v1::{LedgerReport, LedgerSums, Waste};

use crate::words::{self, count, gpu_hours, gpu_hours_number, grouped};

/// The layers of a chart, in the order of [`layers`].
pub const LAYERS: [&str; 7] = [
    "Jobs, active",
    "Jobs, allocated but idle",
    "Jobs, not measured",
    "Fillers",
    "Sold",
    "Idle",
    "Down",
];

/// The GPU time of each of the [`LAYERS`].
pub fn layers(sums: &LedgerSums) -> [u64; 7] {
    [
        sums.active_gpu_ms,
        sums.wasted_gpu_ms,
        sums.unmeasured_gpu_ms,
        sums.filler_ready_gpu_ms + sums.filler_changing_gpu_ms,
        sums.leased_gpu_ms + sums.hourly_gpu_ms,
        sums.held_gpu_ms + sums.free_gpu_ms,
        sums.down_gpu_ms,
    ]
}

/// For each of the [`LAYERS`] that has two parts, the share of the lesser one: `4% starting or stopping`.
pub fn details(sums: &LedgerSums) -> [String; 7] {
    let all = layers(sums);
    let mut details: [String; 7] = Default::default();
    for (layer, gpu_ms, what) in [
        (3, sums.filler_changing_gpu_ms, "starting or stopping"),
        (4, sums.hourly_gpu_ms, "by the GPU-hour"),
        (5, sums.held_gpu_ms, "held for upcoming work"),
    ] {
        if gpu_ms > 0 {
            details[layer] = format!("{} of it {what}", percent(gpu_ms, all[layer]));
        }
    }
    details
}

/// A share, rounded to a tenth of a percent.
pub fn percent(part: u64, whole: u64) -> String {
    format!("{:.1}%", 100.0 * part as f64 / whole.max(1) as f64)
}

/// The input and output tokens.
pub fn tokens(sums: &LedgerSums) -> u64 {
    sums.input_tokens.saturating_add(sums.cached_tokens).saturating_add(sums.output_tokens)
}

/// The days of a report, and the part of them that is not recorded.
pub fn period(report: &LedgerReport) -> String {
    let start = report.recorded_since_unix_ms.filter(|_| report.total.is_some()).map(words::time);
    let first = start.map_or(report.since.clone(), |at| at.strftime("%Y-%m-%d").to_string());
    let days = match first == report.until {
        true => format!("on {first}"),
        false => format!("from {first} to {}", report.until),
    };
    let begins = start.map(|at| at.strftime("; not recorded before %Y-%m-%d %H:%M").to_string());
    format!("{days} (UTC{})", begins.unwrap_or_default())
}

/// What the idle GPUs gained, what that cost, and who left GPUs idle. Each finding has a label.
pub fn findings(report: &LedgerReport) -> Vec<(&'static str, String)> {
    let sums = report.total.unwrap_or_default();
    let [active, wasted, unmeasured, fillers, sold, ..] = layers(&sums);
    let (jobs, harvested) = (active + wasted + unmeasured, fillers + sold);
    let mut all = Vec::new();
    if report.has_all_time && harvested > 0 {
        let [before, after] = [jobs, jobs + harvested].map(|gpu_ms| percent(gpu_ms, sums.gpu_ms));
        let users = if sold == 0 {
            "Fillers"
        } else if fillers == 0 {
            "Sales"
        } else {
            "Fillers and sales"
        };
        all.push((
            "Gained",
            format!(
                "{users} used {}, and raised occupancy from {before} to {after}.",
                gpu_hours(harvested)
            ),
        ));
    }
    if tokens(&sums) > 0 {
        let (all_tokens, output) = (grouped(tokens(&sums)), grouped(sums.output_tokens));
        let requests = format!(
            "{} request{}",
            grouped(sums.requests),
            if sums.requests == 1 { "" } else { "s" }
        );
        all.push((
            "Served",
            format!("{all_tokens} tokens ({output} of them output) in {requests}."),
        ));
    }
    if (report.has_all_time && harvested > 0) || sums.delayed_starts + sums.preemptions > 0 {
        all.push(("Cost to jobs", cost(&sums)));
    }
    for (label, wasters) in
        [("Wasted by team", &report.wasted_by_team), ("Wasted by user", &report.wasted_by_user)]
    {
        let one = |Waste { name, wasted_gpu_ms, job_gpu_ms }: &Waste| {
            format!(
                "{name} {} ({} of its jobs' time)",
                gpu_hours(*wasted_gpu_ms),
                percent(*wasted_gpu_ms, *job_gpu_ms)
            )
        };
        let more = |waste: &Waste| {
            format!(
                ", {} {} ({})",
                waste.name,
                gpu_hours_number(waste.wasted_gpu_ms),
                percent(waste.wasted_gpu_ms, waste.job_gpu_ms)
            )
        };
        if let [first, others @ ..] = &wasters[..] {
            all.push((
                label,
                format!("{}{}.", one(first), others.iter().map(more).collect::<String>()),
            ));
        }
    }
    all
}

fn cost(sums: &LedgerSums) -> String {
    let delays = match sums.delayed_starts {
        0 => "No start was delayed".to_owned(),
        starts => {
            format!("{} waited for {} in all", count(starts, "start"), gpu_hours(sums.delay_gpu_ms))
        }
    };
    match sums.preemptions {
        0 => format!("{delays}, and no work was lost."),
        stops => format!(
            "{delays}, and {} for leases lost {}.",
            count(stops, "preemption"),
            gpu_hours(sums.lost_gpu_ms)
        ),
    }
}
