//! The first page: the use of all GPUs, revenue, and problems.

use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::words;

use crate::{
    draw::charts::{self, USES},
    visit::{Page, Result, Visit},
    widgets::{card, facts, money, more, number, sentence},
};

const SHOWN_PROBLEMS: usize = 20;
/// The page that explains each use, and the permission that it needs.
const DETAILS: [(&str, &str); 6] = [
    ("/console/jobs?state=running", "read-jobs"),
    ("/console/fleet", "read-cluster"),
    ("/console/models", "read-cluster"),
    ("/console/market", "read-market"),
    ("/console/timeline", "read-usage"),
    ("/console/fleet?color=health", "read-cluster"),
];

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let overview = visit.call.console().get_overview(v1::GetOverviewRequest {}).await?.into_inner();
    let goodput = super::goodput::of_cluster(visit).await;
    let mut samples = overview.history.clone();
    samples.push(v1::UseSample { unix_ms: overview.now_ms, gpus: overview.gpus });
    let history = html! {
        @if samples.len() < 2 { p.empty { "The chart appears ten seconds after this replica has started." } }
        @else { (charts::history(&samples)) (charts::legend(&USES)) }
    };
    let problems = html! {
        @if overview.problems.is_empty() { p.empty { "Nothing needs attention." } } @else {
            ul.problems { @for problem in overview.problems.iter().take(SHOWN_PROBLEMS) {
                li { (sentence(&words::shortened(problem, 600))) }
            } }
            (more(SHOWN_PROBLEMS, overview.problems.len(), "rowen status"))
        }
    };
    let body = html! {
        h1 { "Overview" }
        (card("now", "GPUs now", now(visit, &overview)))
        div.columns {
            (card("problems", "Needs attention", problems))
            @if let Some(revenue) = overview.revenue {
                (card("revenue", "Revenue", facts(&[
                    ("Active leases, per hour", html! { span.figure { (money(revenue.lease_hour_micros)) } }),
                    ("GPU time, up to the last billing", html! { span.figure { (money(revenue.gpu_time_micros)) } }),
                    ("Tokens, billed to date", html! { span.figure { (money(revenue.token_micros)) } }),
                ])))
            }
        }
        (card("history", "GPUs over time", history))
        (goodput)
    };
    Ok(Page::live("Overview", body))
}

fn now(visit: &Visit, overview: &v1::Overview) -> Markup {
    let counts = charts::counts(overview.gpus);
    let total: u64 = counts.iter().sum();
    html! {
        @if overview.nodes == 0 {
            p.empty { "The cluster has no nodes. Describe them with " code { "rowen fabric set FILE" } "." }
        } @else {
            p.muted {
                (number(total)) " GPUs on " (number(overview.nodes)) " nodes. Jobs: "
                (number(overview.jobs_running)) " running, " (number(overview.jobs_queued)) " waiting."
            }
            (charts::use_bar(overview.gpus))
            div.tiles { @for (((class, label), count), (target, right)) in USES.iter().zip(counts).zip(DETAILS) {
                a.tile href=[visit.may(right).then_some(target)] {
                    span { (charts::swatch(class)) (label) }
                    span.figure { (number(count)) }
                    span.muted { ((count * 100 + total / 2) / total.max(1)) "%" }
                }
            } }
        }
    }
}
