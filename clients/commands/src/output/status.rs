//! Formats the cluster status.

use anstyle::{AnsiColor, Style};
use rowen_terminal::Printable;
use rowen_views::{GpuTimeView, StatusView, TenantUsageView};

use super::table::{Tint, columns_if_any, number, page, paragraphs, word};
use super::words;

/// Cells of the bar that shows what the GPU time went to.
const BAR: u64 = 50;

fn parts(time: &GpuTimeView) -> [(&'static str, u64, Style); 4] {
    [
        ("gangs", time.gang_gpu_ms, AnsiColor::Yellow.on_default()),
        ("fillers", time.filler_gpu_ms, AnsiColor::Cyan.on_default()),
        ("idle", time.idle_gpu_ms, Style::new().dimmed()),
        ("down", time.down_gpu_ms, AnsiColor::Red.on_default()),
    ]
}

/// `gangs 61.9 %, fillers 31.0 %, idle 7.1 %, down 0.0 %`.
fn shares(time: &GpuTimeView) -> String {
    let total = total(time).max(1);
    let share = |(name, ms, _): (&str, u64, Style)| {
        let permille = (u128::from(ms) * 1_000 + u128::from(total) / 2) / u128::from(total);
        format!("{name} {}.{} %", permille / 10, permille % 10)
    };
    parts(time).map(share).join(", ")
}

/// The shares as a bar: `gggggff..`.
fn bar(time: &GpuTimeView, colour: bool) -> Printable {
    let total = total(time);
    if total == 0 {
        return Printable::default();
    }
    let (mut sum, mut drawn, mut text) = (0u128, 0, Printable::default());
    for ((_, ms, style), mark) in parts(time).into_iter().zip(["g", "f", ".", "x"]) {
        sum += u128::from(ms);
        // Rounding the running sum makes the parts fill the bar exactly.
        let end = ((sum * u128::from(BAR) + u128::from(total) / 2) / u128::from(total)) as usize;
        let cells = end - drawn;
        drawn = end;
        if colour && cells > 0 {
            text = text + Printable::styled(&"█".repeat(cells), style);
        } else {
            text = text + mark.repeat(cells);
        }
    }
    text
}

fn total(time: &GpuTimeView) -> u64 {
    parts(time).iter().map(|part| part.1).sum()
}

/// `status`.
pub(crate) fn show(view: &StatusView, colour: bool) -> Printable {
    let simulated = if view.simulated { ", simulated" } else { "" };
    let replicas: Vec<String> = view
        .replicas
        .iter()
        .map(|r| format!("{} at {}{}", r.id, r.addr, if r.leader { " (leader)" } else { "" }))
        .collect();
    let violations = match view.violations.as_slice() {
        [] => Tint::Good.paint("all hold", colour),
        some => Tint::Bad.paint(&some.join("; "), colour),
    };
    let log = format!(
        "term {}, applied {}, incarnation {}",
        view.term, view.applied_index, view.incarnation
    );
    let mut pairs = vec![
        ("Replicas", replicas.join(", ").into()),
        ("Log", log.into()),
        ("State hash", view.state_hash.as_str().into()),
        ("Clock", words::utc(view.unix_ms).into()),
        ("Invariants", violations),
        ("Jobs", format!("{} running, {} queued", view.jobs_running, view.jobs_queued).into()),
        ("GPUs", format!("{}{simulated}", view.gpus).into()),
        ("GPU time", shares(&view.gpu_time).into()),
        ("", bar(&view.gpu_time, colour)),
        ("Evictions", view.evictions.to_string().into()),
    ];
    let names = std::iter::once("Problems").chain(std::iter::repeat(""));
    pairs.extend(names.zip(view.problems.iter().map(|line| Tint::Bad.paint(line, colour))));
    let title = format!("Rowen {}", view.version);
    paragraphs([page(&title, &pairs, colour), usage(&view.usage, colour)])
}

fn usage(lines: &[TenantUsageView], colour: bool) -> Printable {
    let row = |line: &TenantUsageView| {
        vec![
            word(&line.tenant),
            word(&line.class),
            word(&line.gpu_model),
            number(words::gpu_time(line.gpu_ms)),
        ]
    };
    columns_if_any(&["TENANT", "CLASS", "MODEL", "USED"], lines.iter().map(row).collect(), colour)
}
