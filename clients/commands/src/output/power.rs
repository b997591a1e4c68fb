//! Formats the power limits, the draw of their domains, and the declared watts.

use rowen_api::v1::{PowerLimit, PowerStatus};
use rowen_spec::duration_text;
use rowen_terminal::Printable;
use rowen_views::words::{utc, watts};

use super::table::{columns_if_any, number, paragraphs, state, word};

/// `power`.
pub(crate) fn show(status: &PowerStatus, colour: bool) -> Printable {
    let row = |name: &str, values: &[Option<u64>]| {
        let values = values.iter().map(|value| number(value.map_or("-".to_owned(), watts)));
        [word(if name.is_empty() { "none" } else { name })].into_iter().chain(values).collect()
    };
    let domains = status.domains.iter().map(|one| {
        let [planned, stopping, idle, peak] =
            [one.planned_watts, one.stopping_watts, one.idle_watts, one.peak_watts].map(Some);
        row(&one.domain, &[one.limit_watts, planned, stopping, one.measured_watts, idle, peak])
    });
    let ratings = status.ratings.iter().map(|one| {
        row(&one.gpu_model, &[one.host_watts, one.idle_gpu_watts, one.busy_gpu_watts].map(Some))
    });
    let hint = match (status.limits.is_empty(), status.ratings.is_empty()) {
        (true, true) => {
            "No power limits. Declare the nodes' watts with `rowen power declare` first."
        }
        (true, false) => "No power limits. Set one with `rowen power set DOMAIN LIMIT`.",
        (false, _) => "",
    };
    paragraphs([
        columns_if_any(
            &["DOMAIN", "LIMIT", "PLANNED", "STOPPING", "MEASURED", "IDLE", "PEAK"],
            domains.collect(),
            colour,
        ),
        limits(&status.limits, colour),
        columns_if_any(&["MODEL", "HOST", "IDLE GPU", "BUSY GPU"], ratings.collect(), colour),
        hint.into(),
    ])
}

/// The start of the table of limits, for a command that has another subject.
pub(super) fn first_limits(all: &[PowerLimit], colour: bool) -> Printable {
    let (first, rest) = all.split_at(all.len().min(20));
    let hint = if rest.is_empty() { "" } else { "Run `rowen power` to see all power limits." };
    paragraphs([limits(first, colour), hint.into()])
}

/// The table of limits, or nothing if there are none.
fn limits(all: &[PowerLimit], colour: bool) -> Printable {
    let row = |one: &PowerLimit| {
        vec![
            word(&one.domain),
            word(&one.name),
            number(watts(one.watts)),
            state(&one.state),
            word(utc(one.start_unix_ms)),
            word(one.end_unix_ms.map_or("-".to_owned(), utc)),
            number(duration_text(one.ramp_ms)),
        ]
    };
    columns_if_any(
        &["DOMAIN", "NAME", "POWER LIMIT", "STATE", "START", "END", "RAMP"],
        all.iter().map(row).collect(),
        colour,
    )
}
