//! Running and waiting jobs, reservations, leases and offers on one time axis.

use maud::{Markup, html};
use rowen_api::v1::{self, JobOrder, reason_field::Value};
use rowen_views::words;

use super::jobs::{gpus, label, list};
use crate::{
    draw::charts::percent,
    visit::{Page, Result, Visit, url},
    widgets::{coarse, now_ms},
};

const SPANS: [(&str, u64); 4] = [("3h", 3), ("24h", 24), ("6d", 144), ("30d", 720)];
/// The most rows of each kind.
const ROWS: usize = 30;
/// The most windows of one row.
const WINDOWS: usize = 12;

struct Row {
    name: String,
    link: Option<String>,
    gpus: String,
    /// Starts and ends. An unknown end is `None`.
    windows: Vec<(u64, Option<u64>)>,
}

struct Axis {
    from_ms: u64,
    now_ms: u64,
    to_ms: u64,
}

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let (chosen, hours) =
        SPANS.into_iter().find(|(name, _)| *name == visit.field("span")).unwrap_or(SPANS[1]);
    let (now_ms, step_ms) = (now_ms() / 60_000 * 60_000, hours * 3_600_000 / 3);
    let axis = Axis { from_ms: now_ms - step_ms, now_ms, to_ms: now_ms + 3 * step_ms };
    let mut groups = Vec::new();
    if visit.may("read-jobs") {
        groups.push((
            "Running jobs, largest first",
            "training",
            jobs(visit, JobOrder::Largest).await?,
        ));
        groups.push(("Expected starts", "held", jobs(visit, JobOrder::Queue).await?));
    }
    if visit.may("read-usage") {
        groups.push(("Reservations", "other", reservations(visit, &axis).await?));
    }
    if visit.may("read-market") {
        groups.push(("Leases", "leased", leases(visit, &axis).await?));
        groups.push(("For sale", "fillers", offers(visit).await?));
    }
    groups.retain(|(.., rows)| !rows.is_empty());
    let step = |steps: u64| rowen_spec::duration_text(steps * step_ms);
    let body = html! {
        div.heading {
            h1 { "Timeline" }
            @if visit.may("read-usage") { a.button.push href="/console/reservations" { "Reservations" } }
            nav.tabs aria-label="Time ahead" { @for (name, _) in SPANS {
                a href=(visit.url_with("span", name)) aria-current=[(name == chosen).then_some("true")] { (name) }
            } }
        }
        section #timeline .card data-live {
            @if groups.is_empty() { p.empty { "Nothing is running or planned. Jobs, reservations and leases appear here." } } @else {
                div.lane { span {} div.ticks { span { "−" (step(1)) } span { "Now" } @for steps in 1..3 { span { "+" (step(steps)) } } } }
                @for (title, class, rows) in &groups {
                    h2 { (title) }
                    @for row in rows.iter().take(ROWS) { (lane(row, class, &axis)) }
                    @if rows.len() > ROWS { p.muted { "Only the first " (ROWS) " are shown." } }
                }
                p.muted { "A faded bar has no known end." }
            }
        }
    };
    Ok(Page::live("Timeline", body))
}

fn lane(row: &Row, class: &str, axis: &Axis) -> Markup {
    let x = |ms: u64| percent(ms.saturating_sub(axis.from_ms), axis.to_ms - axis.from_ms);
    let relative = |ms: u64| match ms.checked_sub(axis.now_ms + 60_000) {
        Some(_) => format!("in {}", coarse(ms - axis.now_ms)),
        None => format!("{} ago", coarse(axis.now_ms.saturating_sub(ms))),
    };
    let text = row.windows.first().map_or(
        "The start time is not known yet".to_owned(),
        |(start_ms, end_ms)| {
            format!(
                "Start: {}. End: {}.",
                relative(*start_ms),
                end_ms.map_or("unknown".to_owned(), relative)
            )
        },
    );
    let visible = || row.windows.iter().filter(|(start_ms, _)| *start_ms < axis.to_ms);
    html! {
        div.lane {
            span { a href=[&row.link] { (row.name) } span.muted { " " (row.gpus) @if row.gpus == "1" { " GPU" } @else { " GPUs" } } }
            @if visible().next().is_none() { span.muted { (text) } } @else {
                svg.bar role="img" aria-label=(text) {
                    title { (text) }
                    @for (start_ms, end_ms) in visible() {
                        @let start_ms = axis.from_ms.max(*start_ms);
                        // A very short window still needs a visible width.
                        @let length_ms = end_ms.unwrap_or(axis.to_ms).saturating_sub(start_ms).max((axis.to_ms - axis.from_ms) / 300);
                        rect.(class).pale[end_ms.is_none()] x=(x(start_ms)) width=(x(axis.from_ms + length_ms)) height="100%" {}
                    }
                    line.mark x1="25%" x2="25%" y2="100%" {}
                }
            }
        }
    }
}

async fn jobs(visit: &Visit, order: JobOrder) -> Result<Vec<Row>> {
    let request = v1::ListJobsRequest {
        order: order.into(),
        tasks: true,
        limit: ROWS as u32 + 1,
        ..Default::default()
    };
    let row = |job: &v1::Job| {
        let expected =
            job.why.iter().flat_map(|why| &why.fields).find_map(|field| match field.value {
                Some(Value::Number(ms)) if field.name == "start_by_ms" => u64::try_from(ms).ok(),
                _ => None,
            });
        let start_ms = if order == JobOrder::Queue {
            expected
        } else {
            Some(job.running_ms.max(job.bound_ms))
        };
        let (name, limit_ms) =
            job.spec.as_ref().map_or(("", 0), |spec| (&spec.name, spec.time_limit_ms));
        let limit_ms = if job.attempt_limit_ms > 0 { job.attempt_limit_ms } else { limit_ms };
        Row {
            name: format!("{} {name}", label(&rowen_views::JobView::new(job))),
            link: Some(url(&["jobs", &job.id.to_string()], &[])),
            gpus: gpus(job),
            windows: Vec::from_iter(
                start_ms.map(|start_ms| (start_ms, (limit_ms > 0).then_some(start_ms + limit_ms))),
            ),
        }
    };
    Ok(list(visit, request).await?.iter().map(row).collect())
}

/// A window and its repetitions that end by `last_ms`.
fn repeated(
    (start_ms, end_ms): (u64, u64),
    every_ms: u64,
    last_ms: u64,
) -> Vec<(u64, Option<u64>)> {
    let later = (1..)
        .map(|times| times * every_ms)
        .take_while(|shift| *shift > 0 && end_ms + shift <= last_ms);
    [0].into_iter()
        .chain(later)
        .take(WINDOWS)
        .map(|shift| (start_ms + shift, Some(end_ms + shift)))
        .collect()
}

async fn reservations(visit: &Visit, axis: &Axis) -> Result<Vec<Row>> {
    let all = visit
        .call
        .calendar()
        .list_reservations(v1::ListReservationsRequest {})
        .await?
        .into_inner()
        .reservations;
    let row = |one: v1::Reservation| {
        let spec = one.spec.unwrap_or_default();
        let windows = repeated(
            (one.start_unix_ms, one.end_unix_ms),
            spec.every_ms,
            axis.to_ms + spec.duration_ms,
        );
        Row {
            name: spec.name,
            link: Some("/console/reservations".to_owned()),
            gpus: one.gpus.to_string(),
            windows,
        }
    };
    Ok(all.into_iter().filter(|one| one.end_unix_ms > axis.from_ms).map(row).collect())
}

async fn leases(visit: &Visit, axis: &Axis) -> Result<Vec<Row>> {
    let all = visit
        .call
        .market()
        .list_leases(v1::ListLeasesRequest::default())
        .await?
        .into_inner()
        .leases;
    let row = |one: v1::Lease| Row {
        name: words::shortened(&format!("{} {} {}", one.id, one.tenant, one.name), 60),
        link: Some(url(&["leases", &one.id.to_string()], &[])),
        gpus: one.gpus.to_string(),
        windows: repeated((one.start_unix_ms, one.end_unix_ms), one.every_ms, one.last_end_unix_ms),
    };
    Ok(all
        .into_iter()
        .filter(|one| one.start_unix_ms < axis.to_ms && one.state != "given-up")
        .map(row)
        .collect())
}

async fn offers(visit: &Visit) -> Result<Vec<Row>> {
    let all = visit.call.market().list_offers(v1::ListOffersRequest {}).await?.into_inner().offers;
    let row = |one: v1::LeaseOffer| Row {
        name: format!("{} {}", one.gpu_model, one.kind),
        link: Some("/console/market".to_owned()),
        gpus: one.gpus.to_string(),
        windows: vec![(one.start_unix_ms / 60_000 * 60_000, one.end_unix_ms)],
    };
    Ok(all.into_iter().map(row).collect())
}
