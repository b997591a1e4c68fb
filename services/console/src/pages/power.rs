//! The card that shows the power limits and the draw of their domains.

use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::words::watts;

use crate::{
    visit::Visit,
    widgets::{badge, more, table, time},
};

const SHOWN: usize = 20;

/// The card is empty without limits, and for a visitor who may not see them.
pub(super) async fn limits(visit: &Visit) -> Markup {
    let status = visit.call.calendar().get_power(v1::GetPowerRequest {}).await;
    let v1::PowerStatus { domains, limits, .. } =
        status.map(|status| status.into_inner()).unwrap_or_default();
    let rows = limits.iter().take(SHOWN).filter_map(|limit| {
        let draw = domains.iter().find(|one| one.domain == limit.domain)?;
        let is_exceeded = limit.state == "active" && draw.planned_watts > limit.watts;
        Some(html! {
            td { (limit.domain) } td { (limit.name) } td { (badge(if is_exceeded { "exceeded" } else { &limit.state })) }
            td.number { (watts(limit.watts)) } td.number { (watts(draw.planned_watts)) }
            td.number { (draw.measured_watts.map(watts).unwrap_or_default()) } td { (time(limit.start_unix_ms)) }
            td { @if let Some(end_ms) = limit.end_unix_ms { (time(end_ms)) } @else { "Never" } }
        })
    });
    let headings =
        ["Domain", "Name", "State", ">Limit", ">Planned now", ">Measured now", "Start", "End"];
    html! {
        div #power data-live {
            @if !limits.is_empty() {
                section.card {
                    h2 { "Power limits" }
                    (table("Power limits", &headings, rows, "")) (more(SHOWN, limits.len(), "rowen power"))
                }
            }
        }
    }
}
