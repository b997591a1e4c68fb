//! Formats the goodput of a job, and the table of `report`.

use rowen_terminal::Printable;
use rowen_views::{InterruptionView, JobGoodputView, ReportRowView, ReportView, some};

use super::style::Style;
use super::table::{columns, columns_if_any, number, page, paragraphs, word};
use super::words::{count, gpu_time, span, utc};

/// The goodput section of `job show`.
pub(super) fn of_job(goodput: Option<&JobGoodputView>, colour: bool) -> Printable {
    let Some(goodput) = goodput else { return Printable::default() };
    let sums = &goodput.sums;
    let time = |gpu_ms| some(gpu_ms).map(gpu_time).unwrap_or_default();
    let labels = ["Productive", "Starting", "Lost work", "Waiting to restart"];
    let mut pairs: Vec<_> = labels.into_iter().zip(sums.parts().map(time)).collect();
    for (label, cost) in sums.causes().into_iter().filter(|(_, cost)| cost.interruptions > 0) {
        let total = gpu_time(cost.lost_gpu_ms + cost.waiting_gpu_ms);
        pairs.push((
            label,
            format!("{}, costing {total}", count(cost.interruptions, "interruption")),
        ));
    }
    pairs.extend([
        ("Not measured", time(goodput.unmeasured_gpu_ms)),
        ("Note", sums.caveat().unwrap_or_default()),
        ("Advice", goodput.advice().unwrap_or_default()),
    ]);
    let row = |one: &InterruptionView| {
        let node = one.node.as_ref().map(|node| format!("node {node}"));
        vec![
            number(one.attempt),
            word(utc(one.unix_ms)),
            word(node.or(one.reason.clone()).unwrap_or(one.cause.clone())),
            number(gpu_time(one.lost_gpu_ms)),
            number(gpu_time(one.waiting_gpu_ms)),
        ]
    };
    let header = ["ATTEMPT", "INTERRUPTED", "CAUSE", "LOST", "WAITING"];
    paragraphs([
        page(&format!("Goodput {}", sums.percent(sums.productive_gpu_ms)), &pairs, colour),
        columns_if_any(&header, goodput.interruptions.iter().map(row).collect(), colour),
    ])
}

/// `report`.
pub(crate) fn report(report: &ReportView, Style { wide, colour }: Style) -> Printable {
    let Some(first) = report.rows.first() else { return "No jobs with GPUs match.".into() };
    let shown = ["MONTH", "TENANT", "TEAM", "USER", "QUEUE"].into_iter().zip(names(first));
    let mut header: Vec<_> = shown.filter_map(|(heading, name)| name.map(|_| heading)).collect();
    let mut total = vec!["Total"];
    total.resize(header.len(), "");
    header.extend([
        "JOBS",
        "MEAN WAIT",
        "MAX WAIT",
        "GPU-HOURS",
        "GOODPUT",
        "STARTING",
        "LOST",
        "WAITING",
    ]);
    header.extend(["BY NODE", "BY PREEMPTION", "BY JOB", "BY OUTAGE"].into_iter().filter(|_| wide));
    let line = |names: Vec<&str>, row: &ReportRowView| {
        let mut cells = vec![row.started_jobs.to_string()];
        cells.extend([row.mean_wait_ms, row.max_wait_ms].map(|ms| ms.map_or("-".into(), span)));
        cells.push(format!("{:.2}", row.gpu_ms as f64 / 3_600_000.0));
        cells.extend(row.sums.parts().map(|gpu_ms| row.sums.percent(gpu_ms)));
        cells.extend(row.sums.causes().into_iter().filter(|_| wide).map(|(_, cost)| {
            format!(
                "{} ({})",
                row.sums.percent(cost.lost_gpu_ms + cost.waiting_gpu_ms),
                cost.interruptions
            )
        }));
        names.into_iter().map(word).chain(cells.into_iter().map(number)).collect()
    };
    let rows = report.rows.iter().map(|row| line(names(row).into_iter().flatten().collect(), row));
    let total = (report.rows.len() > 1).then(|| line(total, &report.total));
    let caveat = report.total.sums.caveat().map(|text| Printable::from(text + "."));
    paragraphs([columns(&header, rows.chain(total).collect(), colour), caveat.unwrap_or_default()])
}

fn names(row: &ReportRowView) -> [Option<&str>; 5] {
    [&row.month, &row.tenant, &row.team, &row.user, &row.queue].map(Option::as_deref)
}
