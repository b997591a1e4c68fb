//! Bars, legends and small charts without axes.

use maud::{Markup, html};
use rowen_api::v1::GpuUse;

/// The style class and the label of each use, in the order of [`counts`].
pub(crate) const USES: [(&str, &str); 6] = [
    ("training", "Training"),
    ("held", "Held but idle"),
    ("fillers", "Fillers"),
    ("leased", "Leased"),
    ("idle", "Idle"),
    ("down", "Down"),
];

/// The style class of each of [`rowen_views::ledger::LAYERS`].
pub(crate) const LAYERS: [&str; 7] =
    ["training", "held", "sky", "fillers", "leased", "idle", "down"];

/// The GPUs of a guest between two visits, which no total includes.
pub(crate) const ABSENT: (&str, &str) = ("absent", "Absent guest");

pub(crate) fn counts(gpus: Option<GpuUse>) -> [u64; 6] {
    let GpuUse { training, held, fillers, leased, idle, down } = gpus.unwrap_or_default();
    [training, held, fillers, leased, idle, down].map(u64::from)
}

pub(crate) fn percent(part: u64, whole: u64) -> String {
    format!("{:.2}%", 100.0 * part.min(whole) as f64 / whole.max(1) as f64)
}

pub(crate) fn swatch(class: &str) -> Markup {
    html! { svg.swatch viewBox="0 0 12 12" aria-hidden="true" { rect class=(class) width="12" height="12" rx="2" {} } }
}

pub(crate) fn legend(entries: &[(&str, &str)]) -> Markup {
    html! { ul.legend { @for (class, label) in entries { li { (swatch(class)) (label) } } } }
}

/// A bar of consecutive parts, each with a style class. `mark` draws a line at that value.
pub(crate) fn bar(label: &str, parts: &[(&str, u64)], whole: u64, mark: Option<u64>) -> Markup {
    let starts = parts.iter().scan(0, |sum, (_, size)| Some(std::mem::replace(sum, *sum + size)));
    html! {
        svg.bar role="img" aria-label=(label) {
            @for ((class, size), start) in parts.iter().zip(starts).filter(|((_, size), _)| *size > 0) {
                rect class=(class) x=(percent(start, whole)) width=(percent(*size, whole)) height="100%" {}
            }
            @if let Some(x) = mark.map(|mark| percent(mark, whole)) { line.mark x1=(x) x2=(x) y2="100%" {} }
        }
    }
}

pub(crate) fn use_bar(gpus: Option<GpuUse>) -> Markup {
    let parts: Vec<(&str, u64)> = USES.iter().map(|(class, _)| *class).zip(counts(gpus)).collect();
    let named =
        parts.iter().filter(|(_, count)| *count > 0).map(|(name, count)| format!("{count} {name}"));
    bar(&named.collect::<Vec<_>>().join(", "), &parts, counts(gpus).iter().sum(), None)
}

pub(crate) fn columns(label: &str, values: &[u64]) -> Markup {
    let most = values.iter().copied().max().unwrap_or(0).max(1);
    let column = |(x, value): (usize, &u64)| {
        format!("M{} 20v-{}h1.5V20z", x * 2, (value * 20).div_ceil(most))
    };
    let path: String =
        values.iter().enumerate().filter(|(_, value)| **value > 0).map(column).collect();
    html! { svg.spark viewBox="0 0 120 20" role="img" aria-label=(label) { path.training d=(path) {} } }
}
