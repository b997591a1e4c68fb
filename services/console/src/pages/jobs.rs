//! The list of jobs, and the search for a job or a pod.

use futures::TryStreamExt as _;
use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::{JobView, words};

use crate::{
    visit::{Page, Reply, Result, Visit, url},
    widgets::{
        badge, coarse, event_text, hidden, input, job_link, now_ms, number, parts, prose,
        queue_name, select, table,
    },
};

const PAGE: usize = 50;
/// The most jobs that are counted, and that one action changes.
pub(super) const MAX_SELECTED: u32 = 10_000;
const HEADINGS: [&str; 7] = ["Job", "State", "User", "Queue", ">GPUs", "Time", "Why pending"];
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

/// Whether the text is the ID of an array task or of a replica, such as `12_3` or `12_train_3`.
pub(super) fn is_task_id(text: &str) -> bool {
    let ends = text.split_once('_').zip(text.rsplit_once('_'));
    ends.is_some_and(|((job, _), (_, index))| {
        job.parse::<u64>().is_ok() && index.parse::<u32>().is_ok()
    })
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
            name_match: v1::NameMatch::AnyCase.into(),
        }),
        order: v1::JobOrder::Newest.into(),
        after_id: visit.parsed("before", str::parse)?.unwrap_or(0),
        limit: PAGE as u32 + 1,
        ..Default::default()
    })
}

/// Selects the unfinished jobs that match the filters, on all pages. An array stands for its tasks.
pub(super) fn all_active(visit: &Visit) -> Result<v1::ListJobsRequest> {
    let shown = request(visit)?;
    Ok(v1::ListJobsRequest {
        all: false,
        tasks: false,
        after_id: 0,
        limit: MAX_SELECTED + 1,
        outline: true,
        ..shown
    })
}

async fn count_active(visit: &Visit) -> Result<u64> {
    let request = v1::ListJobsRequest { counts: true, ..all_active(visit)? };
    Ok(visit
        .call
        .jobs()
        .list_jobs(request)
        .await?
        .into_inner()
        .message()
        .await?
        .map_or(0, |page| page.count))
}

/// These jobs are apart from the list, so that no action on a sweep includes a workload with a similar name.
async fn of_pod(visit: &Visit) -> Result<Markup> {
    let mut request = request(visit)?;
    let choice = request.choice.get_or_insert_default();
    choice.name = visit.field("q").trim_start_matches("pod/").to_owned();
    choice.set_name_match(v1::NameMatch::Pod);
    let is_pod = visit.field("q").contains(['/', '-']) && !choice.name.is_empty();
    let jobs = if is_pod { list(visit, request).await? } else { Vec::new() };
    Ok(html! { div #pods data-live { @if !jobs.is_empty() { section.card {
        h2 { "Jobs that could have a pod with this name" }
        (table("Jobs of the pod", &HEADINGS, jobs.iter().map(|job| row(job, false)), ""))
        p.muted { "Their workloads have a matching name. To be certain, read the pod's annotation " code { "rowen.dev/job" } "." }
    } } } })
}

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let jobs = list(visit, request(visit)?).await?;
    let is_partial = jobs.len() > PAGE || !visit.field("before").is_empty();
    let active = if is_partial { count_active(visit).await? } else { 0 };
    let pods = of_pod(visit).await?;
    let (low_budgets, limits) = super::limits::own(visit).await;
    let may_change = visit.may("submit-jobs");
    let empty = html! {
        @if visit.target.contains('?') { "No job matches. " a href="/console/jobs" { "Clear the filters" } "." }
        @else if may_change { "There are no jobs yet. " a href="/console/submit" { "Submit the first one" } "." }
        @else { "There are no jobs yet." }
    };
    let rows = jobs.iter().take(PAGE).map(|job| row(job, may_change));
    let body = html! {
        div.heading { h1 { "Jobs" } div.actions {
                a.button href="/console/idle" { "Idle jobs" }
                @if may_change { a.button.primary href="/console/submit" { "Submit a job" } }
            } }
        (low_budgets)
        form.fields role="search" autocomplete="off" action="/console/jobs" {
            (input("Name, ID or pod", "q", visit.field("q"), "train"))
            (select("State", "state", &visit.field("state").replace("canceled", "cancelled"), &STATES))
            (input("User", "user", visit.field("user"), ""))
            (input("Queue", "queue", visit.field("queue"), ""))
            @if visit.who.tenant.is_empty() { (input("Team or tenant", "tenant", visit.field("tenant"), "")) }
            label.check { input type="checkbox" name="mine" checked[!visit.field("mine").is_empty()]; "Only mine" }
            button { "Filter" }
        }
        (pods)
        form #jobs .card method="post" action="/console/jobs" data-live {
            (hidden("back", &visit.target))
            (hidden("preview", "on"))
            @for name in ["q", "state", "user", "queue", "tenant", "mine"] { (hidden(name, visit.field(name))) }
            @if active > 0 {
                p #count .muted { "Unfinished jobs on all pages: " @if active > MAX_SELECTED.into() { "more than " } (number(active.min(MAX_SELECTED.into()))) }
            }
            @if may_change && !jobs.is_empty() {
                div.actions {
                    label.check { input type="checkbox" data-select-all; @if is_partial { "Select this page" } @else { "Select all" } }
                    @if active > 0 { label.check { input type="checkbox" name="all"; "Select all pages" } }
                    button name="action" value="hold" { "Hold" }
                    button name="action" value="release" { "Release" }
                    button.danger name="action" value="cancel" { "Cancel" }
                }
            }
            (table("Jobs", &HEADINGS, rows, empty))
            @if jobs.len() > PAGE {
                p { a.button href=(visit.url_with("before", &jobs[PAGE - 1].id.to_string())) { "Older jobs" } }
            }
        }
        (limits)
    };
    Ok(Page::live("Jobs", body))
}

fn row(message: &v1::Job, may_change: bool) -> Markup {
    let job = JobView::new(message);
    let (id, waits) = (label(&job), ["queued", "holding"].contains(&job.state));
    let (verb, since_ms) = match (job.ended_unix_ms, job.running_unix_ms) {
        (Some(end_ms), _) => ("ago", end_ms),
        (None, Some(start_ms)) if !waits => ("running", start_ms),
        _ => ("waiting", job.queued_unix_ms),
    };
    html! {
        td {
            @if may_change {
                input type="checkbox" name="job" value=(id) aria-label={ "Select job " (id) } disabled[job.ended_unix_ms.is_some()];
            }
            (job_link(&id, &job.spec.name))
            @if let Some(tasks) = &job.array {
                span.muted { " " (number(tasks.running)) " running, " (number(tasks.queued)) " waiting" }
            }
        }
        td { (badge(job.state)) }
        td { (job.person.as_deref().unwrap_or_default()) }
        td { (queue_name(&job.spec.queue)) }
        td.number { (gpus(message)) (super::replicas::extra_gpus(&job)) }
        td.muted { (coarse(now_ms().saturating_sub(since_ms))) " " (verb) }
        td.wrap { @if let Some(reason) = job.reason.as_ref().filter(|_| waits) { (prose(&words::shortened(&event_text(reason, parts(message.why.as_ref())), 240))) } }
    }
}
