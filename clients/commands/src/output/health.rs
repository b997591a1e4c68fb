//! Formats the output of `fabric health list`.

use rowen_terminal::Printable;
use rowen_views::{DomainView, HealthView, PartView};

use super::table::{Value, columns, columns_if_any, number, paragraphs, state, word};
use super::words::span;

fn part_row(part: &PartView, now_ms: u64) -> Vec<Value> {
    let ago = |at_ms: u64| span(now_ms.saturating_sub(at_ms));
    let trusted = part
        .trusted_unix_ms
        .map_or_else(String::new, |at_ms| format!("in {}", span(at_ms.saturating_sub(now_ms))));
    vec![
        word(&part.part),
        state(part.state),
        number(format!("{}%", part.left_milli / 10)),
        number(ago(part.since_unix_ms)),
        number(part.relapses),
        word(trusted),
        word(part.seen_by),
        word(part.reason.as_deref().unwrap_or_default()),
    ]
}

/// `fabric health list`.
pub(crate) fn show(view: &HealthView, colour: bool) -> Printable {
    if view.parts.is_empty() {
        return "No known faults.".into();
    }
    let rows = view.parts.iter().map(|part| part_row(part, view.unix_ms)).collect();
    let header = ["PART", "STATE", "LEFT", "SINCE", "RELAPSES", "TRUSTED", "SEEN BY", "REASON"];
    let parts = columns(&header, rows, colour);
    let row = |domain: &DomainView| {
        vec![
            word(&domain.level),
            word(&domain.name),
            number(domain.gpus),
            number(domain.offers_gpus),
        ]
    };
    let rows = view.domains.iter().map(row).collect();
    let header = ["LEVEL", "DOMAIN", "GPUS", "AT FULL SPEED"];
    paragraphs([parts, columns_if_any(&header, rows, colour)])
}
