//! The goodput cards of the overview, the queues page and the job page.

use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::{
    GoodputView, JobView, ReportView,
    words::{gpu_hours, span},
};

use crate::{
    draw::charts,
    visit::Visit,
    widgets::{card, more, node_link, number, sentence, table, time},
};

const SHOWN_QUEUES: usize = 100;
/// The style class and the label of each of [`GoodputView::parts`].
const PARTS: [(&str, &str); 4] = [
    ("training", "Productive"),
    ("held", "Starting"),
    ("down", "Lost work"),
    ("idle", "Waiting to restart"),
];

pub(super) async fn of_cluster(visit: &Visit) -> Markup {
    this_month(visit, "month", |report| summary(&report.total.sums)).await
}

pub(super) async fn of_queues(visit: &Visit) -> Markup {
    this_month(visit, "queue", |mut report| {
        report.rows.sort_by_key(|row| std::cmp::Reverse(row.gpu_ms));
        let rows = report.rows.iter().take(SHOWN_QUEUES).map(|row| {
            html! {
                td { (row.queue.as_deref().unwrap_or_default()) }
                td.wide { (bar(&row.sums)) (row.sums.percent(row.sums.productive_gpu_ms)) }
                td.number { (gpu_hours(row.gpu_ms)) }
                td.number { (row.mean_wait_ms.map(span).unwrap_or_default()) }
                td.number { (number(row.sums.by_node.interruptions)) }
                td.number { (number(row.sums.by_preemption.interruptions)) }
            }
        });
        let headings =
            ["Queue", "Goodput", ">Used", ">Mean wait", ">Node interruptions", ">Preemptions"];
        html! {
            (charts::legend(&PARTS))
            (table("Goodput by queue", &headings, rows, ""))
            (more(SHOWN_QUEUES, report.rows.len(), "rowen report --by queue --month now"))
        }
    })
    .await
}

pub(super) fn of_job(visit: &Visit, job: &JobView) -> Markup {
    let content = job.goodput.as_ref().map(|goodput| {
        let rows = goodput.interruptions.iter().rev().map(|one| html! {
            td { a href=(visit.url_with("attempt", &one.attempt.to_string())) aria-label={ "Log of attempt " (one.attempt) } { (one.attempt) } }
            td { (time(one.unix_ms)) }
            td { (one.reason.as_ref().unwrap_or(&one.cause)) " " @if let Some(node) = &one.node {
                @if visit.may("read-cluster") { (node_link(node)) } @else { (node) }
            } }
            td.number { (gpu_hours(one.lost_gpu_ms)) }
            td.number { (gpu_hours(one.waiting_gpu_ms)) }
        });
        let headings = ["Attempt", "Interrupted", "Cause", ">Lost work", ">Waiting to restart"];
        html! {
            (summary(&goodput.sums))
            @if goodput.unmeasured_gpu_ms > 0 {
                p.muted { (gpu_hours(goodput.unmeasured_gpu_ms)) " from before the cluster's upgrade is not included." }
            }
            @if let Some(advice) = goodput.advice() { p { (sentence(&advice)) } }
            @if !goodput.interruptions.is_empty() { (table("Latest interruptions", &headings, rows, "")) }
        }
    });
    html! { div #goodput data-live { @if let Some(content) = content { section.card { h2 { "Goodput" } (content) } } } }
}

/// An error stays inside the card, so that the rest of the page works during an upgrade.
async fn this_month(visit: &Visit, by: &str, draw: impl FnOnce(ReportView) -> Markup) -> Markup {
    let request = v1::GetReportRequest {
        by: vec![by.into()],
        from: "now".into(),
        cached: true,
        ..Default::default()
    };
    let content = match visit.call.queues().get_report(request).await {
        Ok(report) if report.get_ref().rows.is_empty() => {
            html! { p.empty { "No job has used GPUs this month." } }
        }
        Ok(report) => draw(ReportView::new(report.into_inner())),
        Err(status) => html! { p.empty { (sentence(status.message())) } },
    };
    card("goodput", "Goodput this month", content)
}

fn summary(sums: &GoodputView) -> Markup {
    let causes = sums.causes().into_iter().filter(|(_, cost)| cost.interruptions > 0);
    let causes: Vec<Markup> = causes
        .map(|(label, cost)| {
            html! {
                td { (label) }
                td.number { (number(cost.interruptions)) }
                td.number { (gpu_hours(cost.lost_gpu_ms)) }
                td.number { (gpu_hours(cost.waiting_gpu_ms)) }
            }
        })
        .collect();
    let headings = ["Cause", ">Interruptions", ">Lost work", ">Waiting to restart"];
    html! {
        (bar(sums))
        dl.facts { @for ((class, label), gpu_ms) in PARTS.iter().zip(sums.parts()) {
            div {
                dt { (charts::swatch(class)) (label) }
                dd { span.figure { (sums.percent(gpu_ms)) } div.muted { (gpu_hours(gpu_ms)) } }
            }
        } }
        @if !causes.is_empty() { (table("Interruptions by cause", &headings, causes, "")) }
        @if let Some(caveat) = sums.caveat() { p.muted { (sentence(&caveat)) } }
    }
}

fn bar(sums: &GoodputView) -> Markup {
    let parts: Vec<_> = PARTS.iter().map(|(class, _)| *class).zip(sums.parts()).collect();
    let label = format!("{} productive", sums.percent(sums.productive_gpu_ms));
    charts::bar(&label, &parts, sums.parts().iter().sum(), None)
}
