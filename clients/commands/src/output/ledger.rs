//! Draws the daily ledger as a stacked chart. Each layer has its own character, so the chart needs no color.

use anstyle::AnsiColor;
use rowen_api::v1::{LedgerReport, LedgerRow, LedgerSums};
use rowen_terminal::Printable;
use rowen_views::ledger::{LAYERS, details, findings, layers, percent, period, tokens};

use super::style::Style;
use super::table::{Value, columns, number, page, paragraphs, word};
use super::words::{gpu_hours, gpu_hours_number, grouped};

/// The character and the color of each of the [`LAYERS`].
const MARKS: [(&str, AnsiColor); 7] = [
    ("█", AnsiColor::Blue),
    ("!", AnsiColor::Yellow),
    ("▓", AnsiColor::Cyan),
    ("▒", AnsiColor::Green),
    ("$", AnsiColor::Magenta),
    ("·", AnsiColor::BrightBlack),
    ("x", AnsiColor::Red),
];
const ROW_CELLS: u64 = 30;
const TOTAL_CELLS: u64 = 72;

/// `report --since`.
pub(crate) fn report(report: &LedgerReport, style: Style) -> Printable {
    let has_groups = report.total.is_some()
        && report.rows.iter().any(|row| names(row).iter().any(Option::is_some));
    paragraphs([
        summary(report, style.colour),
        if has_groups { rows(&report.rows, style) } else { Printable::default() },
    ])
}

/// The report without its rows.
pub(crate) fn summary(report: &LedgerReport, colour: bool) -> Printable {
    let Some(total) = &report.total else {
        return format!("GPU time {}: not recorded.", period(report)).into();
    };
    let width = gpu_hours_number(total.gpu_ms).len().max("under 0.01".len());
    let all = LAYERS.into_iter().zip(layers(total)).zip(details(total)).enumerate();
    let legend = all.filter(|(_, ((_, gpu_ms), _))| *gpu_ms > 0).map(
        |(layer, ((label, gpu_ms), detail))| {
            let (hours, share) = (gpu_hours_number(gpu_ms), percent(gpu_ms, total.gpu_ms));
            mark(layer, 1, colour)
                + format!(" {label:<24}  {hours:>width$}  {share:>6}  {detail}").trim_end()
        },
    );
    let title = Printable::from(format!("{} {}", gpu_hours(total.gpu_ms), period(report)));
    let chart = (total.gpu_ms > 0).then(|| bar(total, TOTAL_CELLS, colour));
    let findings = findings(report);
    let findings = if findings.is_empty() {
        Printable::default()
    } else {
        page("Findings", &findings, colour)
    };
    paragraphs([Printable::lines([title].into_iter().chain(chart).chain(legend)), findings])
}

fn rows(all: &[LedgerRow], Style { wide, colour }: Style) -> Printable {
    let headings = ["DAY", "MONTH", "TENANT", "TEAM", "USER", "QUEUE", "MODEL", "SITE"];
    let shown: Vec<usize> =
        (0..headings.len()).filter(|at| all.iter().any(|row| names(row)[*at].is_some())).collect();
    let mut header: Vec<&str> = shown.iter().map(|at| headings[*at]).collect();
    header.extend(match wide {
        true => &[
            "GPU-HOURS",
            "ACTIVE",
            "WASTED",
            "UNMEASURED",
            "FILLERS",
            "SOLD",
            "IDLE",
            "DOWN",
            "TOKENS",
            "LOST HOURS",
        ][..],
        false => &["GPU-HOURS", "WASTED", "TOKENS"],
    });
    // Of the days before the record began, only the last is shown.
    let all = &all[all.iter().rposition(|row| !row.is_recorded).unwrap_or(0)..];
    let cells = |row: &LedgerRow| {
        let mut cells: Vec<Value> =
            shown.iter().map(|at| word(names(row)[*at].unwrap_or("-"))).collect();
        let Some(sums) = &row.sums else {
            cells.resize_with(header.len(), || number("-"));
            return cells;
        };
        let hours = |gpu_ms| number(gpu_hours_number(gpu_ms));
        cells.push(hours(sums.gpu_ms));
        cells.extend(
            if wide { layers(sums).to_vec() } else { vec![sums.wasted_gpu_ms] }
                .into_iter()
                .map(hours),
        );
        cells.push(number(grouped(tokens(sums))));
        cells.extend(wide.then(|| hours(sums.delay_gpu_ms + sums.lost_gpu_ms)));
        cells
    };
    // The last column is aligned to the right, so all lines are equally long.
    let table = columns(&header, all.iter().map(cells).collect(), colour);
    let bars = all
        .iter()
        .map(|row| row.sums.map_or("not recorded".into(), |sums| bar(&sums, ROW_CELLS, colour)));
    let lines = table.lines().zip([Printable::default()].into_iter().chain(bars));
    Printable::lines(lines.map(|(line, bar)| {
        Printable::already_escaped(format!("{line}  {bar}").trim_end().to_owned())
    }))
}

fn names(row: &LedgerRow) -> [Option<&str>; 8] {
    [&row.day, &row.month, &row.tenant, &row.team, &row.user, &row.queue, &row.gpu_model, &row.site]
        .map(Option::as_deref)
}

/// The boundaries between the layers are rounded, so the bar always has `cells` characters.
fn bar(sums: &LedgerSums, cells: u64, colour: bool) -> Printable {
    let (mut bar, mut sum_ms, mut drawn) = (Printable::default(), 0, 0);
    for (layer, gpu_ms) in layers(sums).into_iter().enumerate() {
        sum_ms += gpu_ms;
        let end = (sum_ms * cells + sums.gpu_ms / 2) / sums.gpu_ms.max(1);
        bar = bar + mark(layer, end - std::mem::replace(&mut drawn, end), colour);
    }
    bar
}

fn mark(layer: usize, cells: u64, colour: bool) -> Printable {
    let (text, tint) = MARKS[layer];
    let style = if colour && cells > 0 { tint.on_default() } else { anstyle::Style::new() };
    Printable::styled(&text.repeat(cells as usize), style)
}
