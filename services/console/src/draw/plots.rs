//! Charts with axes. The plot stretches with the page, so its labels are HTML instead of SVG text.

use std::fmt::Write as _;

use maud::{Markup, html};
use rowen_api::v1::{LedgerRow, UseSample};
use rowen_views::{ledger, words};
use serde_json::json;

use super::charts::{LAYERS, USES, counts};
use crate::widgets::number;

/// The most positions at which a chart shows its values on hover.
const MAX_READINGS: usize = 120;
/// Points that are this close are always connected. Agents take a sample every 30 seconds.
const SHORTEST_GAP_MS: u64 = 90_000;

/// A line with gaps.
pub struct Series<'a> {
    /// The CSS class that gives it its color.
    pub class: &'a str,
    /// Its name in a reading.
    pub name: String,
    /// Oldest first. No line connects two parts.
    pub parts: Vec<Part>,
}

/// A part of a line.
pub struct Part {
    /// The text that follows the name of the series in a reading.
    pub detail: String,
    /// Unix times and values, oldest first.
    pub points: Vec<(u64, u64)>,
}

impl Part {
    /// The longest time between two points that are connected. Long periods have fewer points per hour.
    fn reach_ms(&self) -> u64 {
        let mut steps: Vec<u64> =
            self.points.windows(2).map(|pair| pair[1].0.saturating_sub(pair[0].0)).collect();
        steps.sort_unstable();
        let median_ms = steps.get(steps.len().saturating_sub(1) / 2).copied().unwrap_or(0);
        SHORTEST_GAP_MS.max(median_ms.saturating_mul(3))
    }
}

/// Points without a gap between them.
struct Stroke<'a> {
    detail: &'a str,
    points: &'a [(u64, u64)],
    /// Until when the last value counts as current. Workers take their samples at different times.
    until_ms: u64,
}

impl Series<'_> {
    fn strokes(&self, markers: &[(u64, String)]) -> Vec<Stroke<'_>> {
        let mut strokes = Vec::new();
        for part in &self.parts {
            let reach_ms = part.reach_ms();
            for points in part.points.chunk_by(|one, next| next.0 <= one.0 + reach_ms) {
                let last_ms = points[points.len() - 1].0;
                let later = markers.iter().map(|marker| marker.0).filter(|ms| *ms >= last_ms);
                let until_ms = later.fold(last_ms + reach_ms, u64::min);
                strokes.push(Stroke { detail: &part.detail, points, until_ms });
            }
        }
        strokes
    }
}

/// A horizontal position, its Unix time or 0, a text, and whether that describes a marker instead of values.
type Reading = (u64, u64, String, bool);

/// The first and the last time of a horizontal axis.
#[derive(Clone, Copy)]
struct Period(u64, u64);

impl Period {
    fn of(times: impl Iterator<Item = u64> + Clone) -> Period {
        let last_ms = times.clone().fold(4_000, u64::max);
        Period(times.fold(last_ms - 4_000, u64::min), last_ms)
    }

    fn x(self, unix_ms: u64) -> u64 {
        (unix_ms - self.0).saturating_mul(1_000) / (self.1 - self.0)
    }

    /// Clock times in UTC, which the script converts to the browser's time zone.
    fn ticks(self) -> Markup {
        let is_short = self.1 - self.0 < 300_000;
        html! { @for unix_ms in (0..4).map(|step| self.0 + (self.1 - self.0) / 3 * step) {
            time.clock.exact[is_short] datetime=(words::utc(unix_ms)) { (words::time(unix_ms).strftime("%H:%M UTC")) }
        } }
    }
}

/// Axes around a plot of 1,000 by 200 units. The vertical axis ends at `most`.
fn frame(
    label: &str,
    (most, unit): (u64, fn(u64) -> String),
    ticks: Markup,
    readings: &[Reading],
    plot: Markup,
) -> Markup {
    html! {
        div.plot {
            div.values { @for step in (0..=4).rev() { span { (unit(most / 4 * step)) } } }
            svg viewBox="0 0 1000 200" preserveAspectRatio="none" role="img" tabindex="0" aria-label=(label) data-readings=(json!(readings)) {
                (plot) path.gridline d="M0 0H1000M0 50H1000M0 100H1000M0 150H1000M0 200H1000" {}
            }
            div.times { (ticks) }
        }
    }
}

/// Evenly spaced items, including the last.
fn thinned<T>(all: &[T]) -> impl Iterator<Item = &T> {
    all.iter().rev().step_by(all.len().div_ceil(MAX_READINGS).max(1))
}

/// The smallest maximum of an axis that includes `value`, and has four round steps.
pub fn round_up(value: u64) -> u64 {
    let magnitude = 10_u64.pow((value / 4).max(1).ilog10());
    let steps =
        [2, 4, 5, 10, 20].map(|halves| (magnitude.saturating_mul(halves) / 2).saturating_mul(4));
    steps.into_iter().find(|most| *most >= value).unwrap_or(value)
}

/// A stacked column for each day, with the share of each layer. Days that are not recorded are left out.
pub(crate) fn days(rows: &[LedgerRow]) -> Markup {
    let rows = &rows[rows.partition_point(|row| !row.is_recorded)..];
    let width = 1_000.0 / rows.len().max(1) as f64;
    let (mut paths, mut readings) = (<[String; 7]>::default(), Vec::new());
    for (at, row) in rows.iter().enumerate() {
        let (x, mut y) = (width * (at as f64 + 0.1), 200.0);
        let mut text = format!("{}\n", row.day());
        let sums = row.sums.unwrap_or_default();
        for (layer, gpu_ms) in
            ledger::layers(&sums).into_iter().enumerate().filter(|(_, ms)| *ms > 0)
        {
            let height = 200.0 * gpu_ms as f64 / sums.gpu_ms as f64;
            y -= height;
            let _ = write!(paths[layer], "M{x:.1} {y:.1}h{:.1}v{height:.1}H{x:.1}z", width * 0.8);
            let _ = writeln!(text, "{}: {}", ledger::LAYERS[layer], words::gpu_hours(gpu_ms));
        }
        readings.push(((x + width * 0.4) as u64, 0, text, false));
    }
    let plot = html! {
        @for (class, path) in LAYERS.iter().zip(paths) { path class=(class) d=(path) {} }
    };
    let ticks = html! { @for row in rows.first().into_iter().chain(rows[1.min(rows.len())..].last()) {
        span { (row.day()) }
    } };
    frame(
        "Share of GPU time by day",
        (100, |percent| format!("{percent}%")),
        ticks,
        &readings,
        plot,
    )
}

/// A stacked area chart of at least two samples.
pub(crate) fn history(samples: &[UseSample]) -> Markup {
    let period = Period::of(samples.iter().map(|sample| sample.unix_ms));
    let totals = samples.iter().map(|sample| counts(sample.gpus).iter().sum());
    let most = totals.fold(1, u64::max).next_multiple_of(4);
    // Each area reaches down to the axis, and the next one covers its lower part.
    let area = |layers: usize| {
        let mut path = "M0 200".to_owned();
        for sample in samples {
            let height = counts(sample.gpus)[..layers].iter().sum::<u64>() * 200 / most;
            let _ = write!(path, "L{} {}", period.x(sample.unix_ms), 200 - height);
        }
        path + "V200z"
    };
    let reading = |sample: &UseSample| {
        let uses = USES.iter().zip(counts(sample.gpus)).filter(|(_, count)| *count > 0);
        let lines = uses.map(|((_, label), count)| format!("{label}: {}\n", number(count)));
        (period.x(sample.unix_ms), sample.unix_ms, lines.collect(), false)
    };
    let areas = html! { @for (layer, (class, _)) in USES.iter().enumerate().rev() { path class=(class) d=(area(layer + 1)) {} } };
    let readings: Vec<Reading> = thinned(samples).map(reading).collect();
    frame("GPUs by use over time", (most, number), period.ticks(), &readings, areas)
}

/// A line chart whose vertical axis reaches at least `least`. Each marker has a Unix time and a description.
pub fn lines(
    label: &str,
    all: &[Series<'_>],
    markers: &[(u64, String)],
    least: u64,
    unit: fn(u64) -> String,
) -> Markup {
    let points = all.iter().flat_map(|one| &one.parts).flat_map(|part| &part.points);
    let most = round_up(points.clone().map(|point| point.1).fold(least, u64::max));
    let mut times: Vec<u64> = points.map(|point| point.0).collect();
    times.sort_unstable();
    let period = Period::of(times.iter().copied().chain(markers.iter().map(|one| one.0)));
    let lines: Vec<_> = all.iter().map(|one| (one, one.strokes(markers))).collect();
    let path = |stroke: &Stroke<'_>| {
        let place = |(unix_ms, value): &(u64, u64)| {
            format!("{} {}", period.x(*unix_ms), 200 - value * 200 / most)
        };
        // The last command makes a single point visible.
        format!("M{}h0", stroke.points.iter().map(place).collect::<Vec<_>>().join(" "))
    };
    let values = |unix_ms: u64| {
        let is_taken = |point: &(u64, u64)| point.0 <= unix_ms + 1_000;
        let latest = |(one, strokes): &(&Series<'_>, Vec<Stroke<'_>>)| {
            let mut current = strokes.iter().filter(|stroke| unix_ms <= stroke.until_ms);
            let begun = current.clone().rfind(|stroke| stroke.points[0].0 <= unix_ms);
            let stroke = begun.or_else(|| current.next())?;
            let (_, value) = stroke.points.iter().rfind(|point| is_taken(point))?;
            Some(format!("{}: {}{}\n", one.name, unit(*value), stroke.detail))
        };
        (period.x(unix_ms), unix_ms, lines.iter().filter_map(latest).collect(), false)
    };
    let marked =
        markers.iter().map(|(unix_ms, text)| (period.x(*unix_ms), *unix_ms, text.clone(), true));
    let readings: Vec<Reading> = marked.chain(thinned(&times).copied().map(values)).collect();
    let plot = html! {
        @for (one, strokes) in lines.iter().filter(|(_, strokes)| !strokes.is_empty()) { path.line.(one.class) d=(strokes.iter().map(path).collect::<String>()) {} }
        @for (unix_ms, _) in markers { path.marker d={ "M" (period.x(*unix_ms)) " 0V200" } {} }
    };
    frame(label, (most, unit), period.ticks(), &readings, plot)
}

/// A column chart of named values.
pub(crate) fn columns(label: &str, values: &[(String, u64)], unit: fn(u64) -> String) -> Markup {
    let ticks =
        (0..4).filter_map(|step| Some(&values.get(values.len().checked_sub(1)? * step / 3)?.0));
    let all = values.iter().map(|(name, value)| (*value, 0, format!("{name}: {}", unit(*value))));
    any_columns(label, html! { @for tick in ticks { span { (tick) } } }, all.collect(), unit)
}

/// A column chart of the minutes until `now_ms`.
pub(crate) fn minutes(label: &str, values: &[u64], now_ms: u64) -> Markup {
    let times = (0..values.len() as u64).rev().map(|age| (now_ms / 60_000 - age) * 60_000);
    let all =
        values.iter().zip(times.clone()).map(|(value, unix_ms)| (*value, unix_ms, number(*value)));
    any_columns(label, Period::of(times).ticks(), all.collect(), number)
}

/// Each column has a value, a Unix time or 0, and a description.
fn any_columns(
    label: &str,
    ticks: Markup,
    all: Vec<(u64, u64, String)>,
    unit: fn(u64) -> String,
) -> Markup {
    let (most, count) =
        (round_up(all.iter().map(|one| one.0).max().unwrap_or(0)), all.len() as u64);
    let plot = html! {
        @for (at, (value, ..)) in (0..count).zip(&all).filter(|(_, one)| one.0 > 0) {
            @let height = value.saturating_mul(200).div_ceil(most);
            rect.training x=(at * 1_000 / count) y=(200 - height) width=(800 / count) height=(height) {}
        }
    };
    let readings = (0..count)
        .zip(all)
        .map(|(at, (_, unix_ms, text))| ((at * 1_000 + 400) / count, unix_ms, text, false));
    frame(label, (most, unit), ticks, &readings.collect::<Vec<_>>(), plot)
}
