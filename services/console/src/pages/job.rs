//! One job: why it waits, where it runs, its log, events, steps and usage.

use std::collections::BTreeSet;

use axum::{body::Body, http::header, response::IntoResponse as _};
use futures::{StreamExt as _, TryStreamExt as _};
use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::{JobView, words};

use super::jobs::{gpus, label, list};
use crate::{
    draw::{charts, fabric},
    visit::{Page, Reply, Result, Visit, url},
    widgets::{
        badge, card, command, facts, hidden, job_link, more, node_link, sentence, table, time,
    },
};

const SHOWN_WORKERS: usize = 32;
const SHOWN_STEPS: usize = 50;
const SHOWN_EVENTS: usize = 50;

pub(super) async fn show(visit: &Visit, id: &str) -> Result<Page> {
    let get = async |at_leader| {
        visit.call.jobs().get_job(v1::GetJobRequest { id: id.to_owned(), at_leader }).await
    };
    let mut message = get(false).await?.into_inner();
    if message.state() == v1::JobState::Running {
        // Only the leader knows the usage of running tasks.
        message = get(true).await?.into_inner();
    }
    let job = JobView::new(&message);
    let (id, rank) = (label(&job), visit.parsed("rank", str::parse::<u32>)?.unwrap_or(0));
    let (place, tasks) = (place(visit, &job).await?, array_tasks(visit, &job).await?);
    let events = job.events.iter().rev().take(SHOWN_EVENTS);
    let events = events.map(|event| html! { td { (time(event.unix_ms)) } td.wrap { (words::shortened(&event.what, 400)) } });
    let steps = job.steps.iter().rev().take(SHOWN_STEPS).map(|step| {
        html! {
            td { (step.number) " " (step.name) }
            td { (badge(&step.state)) }
            td { (words::shortened(step.nodes.as_deref().unwrap_or_default(), 60)) }
            td.number { (step.tasks) }
            td.number { (step.gpus) }
            td.number { @if let Some(code) = step.exit_code { (code) } }
        }
    });
    let headings = ["Step", "State", "Nodes", ">Tasks", ">GPUs", ">Exit code"];
    let body = html! {
        div #state .heading data-live { h1 { "Job " (id) " " (job.spec.name) " " (badge(job.state)) } (actions(visit, &job)) }
        (card("about", "Summary", about(&message, &job)))
        @if !job.spec.roles.is_empty() { (card("roles", "Roles", roles(&job))) }
        @if job.array.is_some() { (card("tasks", "Running and failed tasks", tasks)) } @else {
            section.card {
                (log_heading(visit, &job, rank))
                p #log-note .muted role="status" {}
                pre #log .log tabindex="0" role="log" aria-live="off" aria-label="Standard output" data-empty="No output yet." {}
                pre #errors .log tabindex="0" role="log" aria-live="off" aria-label="Standard error" {}
            }
            (card("place", "Placement", place))
        }
        (super::goodput::of_job(visit, &job))
        div #steps data-live { @if !job.steps.is_empty() { section.card { h2 { "Steps" } (table("Steps", &headings, steps, "")) } } }
        (card("events", "Events", table("Events", &["Time", "Event"], events, "The job has no events.")))
    };
    Ok(Page::live(format!("Job {id} {}", job.spec.name), body))
}

fn log_heading(visit: &Visit, job: &JobView, rank: u32) -> Markup {
    let chosen = visit.field("attempt");
    html! {
        div #log-heading .heading data-live {
            h2 { "Log" @if job.spec.workers > 1 { " of worker " (rank) } }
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

async fn array_tasks(visit: &Visit, job: &JobView) -> Result<Markup> {
    let Some(counts) = &job.array else { return Ok(Markup::default()) };
    let choice = |states: &[v1::JobState]| {
        Some(v1::JobChoice {
            ids: vec![job.id],
            states: states.iter().copied().map(i32::from).collect(),
            ..Default::default()
        })
    };
    let mut tasks: Vec<v1::Job> = Vec::new();
    if counts.failed > 0 {
        let request = v1::ListEndedJobsRequest {
            choice: choice(&[v1::JobState::Failed]),
            tasks: true,
            ..Default::default()
        };
        let failed = visit.call.jobs().list_ended_jobs(request).await?.into_inner();
        tasks = failed.take(SHOWN_WORKERS.min(counts.failed as usize)).try_collect().await?;
    }
    if counts.running > 0 {
        let choice = choice(&[v1::JobState::Starting, v1::JobState::Running]);
        let request = v1::ListJobsRequest {
            choice,
            tasks: true,
            limit: SHOWN_WORKERS as u32,
            ..Default::default()
        };
        tasks.extend(list(visit, request).await?);
    }
    let rows = tasks.iter().map(JobView::new).filter(|task| task.array.is_none()).map(|task| {
        html! {
            td { (job_link(&label(&task), "")) }
            td { (badge(task.state)) }
            td.wrap { (words::shortened(task.reason.as_deref().unwrap_or_default(), 240)) }
        }
    });
    Ok(html! {
        (table("Tasks", &["Task", "State", "Reason"], rows, "No task is running, and none has failed."))
        p.muted { "To open any task, search the jobs for its ID, such as " (job.id) "_1." }
    })
}

fn roles(job: &JobView) -> Markup {
    let roles = job.spec.roles.iter().map(|role| {
        let ready = job.replicas.iter().filter(|replica| replica.role == role.name && replica.ready).count();
        html! {
            td { (role.name) }
            td.number { (ready) }
            td.number { (role.min_replicas) @if role.max_replicas > role.min_replicas { "–" (role.max_replicas) } }
            td.number { (role.workers) " × " (words::gpu_count(role.resources.milli())) }
            td.wrap { (words::shortened(&words::command(&role.command), 120)) }
        }
    });
    let replicas = job.replicas.iter().take(SHOWN_WORKERS).map(|replica| {
        html! {
            td { (job_link(&format!("{}_{}_{}", job.id, replica.role, replica.number), "")) }
            td { (badge(&replica.state)) @if replica.extra { span.muted { " extra" } } }
            td.number { (replica.attempt) }
            td.wrap { (words::shortened(&replica.reason, 240)) }
        }
    });
    html! {
        (table("Roles", &["Role", ">Ready", ">Replicas", ">Each replica", "Command"], roles, ""))
        (table("Replicas", &["Replica", "State", ">Attempt", "Reason"], replicas, "The job has not started."))
        (more(SHOWN_WORKERS, job.replicas.len(), &format!("rowen job replicas {}", job.id)))
    }
}

fn actions(visit: &Visit, job: &JobView) -> Markup {
    let is_held = job.why.as_ref().is_some_and(|why| why.code.starts_with("held_by"));
    let (other, text) = match job.state {
        _ if is_held => ("release", "Release"),
        "queued" | "holding" => ("hold", "Hold"),
        _ => ("requeue", "Requeue"),
    };
    html! {
        @if visit.may("submit-jobs") && job.ended_unix_ms.is_none() {
            form.actions method="post" action="/console/jobs" {
                (hidden("job", &label(job)))
                (hidden("back", &visit.target))
                button name="action" value=(other) data-confirm=[(other == "requeue").then_some("Stop the job and queue it again?")] { (text) }
                @if job.replica_of.is_none() {
                    button.danger name="action" value="cancel" data-confirm=(if job.array.is_some() { "Cancel all tasks of this array?" } else { "Cancel this job?" }) { "Cancel" }
                }
            }
        }
    }
}

fn about(message: &v1::Job, job: &JobView) -> Markup {
    let at = |unix_ms: Option<u64>| unix_ms.map(time).unwrap_or_default();
    let usage = job.usage.as_ref();
    html! {
        @if let Some(reason) = &job.reason {
            p #reason .notice.bad[job.state == "failed"] { (sentence(&words::shortened(reason, 2_000))) }
        }
        (facts(&[
            ("User", html! { (job.person.as_deref().unwrap_or_default()) }),
            ("Part of", html! { @if let Some(of) = &job.replica_of { (job_link(&of.job.to_string(), &job.spec.name)) } }),
            ("Tenant", html! { (job.spec.tenant) }),
            ("Queue", html! { (job.spec.queue) ", priority " (job.spec.priority) }),
            ("GPUs", html! { (gpus(message)) " on " (words::count(job.spec.workers.into(), "worker")) }),
            ("Tasks", html! { @if let Some(tasks) = &job.array {
                (tasks.running) " running"
                ", " (tasks.queued) " waiting, " (tasks.completed) " completed, " (tasks.failed) " failed"
            } }),
            ("Time limit", html! { @if let Some(ms) = job.spec.time_limit_ms { (rowen_spec::duration_text(ms)) } }),
            ("Attempt", html! { @if job.attempt > 1 { (job.attempt) } }),
            ("Submitted", time(job.submitted_unix_ms)),
            ("Started", at(job.running_unix_ms)),
            ("Last checkpoint", at(job.checkpoint_unix_ms)),
            ("Ended", at(job.ended_unix_ms)),
            ("GPU time", html! { @if job.gpu_ms > 0 { (words::gpu_time(job.gpu_ms)) } }),
            ("GPU utilization", html! { @if let Some(percent) = usage.and_then(|usage| usage.gpu_load_percent) { (percent) "%" } }),
            ("CPU time", html! { @if let Some(usage) = usage { (words::span(usage.cpu_ms)) } }),
            ("Peak memory", html! { @if let Some(usage) = usage { (words::memory(usage.peak_memory_mib)) } }),
            ("Container", html! { (job.spec.container.as_deref().unwrap_or_default()) }),
        ]))
        @if !job.spec.command.is_empty() { p { (command(&job.spec.command)) } }
    }
}

async fn place(visit: &Visit, job: &JobView) -> Result<Markup> {
    let sees_nodes = visit.may("read-cluster");
    let mut fleet = v1::Fleet::default();
    if sees_nodes && !job.nodes.is_empty() {
        let request = v1::GetFleetRequest { nodes: job.nodes.clone(), ..Default::default() };
        fleet = visit.call.console().get_fleet(request).await?.into_inner();
    }
    // The picture has at most 128 nodes, whereas a gang can have thousands.
    let members = fleet.blocks.iter().flat_map(|block| &block.nodes);
    let shown: BTreeSet<&String> =
        members.filter_map(|one| Some(&one.node.as_ref()?.name)).collect();
    let own = job
        .tasks
        .iter()
        .filter(|task| shown.contains(&task.node))
        .flat_map(|task| task.gpus.iter().map(|gpu| (task.node.as_str(), *gpu as usize)));
    let own: BTreeSet<(&str, usize)> = own.collect();
    let paint =
        |member: &v1::FleetNode, node: &v1::Node, gpu: usize| match member.uses[gpu].as_str() {
            _ if own.contains(&(&node.name, gpu)) => "training".to_owned(),
            "idle" | "down" => member.uses[gpu].clone(),
            _ => "other".to_owned(),
        };
    let workers = job.tasks.iter().take(SHOWN_WORKERS).map(|task| html! {
        td.number { a href=(visit.url_with("rank", &task.rank.to_string())) aria-label={ "Log of worker " (task.rank) } { (task.rank) } }
        td { @if sees_nodes { (node_link(&task.node)) } @else { (task.node) } }
        td { (words::ordinals(&task.gpus)) }
        td { (badge(&task.phase)) @if let Some(code) = task.exit_code { " code " (code) } }
        td.number { @if let Some(percent) = task.usage.as_ref().and_then(|usage| usage.gpu_load_percent) { (percent) "%" } }
    });
    Ok(html! {
        @if !fleet.blocks.is_empty() {
            (charts::legend(&[("training", "This job"), ("other", "Other workloads"), ("idle", "Idle")]))
            (fabric::blocks(&fleet.blocks, &paint))
            @if fleet.next_offset > 0 { p.muted { "The picture shows the first " (fleet.next_offset) " nodes." } }
        }
        (table("Workers", &[">Worker", "Node", "GPUs", "State", ">GPU utilization"], workers, "The job has not been placed."))
        (more(SHOWN_WORKERS, job.tasks.len(), &format!("rowen job show {}", label(job))))
    })
}

pub(super) async fn whole_log(visit: &Visit, id: &str) -> Result<Reply> {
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
