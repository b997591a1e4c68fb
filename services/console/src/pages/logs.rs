//! The log of a job: the worker to show, its panes, and the search in all of its lines.

use std::{collections::BTreeMap, time::Duration};

use axum::{body::Body, http::header, response::IntoResponse as _};
use futures::TryStreamExt as _;
use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::JobView;
use tokio::time::{Instant, timeout_at};

use super::jobs::label;
use crate::{
    visit::{Page, Reply, Result, Visit, url},
    widgets::{hidden, input, link_button, prose, sentence, table},
};

const MAX_MATCHES: usize = 200;
const SHOWN_CHARS: usize = 300;
/// The number of lines before and after a match that its link shows.
const CONTEXT_LINES: u64 = 50;
const SEARCH_LIMIT: Duration = Duration::from_secs(20);

/// The worker that the page names, or else the worker that failed first, or else the first worker.
pub(crate) fn shown_rank(visit: &Visit, job: &v1::Job) -> Result<u32> {
    let rank_in = |why: &v1::Reason| {
        why.fields.iter().find_map(|field| match field.value {
            Some(v1::reason_field::Value::Number(rank))
                if field.name == "rank" && job.replicas.is_empty() =>
            {
                rank.try_into().ok()
            }
            _ => None,
        })
    };
    let blamed = job.why.as_ref().and_then(rank_in);
    let failed = job
        .tasks
        .iter()
        .find(|task| job.state() == v1::JobState::Failed && task.exit_code == job.exit_code);
    let first_failure = match visit.count("attempt")? {
        None => blamed.or(failed.map(|task| task.rank)),
        Some(attempt) => {
            let ends =
                JobView::new(job).goodput.map(|goodput| goodput.interruptions).unwrap_or_default();
            let end_ms =
                |attempt| ends.iter().find(|end| end.attempt == attempt).map(|end| end.unix_ms);
            let during = end_ms(attempt.saturating_sub(1)).map_or(0, |ms| ms + 1)
                ..=end_ms(attempt).unwrap_or(0);
            let events = job.events.iter().rev().filter(|event| during.contains(&event.at_ms));
            events.filter_map(|event| event.why.as_ref()).find_map(rank_in)
        }
    };
    // A batch job has a log only on its first worker.
    let is_gang = job.spec.as_ref().is_some_and(|spec| ["", "gang"].contains(&&*spec.kind));
    Ok(visit.count("rank")?.or(first_failure.filter(|_| is_gang)).unwrap_or(0))
}

pub(super) fn panes(visit: &Visit, job: &JobView, rank: u32) -> Markup {
    html! {
        section.card {
            (heading(visit, job, rank))
            p.muted { "The panes start with the last 500 lines." }
            p #log-note .muted role="status" {}
            pre #log .log tabindex="0" role="log" aria-live="off" aria-label="Standard output" data-empty="No output yet." {}
            pre #errors .log tabindex="0" role="log" aria-live="off" aria-label="Standard error" {}
            div.pair {
                form.fields role="search" action=(url(&["jobs", &job.label, "search"], &[])) {
                    (hidden("attempt", visit.field("attempt"))) (input("Search all workers", "q", "", "error")) button { "Search" }
                }
                @if job.spec.workers > 1 {
                    form.fields {
                        (hidden("attempt", visit.field("attempt")))
                        (input("Worker", "rank", visit.field("rank"), &format!("0 to {}", job.tasks.len().max(job.spec.workers as usize) - 1)))
                        button { "Show" }
                    }
                }
            }
        }
    }
}

fn heading(visit: &Visit, job: &JobView, rank: u32) -> Markup {
    let chosen = visit.field("attempt");
    html! {
        div #log-heading .heading data-live {
            h2 { "Log" @if job.spec.workers > 1 { " of worker " (rank) (super::replicas::of_worker(job, rank)) } }
            @if job.attempt > 1 {
                nav.tabs aria-label="Attempt" {
                    @for attempt in (job.attempt.saturating_sub(4).max(1)..job.attempt).map(|number| number.to_string()) {
                        a href=(visit.url_with("attempt", &attempt)) aria-current=[(attempt == chosen).then_some("true")] { "Attempt " (attempt) }
                    }
                    a href=(visit.url_with("attempt", "")) aria-current=[chosen.is_empty().then_some("true")] { "Latest" }
                }
            }
            @if job.attempt > 0 {
                a href=(url(&["jobs", &label(job), "log"], &[("attempt", chosen)])) { "Whole log of all workers" }
            }
        }
    }
}

pub(super) async fn whole(visit: &Visit, id: &str) -> Result<Reply> {
    let attempt = visit.parsed("attempt", str::parse)?.unwrap_or(0);
    let request = v1::ReadLogsRequest { id: id.to_owned(), attempt, ..Default::default() };
    let lines = visit.call.jobs().read_logs(request).await?.into_inner();
    let text =
        lines.map_ok(|line| [format!("[{}] ", line.rank).as_bytes(), &line.text, b"\n"].concat());
    Ok(Reply::Other(
        ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], Body::from_stream(text))
            .into_response(),
    ))
}

/// The lines that a search has selected, each with its number in its stream.
#[derive(Default)]
struct Found {
    lines: Vec<(u64, v1::LogLine)>,
    /// Why the result may be incomplete.
    caveat: Option<String>,
}

/// Lists the lines that contain a text or, with `line`, the lines around one of them.
pub(super) async fn search(visit: &Visit, id: &str) -> Result<Page> {
    let query = visit.all("q").next().unwrap_or_default();
    let (text, around) = (query.to_lowercase(), visit.count("line")?.map(u64::from));
    let found = scan(visit, id, |number, line| match around {
        Some(center) => {
            line.stream == visit.field("stream") && number.abs_diff(center) <= CONTEXT_LINES
        }
        None => String::from_utf8_lossy(&line.text).to_lowercase().contains(&text),
    })
    .await;
    let found = match found {
        Err(error) if [400, 409].contains(&error.status().as_u16()) => {
            Found { caveat: Some(error.message().to_owned()), ..Found::default() }
        }
        found => found?,
    };
    let rows = found.lines.iter().map(|(number, line)| {
        let (rank, at) = (line.rank.to_string(), number.to_string());
        let context = [("q", query), ("attempt", visit.field("attempt")), ("rank", &rank), ("stream", &line.stream), ("line", &at)];
        html! {
            td.number { (rank) } td { (line.stream) }
            td.number { a id=[(around == Some(*number)).then_some("match")] href={ (url(&["jobs", id, "search"], &context)) "#match" } { (at) } }
            td.wrap.rest { code.command { (excerpt(&String::from_utf8_lossy(&line.text), &text)) } }
        }
    });
    let body = html! {
        div.heading { h1 { "Search the log of job " (id) } (link_button("Back to the job", &["jobs", id])) }
        form.fields role="search" {
            (input("Text", "q", query, "error")) (input("Worker", "rank", visit.field("rank"), "All"))
            (input("Attempt", "attempt", visit.field("attempt"), "Latest")) button.primary { "Search" }
        }
        @if let Some(caveat) = &found.caveat { p.notice role="status" { (prose(&sentence(caveat))) } }
        section #matches .card { (table("Lines", &[">Worker", "Stream", ">Line", "Text"], rows, "No line was found.")) }
    };
    Ok(Page::new(format!("Log of job {id}"), body))
}

async fn scan(
    visit: &Visit,
    id: &str,
    is_wanted: impl Fn(u64, &v1::LogLine) -> bool,
) -> Result<Found> {
    let (rank, attempt) = (visit.count("rank")?, visit.count("attempt")?.unwrap_or(0));
    let request =
        v1::ReadLogsRequest { id: id.to_owned(), rank, attempt, gaps: true, ..Default::default() };
    let mut lines = visit.call.jobs().read_logs(request).await?.into_inner();
    let (mut found, mut numbers, deadline) =
        (Found::default(), BTreeMap::new(), Instant::now() + SEARCH_LIMIT);
    loop {
        let next =
            timeout_at(deadline, lines.message()).await.ok().filter(|_| Instant::now() < deadline);
        let Some(next) = next.filter(|_| found.lines.len() < MAX_MATCHES) else {
            let seconds = SEARCH_LIMIT.as_secs();
            found.caveat = Some(format!(
                "the search stopped at its limit of {MAX_MATCHES} lines or {seconds} seconds; narrow it, or use `rowen logs`"
            ));
            break;
        };
        let Some(mut line) = next? else { break };
        if line.text.contains(&0x1b) {
            line.text = anstream::adapter::strip_bytes(&line.text).into_vec();
        }
        let number = numbers.entry((line.rank, line.stream.clone())).or_insert(0);
        *number += line.gap.map_or(1, |gap| gap.lines);
        if line.stream == "rowen" {
            found.caveat = Some(line.failure.clone());
        } else if line.gap.is_some() {
            found.caveat = Some(format!(
                "the middle of worker {}'s log was truncated, and cannot be searched",
                line.rank
            ));
        } else if is_wanted(*number, &line) {
            found.lines.push((*number, line));
        } else if line.stream == visit.field("stream") && !found.lines.is_empty() {
            // The lines around a match have ended.
            break;
        }
    }
    found.lines.sort_by_key(|(_, line)| (line.rank, line.stream.clone()));
    Ok(found)
}

/// The part of a line around the first occurrence of the lowercase `text`, which is highlighted.
fn excerpt(line: &str, text: &str) -> Markup {
    let (start, end) =
        line.to_ascii_lowercase().find(text).map_or((0, 0), |at| (at, at + text.len()));
    let from = line.floor_char_boundary(end.saturating_sub(SHOWN_CHARS * 2 / 3).min(start));
    let to = line.floor_char_boundary(from + SHOWN_CHARS).max(end);
    html! {
        @if from > 0 { "…" }
        (&line[from..start]) @if end > start { mark { (&line[start..end]) } } (&line[end..to])
        @if to < line.len() { "…" }
    }
}
