//! Draws the two charts of the replay page.
//!
//! Labels are HTML and only shapes are SVG, so the charts follow the page's width and color scheme. The plots of the
//! other simulations have a fixed size and fixed colors.

use super::{
    numbers::date,
    period::SLICES,
    study::{Comparison, Study, Waits},
};

/// The classes of waits, each with its upper bound in minutes.
const CLASSES: [(&str, u64); 6] = [
    ("under 1 min", 1),
    ("1–10 min", 10),
    ("10–60 min", 60),
    ("1–6 h", 360),
    ("6–24 h", 1_440),
    ("over 1 day", u32::MAX as u64),
];
const DATE_LABELS: u64 = 5;

/// The percentage of jobs in each class of waits, as recorded and as simulated.
pub(super) fn wait_histogram(waits: &Comparison) -> String {
    let percents = |waits: &Waits| {
        let mut counts = [0_u32; CLASSES.len()];
        for wait_ms in &waits.0 {
            let class = CLASSES.iter().position(|(_, minutes)| *wait_ms < minutes * 60_000);
            counts[class.unwrap_or(CLASSES.len() - 1)] += 1;
        }
        counts.map(|count| 100.0 * f64::from(count) / waits.0.len().max(1) as f64)
    };
    let (recorded, simulated) = (percents(&waits.recorded), percents(&waits.simulated));
    let tallest = recorded.into_iter().chain(simulated).fold(1.0, f64::max);
    let bar = |class: &str, percent: f64| {
        let label = if percent > 0.0 && percent < 1.0 {
            "&lt;1".to_owned()
        } else {
            format!("{percent:.0}")
        };
        let height = 100.0 * percent / tallest;
        format!(
            "<div class=\"bar {class}\" style=\"height:{height:.1}%\"><span>{label}%</span></div>"
        )
    };
    let groups: String = (0..CLASSES.len())
        .map(|index| {
            let bars = bar("recorded", recorded[index]) + &bar("jobs", simulated[index]);
            format!("<div><div class=\"pair\">{bars}</div>{}</div>", CLASSES[index].0)
        })
        .collect();
    let legend =
        legend("Share of jobs by wait time", &[("recorded", "Recorded"), ("jobs", "Rowen")]);
    format!("<figure>{legend}<div class=\"histogram\">{groups}</div></figure>\n")
}

/// The share of the GPUs that jobs and fillers used over time.
pub(super) fn usage_over_time(study: &Study<'_>) -> String {
    let period = study.period;
    let slice_gpu_ms = study.cluster.gpus() as f64 * period.length_ms() as f64 / SLICES as f64;
    let area = |class: &str, total: fn(&[u64; 2]) -> u64| {
        let (mut path, mut before) = ("M0 100".to_owned(), 0);
        for sample in study.fillers.usage_gpu_ms.iter().map(total) {
            let percent = 100.0 * sample.saturating_sub(before) as f64 / slice_gpu_ms;
            path += &format!("V{:.1}h1", 100.0 - percent.min(100.0));
            before = sample;
        }
        format!("<path class=\"{class}\" d=\"{path}V100z\"/>")
    };
    let areas = area("fillers", |[jobs, served]| jobs + served) + &area("jobs", |[jobs, _]| *jobs);
    let format = if period.length_ms() < 5 * 86_400_000 { "%b %-d %H:%M" } else { "%b %-d" };
    let dates: String = (0..DATE_LABELS)
        .map(|index| period.start_ms + period.length_ms() * index / (DATE_LABELS - 1))
        .map(|unix_ms| format!("<span>{}</span>", date(unix_ms, format)))
        .collect();
    let keys = [("jobs", "Jobs"), ("fillers", "Fillers"), ("idle", "Idle or warming up")];
    format!(
        "<figure>{}<div class=\"timeline\"><div class=\"y\"><span>100%</span><span>50%</span><span>0%</span></div>\
         <svg viewBox=\"0 0 {SLICES} 100\" preserveAspectRatio=\"none\" role=\"img\" \
         aria-label=\"GPU usage over time\">{areas}</svg><div class=\"x\">{dates}</div></div></figure>\n",
        legend("GPU usage with fillers", &keys)
    )
}

fn legend(title: &str, keys: &[(&str, &str)]) -> String {
    let key =
        |(class, name): &(&str, &str)| format!("<span><i class=\"{class}\"></i>{name}</span>");
    format!("<figcaption><b>{title}</b>{}</figcaption>", keys.iter().map(key).collect::<String>())
}
