//! The GPU time of past months by queue, team, tenant or user, as a page and as a file.

use axum::response::IntoResponse as _;
use maud::{Markup, html};
use rowen_api::v1;
use rowen_rest::Download;
use rowen_views::{ReportRowView, ReportView, words};

use crate::{
    draw::charts,
    visit::{Page, Reply, Result, Visit, url},
    widgets::{facts, figure, input, months_until, now_ms, number, select, sentence, table},
};

const SHOWN: usize = 500;
const GROUPS: [(&str, &str); 5] = [
    ("queue", "Queue"),
    ("user", "User"),
    ("month", "Month only"),
    ("team", "Team"),
    ("tenant", "Tenant"),
];

async fn fetch(visit: &Visit) -> Result<ReportView> {
    let group = GROUPS.iter().find(|one| one.0 == visit.field("by")).unwrap_or(&GROUPS[0]).0;
    let mut by = vec!["month".to_owned(), group.to_owned()];
    by.dedup();
    let [from, to, user, queue, team] =
        ["from", "to", "user", "queue", "team"].map(|name| visit.field(name).to_owned());
    let request = v1::GetReportRequest { by, from, to, user, queue, team, ..Default::default() };
    let mut report = ReportView::new(visit.call.queues().get_report(request).await?.into_inner());
    report.rows.sort_by(|one, other| (&other.month, other.gpu_ms).cmp(&(&one.month, one.gpu_ms)));
    Ok(report)
}

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let report = fetch(visit).await;
    let link = |path: &[&str], from: &str, to: &str| {
        let [by, user, queue, team] =
            ["by", "user", "queue", "team"].map(|name| (name, visit.field(name)));
        url(path, &[by, user, queue, team, ("from", from), ("to", to)])
    };
    let (from, to) = (visit.field("from"), visit.field("to"));
    let periods = ["This month", "Last month"].into_iter().zip(months_until(now_ms()));
    let body = html! {
        div.heading {
            h1 { "Usage" }
            nav.tabs aria-label="Period" { @for (label, month) in periods.chain([("All", String::new())]) {
                a href=(link(&["usage"], &month, &month)) aria-current=[(from == month && to == month).then_some("true")] { (label) }
            } }
        }
        form.fields role="search" {
            (select("Group by", "by", visit.field("by"), &GROUPS[..3 + 2 * usize::from(visit.who.tenant.is_empty())]))
            (input("First month", "from", from, "YYYY-MM")) (input("Last month", "to", to, "YYYY-MM"))
            (input("User", "user", visit.field("user"), "")) (input("Queue", "queue", visit.field("queue"), ""))
            @if visit.who.tenant.is_empty() { (input("Team", "team", visit.field("team"), "")) }
            button { "Show" }
        }
        @match &report {
            Err(error) => p.notice.bad role="alert" { (sentence(error.message())) },
            Ok(report) => section #usage .card {
                (content(visit, report))
                a.button href=(link(&["usage", "file"], from, to)) { "Download as CSV" }
            },
        }
    };
    let page = Page::new("Usage", body);
    Ok(Page { status: report.map_or_else(|error| error.status(), |_| page.status), ..page })
}

fn content(visit: &Visit, ReportView { rows, total }: &ReportView) -> Markup {
    let most = rows.iter().map(|row| row.gpu_ms).max().unwrap_or(0);
    let (hours, unnamed) =
        (words::gpu_hours_number, if visit.field("by") == "team" { "No team" } else { "All" });
    let productive = |row: &ReportRowView| row.sums.percent(row.sums.productive_gpu_ms);
    let shown = rows.iter().take(SHOWN).map(|row| html! {
        td { (row.month.as_deref().unwrap_or_default()) }
        td {
            (row.user.as_deref().or(row.queue.as_deref().map(crate::widgets::queue_name)).or(row.tenant.as_deref()).or(row.team.as_deref()).unwrap_or(unnamed))
            @if let (Some(_), Some(tenant), "") = (&row.user, &row.tenant, &*visit.who.tenant) { " " span.muted { (tenant) } }
        }
        td.wide { (charts::bar(&words::gpu_hours(row.gpu_ms), &[("training", row.gpu_ms)], most, None)) (hours(row.gpu_ms)) }
        td.number { (productive(row)) }
        td.number { (hours(row.sums.lost_gpu_ms)) }
        td.number { (hours(row.sums.waiting_gpu_ms)) }
        td.number { (number(row.started_jobs)) }
        td.number { (row.mean_wait_ms.map(words::span).unwrap_or_default()) }
    });
    let headings = [
        "Month",
        "Used by",
        "GPU-hours",
        ">Productive",
        ">Lost GPU-hours",
        ">Waiting to restart",
        ">Jobs started",
        ">Mean wait",
    ];
    html! {
        (facts(&[("GPU-hours", figure(hours(total.gpu_ms))), ("Productive", figure(productive(total))), ("Jobs started", figure(number(total.started_jobs)))]))
        (table("Usage", &headings, shown, "No job has used GPUs in this period."))
        p.muted {
            "This is the GPU time of jobs, by month in UTC. The productive share also counts the GPU-hours of waiting to restart. Leases and model requests are on invoices."
            @if rows.len() > SHOWN { " The table shows " (SHOWN) " of " (number(rows.len() as u64)) " rows. The totals and the download include all." }
        }
    }
}

pub(super) async fn download(visit: &Visit) -> Result<Reply> {
    let header = "month tenant user queue gpu_hours productive_gpu_hours lost_gpu_hours started_jobs mean_wait_seconds team waiting_gpu_hours";
    let cells = |row: ReportRowView| {
        let names = [row.month, row.tenant, row.user, row.queue]
            .map(|name| rowen_text::harmless(name.unwrap_or_default()));
        let hours =
            [row.gpu_ms, row.sums.productive_gpu_ms, row.sums.lost_gpu_ms].map(words::hours);
        let wait = row.mean_wait_ms.map(|ms| (ms / 1_000).to_string()).unwrap_or_default();
        [
            &names[..],
            &hours,
            &[
                row.started_jobs.to_string(),
                wait,
                rowen_text::harmless(row.team.unwrap_or_default()),
                words::hours(row.sums.waiting_gpu_ms),
            ],
        ]
        .concat()
    };
    let header: Vec<String> = header.split(' ').map(str::to_owned).collect();
    let body = rowen_text::to_csv(&header, fetch(visit).await?.rows.into_iter().map(cells)).into();
    Ok(Reply::Other(
        Download { name: "usage.csv".into(), kind: "text/csv; charset=utf-8", body }
            .into_response(),
    ))
}
