//! The list of jobs, and the changes to one or many jobs.

use futures::TryStreamExt as _;
use maud::{Markup, html};
use rowen_api::v1::{self, change_jobs_request::Change};
use rowen_rest::Error;
use rowen_views::{JobView, words};

use crate::{
    visit::{Page, Reply, Result, Visit, own_target, url},
    widgets::{
        badge, coarse, hidden, input, job_link, now_ms, number, prose, select, sentence, table,
    },
};

const PAGE: usize = 50;
const STATES: [(&str, &str); 7] = [
    ("", "Any"),
    ("active", "Active"),
    ("queued", "Waiting"),
    ("running", "Running"),
    ("completed", "Completed"),
    ("failed", "Failed"),
    ("cancelled", "Cancelled"),
];

pub(super) async fn list(visit: &Visit, request: v1::ListJobsRequest) -> Result<Vec<v1::Job>> {
    let pages = visit
        .call
        .jobs()
        .list_jobs(v1::ListJobsRequest { brief: true, ..request })
        .await?
        .into_inner();
    Ok(pages.map_ok(|page| page.jobs).try_concat().await?)
}

/// The ID as users write it, such as `12` or `12_3`.
pub(super) fn label(job: &JobView) -> String {
    job.label.clone()
}

pub(super) fn is_task_id(text: &str) -> bool {
    text.split_once('_')
        .is_some_and(|(array, index)| array.parse::<u64>().is_ok() && index.parse::<u32>().is_ok())
}

pub(super) async fn open_task(visit: &Visit) -> Result<Reply> {
    Ok(Reply::redirect(&url(&["jobs", visit.field("q")], &[])))
}

pub(super) fn gpus(job: &v1::Job) -> String {
    words::gpus(
        job.spec
            .as_ref()
            .map_or(0, |spec| spec.total(|each| (each.gpus * 1_000 + each.gpu_milli).into())),
    )
}

fn request(visit: &Visit) -> Result<v1::ListJobsRequest> {
    let (search, state) = (visit.field("q"), visit.field("state"));
    let states = match state {
        "" | "active" => Vec::new(),
        "queued" => vec![v1::JobState::Queued, v1::JobState::Holding],
        "running" => vec![v1::JobState::Starting, v1::JobState::Running, v1::JobState::Stopping],
        _ => Vec::from_iter(visit.parsed("state", rowen_spec::job_state)?),
    };
    let ids = Vec::from_iter(search.parse::<u64>().ok());
    let is_pattern = search.is_empty() || search.contains(['*', '?']);
    let name = if is_pattern { search.to_owned() } else { format!("*{search}*") };
    Ok(v1::ListJobsRequest {
        all: state != "active",
        tenant: visit.field("tenant").to_owned(),
        queue: visit.field("queue").to_owned(),
        tasks: !ids.is_empty(),
        choice: Some(v1::JobChoice {
            mine: !visit.field("mine").is_empty(),
            user: visit.field("user").to_owned(),
            name: if ids.is_empty() { name } else { String::new() },
            states: states.into_iter().map(i32::from).collect(),
            ids,
        }),
        order: v1::JobOrder::Newest.into(),
        after_id: visit.parsed("before", str::parse)?.unwrap_or(0),
        limit: PAGE as u32 + 1,
        ..Default::default()
    })
}

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let jobs = list(visit, request(visit)?).await?;
    let may_change = visit.may("submit-jobs");
    let empty = html! {
        @if visit.target.contains('?') { "No job matches. " a href="/console/jobs" { "Clear the filters" } "." }
        @else if may_change { "There are no jobs yet. " a href="/console/submit" { "Submit the first one" } "." }
        @else { "There are no jobs yet." }
    };
    let headings = ["Job", "State", "User", "Queue", ">GPUs", "Time", "Why pending"];
    let rows = jobs.iter().take(PAGE).map(|job| row(job, may_change));
    let body = html! {
        div.heading { h1 { "Jobs" } div.actions {
                a.button href="/console/idle" { "Idle jobs" }
                @if may_change { a.button.primary href="/console/submit" { "Submit a job" } }
            } }
        form.fields role="search" autocomplete="off" action="/console/jobs" {
            (input("Name or ID", "q", visit.field("q"), "train"))
            (select("State", "state", &visit.field("state").replace("canceled", "cancelled"), &STATES))
            (input("User", "user", visit.field("user"), ""))
            (input("Queue", "queue", visit.field("queue"), ""))
            @if visit.who.tenant.is_empty() { (input("Tenant", "tenant", visit.field("tenant"), "")) }
            label.check { input type="checkbox" name="mine" checked[!visit.field("mine").is_empty()]; "Only mine" }
            button { "Filter" }
        }
        form #jobs .card method="post" action="/console/jobs" data-live {
            (hidden("back", &visit.target))
            @if may_change && !jobs.is_empty() {
                div.actions {
                    label.check { input type="checkbox" data-select-all; "Select all" }
                    button name="action" value="hold" { "Hold" }
                    button name="action" value="release" { "Release" }
                    button.danger name="action" value="cancel" data-confirm="Cancel the selected jobs?" { "Cancel" }
                }
            }
            (table("Jobs", &headings, rows, empty))
            @if jobs.len() > PAGE {
                p { a.button href=(visit.url_with("before", &jobs[PAGE - 1].id.to_string())) { "Older jobs" } }
            }
        }
    };
    Ok(Page::live("Jobs", body))
}

fn row(message: &v1::Job, may_change: bool) -> Markup {
    let job = JobView::new(message);
    let (id, waits) = (label(&job), ["queued", "holding"].contains(&job.state));
    let running = job.array.as_ref().map(|tasks| tasks.running).filter(|running| *running > 0);
    let warning = running.map(|tasks| {
        format!("This also stops {} of array {id}.", words::count(tasks.into(), "running task"))
    });
    let (verb, since_ms) = match (job.ended_unix_ms, job.running_unix_ms) {
        (Some(end_ms), _) => ("ago", end_ms),
        (None, Some(start_ms)) if !waits => ("running", start_ms),
        _ => ("waiting", job.queued_unix_ms),
    };
    html! {
        td {
            @if may_change {
                input type="checkbox" name="job" value=(id) aria-label={ "Select job " (id) } data-warning=[warning] disabled[job.ended_unix_ms.is_some()];
            }
            (job_link(&id, &job.spec.name))
            @if let Some(tasks) = &job.array {
                span.muted { " " (number(tasks.running)) " running, " (number(tasks.queued)) " waiting" }
            }
        }
        td { (badge(job.state)) }
        td { (job.person.as_deref().unwrap_or_default()) }
        td { (job.spec.queue) }
        td.number { (gpus(message)) }
        td.muted { (coarse(now_ms().saturating_sub(since_ms))) " " (verb) }
        td.wrap { @if let Some(reason) = job.reason.as_ref().filter(|_| waits) { (prose(&words::shortened(reason, 240))) } }
    }
}

pub(super) async fn change(visit: &Visit) -> Result<Reply> {
    let change = match visit.field("action") {
        "cancel" => Change::Cancel(true),
        "requeue" => Change::Requeue(true),
        "hold" => Change::Hold(true),
        "release" => Change::Hold(false),
        _ => return Err(Error::invalid("action", "must be cancel, requeue, hold or release")),
    };
    let ids: Vec<String> = visit.all("job").map(str::to_owned).collect();
    let (back, count) = (own_target(visit.field("back")), ids.len());
    if ids.is_empty() {
        return Err(Error::invalid("jobs", "select at least one job"));
    }
    let request = v1::ChangeJobsRequest {
        request: visit.call.request.clone(),
        ids,
        filter: None,
        change: Some(change),
    };
    let parts = visit.call.jobs().change_jobs(request).await?.into_inner();
    let mut failures = parts.map_ok(|part| part.results).try_concat().await?;
    failures.retain(|result| result.code != 0);
    if failures.is_empty() {
        return Ok(Reply::redirect(back));
    }
    let rows = failures.iter().map(|failure| html! {
        td { a href=(url(&["jobs", &failure.id], &[])) { (failure.id) } } td.wrap { (sentence(&failure.message)) }
    });
    let title =
        format!("{} of {} did not change", failures.len(), words::count(count as u64, "job"));
    let body = html! {
        h1 { (title) }
        section.card { (table("Failures", &["Job", "Reason"], rows, "")) p { a.button href=(back) { "Back" } } }
    };
    Ok(Page::new(title, body).into())
}
