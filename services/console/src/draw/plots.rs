//! Charts with axes. The plot stretches with the page, so its labels are HTML instead of SVG text.

use std::fmt::Write as _;

use maud::{Markup, html};
use rowen_api::v1::UseSample;
use rowen_views::words;

use super::charts::{USES, counts};
use crate::widgets::number;

/// The style class of a line, and its points as ages and values.
pub(crate) type Series<'a> = (&'a str, Vec<(u64, u64)>);

/// Axes around a plot of 1,000 by 200 units. The vertical axis ends at `most`.
fn frame(
    label: &str,
    (most, unit): (u64, fn(u64) -> String),
    ticks: &[String],
    plot: Markup,
) -> Markup {
    html! {
        div.plot {
            div.values { @for step in (0..=4).rev() { span { (unit(most / 4 * step)) } } }
            svg viewBox="0 0 1000 200" preserveAspectRatio="none" role="img" aria-label=(label) {
                (plot) path.gridline d="M0 0H1000M0 50H1000M0 100H1000M0 150H1000M0 200H1000" {}
            }
            div.times { @for tick in ticks { span { (tick) } } }
        }
    }
}

/// The smallest maximum of an axis that includes `value`, and has four round steps.
pub fn round_up(value: u64) -> u64 {
    let magnitude = 10_u64.pow((value / 4).max(1).ilog10());
    let steps =
        [2, 4, 5, 10, 20].map(|halves| (magnitude.saturating_mul(halves) / 2).saturating_mul(4));
    steps.into_iter().find(|most| *most >= value).unwrap_or(value)
}

fn ages(oldest_ms: u64, newest_ms: u64) -> [String; 5] {
    [4, 3, 2, 1, 0].map(|step| match newest_ms + (oldest_ms - newest_ms) / 4 * step {
        ..1_000 => "Now".to_owned(),
        age_ms @ ..60_000 => format!("−{}s", age_ms / 1_000),
        age_ms => format!("−{}", words::span(age_ms)),
    })
}

/// A stacked area chart of at least two samples.
pub(crate) fn history(samples: &[UseSample]) -> Markup {
    let (first_ms, last_ms) = (samples[0].unix_ms, samples[samples.len() - 1].unix_ms);
    let most = samples
        .iter()
        .map(|sample| counts(sample.gpus).iter().sum::<u64>())
        .max()
        .unwrap_or(0)
        .max(1)
        .next_multiple_of(4);
    // Each area reaches down to the axis, and the next one covers its lower part.
    let area = |layers: usize| {
        let mut path = "M0 200".to_owned();
        for sample in samples {
            let x = sample.unix_ms.saturating_sub(first_ms) * 1_000
                / last_ms.saturating_sub(first_ms).max(1);
            let _ = write!(
                path,
                "L{x} {}",
                200 - counts(sample.gpus)[..layers].iter().sum::<u64>() * 200 / most
            );
        }
        path + "V200z"
    };
    let areas = html! { @for (layer, (class, _)) in USES.iter().enumerate().rev() { path class=(class) d=(area(layer + 1)) {} } };
    frame(
        "GPUs by use over time",
        (most, number),
        &ages(last_ms.saturating_sub(first_ms), 0),
        areas,
    )
}

/// A line chart whose vertical axis reaches at least `least`.
pub(crate) fn lines(
    label: &str,
    all: &[Series<'_>],
    least: u64,
    unit: fn(u64) -> String,
) -> Markup {
    let points = || all.iter().flat_map(|(_, points)| points);
    let most = round_up(points().map(|point| point.1).fold(least, u64::max));
    let newest_ms = points().map(|point| point.0).min().unwrap_or(0);
    let oldest_ms = points().map(|point| point.0).fold(newest_ms.saturating_add(4_000), u64::max);
    let path = |points: &[(u64, u64)]| {
        let place = |(age_ms, value): &(u64, u64)| {
            format!(
                "{} {}",
                (oldest_ms - age_ms).saturating_mul(1_000) / (oldest_ms - newest_ms).max(1),
                200 - value * 200 / most
            )
        };
        // The last command makes a single point visible.
        format!("M{}h0", points.iter().map(place).collect::<Vec<_>>().join(" "))
    };
    let plot = html! { @for (class, points) in all.iter().filter(|one| !one.1.is_empty()) { path.line.(class) d=(path(points)) {} } };
    frame(label, (most, unit), &ages(oldest_ms, newest_ms), plot)
}

/// A column chart of named values.
pub(crate) fn columns(label: &str, values: &[(String, u64)], unit: fn(u64) -> String) -> Markup {
    let most = round_up(values.iter().map(|one| one.1).max().unwrap_or(0));
    let ticks = (0..4)
        .filter_map(|step| Some(values.get(values.len().checked_sub(1)? * step / 3)?.0.clone()));
    let plot = html! {
        @for (at, (name, value)) in values.iter().enumerate().filter(|(_, one)| one.1 > 0) {
            @let height = value.saturating_mul(200).div_ceil(most);
            rect.training x=(at * 1_000 / values.len()) y=(200 - height) width=(800 / values.len()) height=(height) {
                title { (name) ": " (unit(*value)) }
            }
        }
    };
    frame(label, (most, unit), &ticks.collect::<Vec<_>>(), plot)
}
