//! The card of the first page that shows where the GPU time of the last days went.

use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::{ledger, words};

use crate::{
    draw::{charts, plots},
    visit::{Visit, url},
    widgets::{card, sentence},
};

const PERIODS: [(&str, &str); 4] =
    [("7d", "7 days"), ("30d", "30 days"), ("90d", "90 days"), ("365d", "1 year")];

/// An error stays inside the card, so that the rest of the page works during an upgrade.
pub(super) async fn of_cluster(visit: &Visit) -> Markup {
    let since =
        Some(visit.field("since")).filter(|since| !since.is_empty()).unwrap_or(PERIODS[0].0);
    let request =
        v1::GetLedgerRequest { since: since.into(), by: vec!["day".into()], ..Default::default() };
    let answer = visit.call.queues().get_ledger(request).await;
    let content = html! {
        nav.tabs aria-label="Period" { @for (days, label) in PERIODS {
            a href=(url(&[""], &[("since", days)])) aria-current=[(days == since).then_some("true")] { (label) }
        } }
        @match &answer {
            Ok(report) => (content(report.get_ref())),
            Err(status) => p.empty { (sentence(status.message())) },
        }
    };
    card("ledger", "Where the GPU time went", content)
}

fn content(report: &v1::LedgerReport) -> Markup {
    let Some(total) = &report.total else {
        return html! { p.empty { "These days are not recorded." } };
    };
    let layers = charts::LAYERS
        .into_iter()
        .zip(ledger::LAYERS)
        .zip(ledger::layers(total))
        .zip(ledger::details(total));
    html! {
        p.muted { (words::gpu_hours(total.gpu_ms)) " " (ledger::period(report)) "." }
        (plots::days(&report.rows))
        dl.facts { @for (((class, label), gpu_ms), detail) in layers {
            div {
                dt { (charts::swatch(class)) (label) }
                dd {
                    span.figure { (ledger::percent(gpu_ms, total.gpu_ms)) }
                    div.muted { (words::gpu_hours(gpu_ms)) @if !detail.is_empty() { ", " (detail) } }
                }
            }
        } }
        @for (label, text) in ledger::findings(report) { p { strong { (label) ": " } (text) } }
    }
}
