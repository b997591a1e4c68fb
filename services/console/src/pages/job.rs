//! One job: why it waits, where it runs, its events, steps and usage, and its terminal.

use std::collections::BTreeSet;

use futures::{StreamExt as _, TryStreamExt as _};
use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::JobView;
use rowen_views::words;
use tonic::Status;

use super::{
    jobs::{gpus, label, list},
    replicas,
};
use crate::{
    draw::charts,
    draw::fabric,
    visit::{Page, Reply, Result, Visit, url},
    widgets::{
        badge, card, command, event_text, exact_time, facts, hidden, input, job_link, link_button,
        more, node_link, now_ms, parts, prose, queue_name, sentence, table, time,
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
    let (id, rank) = (label(&job), super::logs::shown_rank(visit, &message)?);
    let samples = super::gpus::of_job(visit, &job, rank).await;
    let (place, tasks) = (place(visit, &job).await?, array_tasks(visit, &job).await?);
    let variables = variables(visit, &job).await;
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
        div #state .heading data-live data-ended[job.ended_unix_ms.is_some()] { h1 { "Job " (id) " " (job.spec.name) " " (badge(job.state)) } @if visit.may("submit-jobs") && !message.denies_changes { (actions(visit, &job, !message.denies_entry)) } }
        @if job.ended_unix_ms.is_none() { label.check { input #notify type="checkbox"; span aria-live="polite" { "Notify me when the job ends, if this tab is still open" } } }
        (card("about", "Summary", about(visit, &message, &job)))
        @if !job.spec.roles.is_empty() { (card("roles", "Roles", replicas::tables(&message, &job))) }
        @if job.array.is_some() { (card("tasks", "Running and failed tasks", tasks)) } @else if message.denies_logs {
            (card("private-log", "Log", html! { p.muted { "Only the job's user and operators can read its log." } }))
        } @else {
            (super::logs::panes(visit, &job, rank))
        }
        (card("events", "Events", events(&message)))
        @if job.array.is_none() {
            (samples)
            (card("place", "Placement", place))
        }
        (super::goodput::of_job(visit, &job))
        div #steps data-live { @if !job.steps.is_empty() { section.card { h2 { "Steps" } (table("Steps", &headings, steps, "")) } } }
        (variables)
    };
    Ok(Page::live(format!("Job {id} {}", job.spec.name), body))
}

fn events(job: &v1::Job) -> Markup {
    let rows = job.events.iter().rev().take(SHOWN_EVENTS).map(|event| {
        html! {
            td { (exact_time(event.at_ms)) }
            td.wrap.rest { (prose(&words::shortened(&event_text(&event.what, parts(event.why.as_ref())), 400))) }
        }
    });
    html! {
        (table("Events", &["Time", "Event"], rows, "The job has no events."))
        @if job.events.len() > SHOWN_EVENTS { p.muted { "These are the latest " (SHOWN_EVENTS) " events." } }
    }
}

/// The values can be credentials, so they are folded away.
async fn variables(visit: &Visit, job: &JobView) -> Markup {
    let mut env = job.spec.env.clone();
    if job.ended_unix_ms.is_some() && !env.is_empty() {
        env.values_mut().for_each(|value| *value = "(not available)".to_owned());
        if is_copyable(visit, job)
            && let Ok(kept) = super::job_forms::template(visit, &job.label).await
            && !kept.lacks_inputs
        {
            env = kept.spec.unwrap_or_default().env;
        }
    }
    env.extend(
        job.spec.secrets.iter().map(|(name, secret)| (name.clone(), format!("(secret {secret})"))),
    );
    let rows = env.iter().map(|(name, value)| html! { td { code { (name) } } td.wrap.rest { code { (words::shortened(value, 2_000)) } } });
    html! { @if !env.is_empty() { details #variables .card { summary { "Variables" } (table("Variables", &["Name", "Value"], rows, "")) } } }
}

fn is_copyable(visit: &Visit, job: &JobView) -> bool {
    visit.may("submit-jobs")
        && job.person.as_ref() == Some(&visit.who.user)
        && !job.label.contains('_')
        && job.spec.kind != "interactive"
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

fn actions(visit: &Visit, job: &JobView, may_enter: bool) -> Markup {
    let is_held = job.why.as_ref().is_some_and(|why| why.code.starts_with("held_"));
    let (other, text) = match job.state {
        _ if is_held => ("release", "Release"),
        "queued" | "holding" => ("hold", "Hold"),
        _ => ("requeue", "Requeue"),
    };
    let has_preview = other == "requeue" || job.array.is_some();
    let copy = html! { @if is_copyable(visit, job) { (link_button("Copy", &["jobs", &job.label, "copy"])) } };
    html! {
        @if job.ended_unix_ms.is_some() {
            // The key depends on the job, so that a double click starts one job. A live page cannot have a random key.
            form.actions method="post" action=(url(&["jobs", &job.label, "again"], &[])) {
                (hidden("once", &format!("{}-{}", job.label, now_ms() / 10_000)))
                (copy)
                @match &job.array {
                    _ if !may_enter => {},
                    Some(tasks) if tasks.failed + tasks.cancelled > 0 => button.primary name="failed" value="on" { "Run unfinished tasks again" },
                    None if job.replica_of.is_none() => button.primary { "Run again" },
                    _ => {},
                }
            }
        } @else {
            form.actions method="post" action="/console/jobs" {
                (hidden("job", &label(job)))
                (hidden("back", &visit.target))
                @if may_enter && job.state == "running" && job.array.is_none() {
                    a.button href=(url(&["jobs", &job.label, "terminal"], &[("rank", visit.field("rank"))])) { "Terminal" }
                }
                @if job.replica_of.is_none() { (link_button("Edit", &["jobs", &job.label, "edit"])) }
                (copy)
                @if has_preview { (hidden("preview", "on")) }
                button name="action" value=(other) { (text) }
                @if job.replica_of.is_none() {
                    button.danger name="action" value="cancel" data-confirm=[(!has_preview).then_some("Cancel this job?")] { "Cancel" }
                }
            }
        }
    }
}

fn about(visit: &Visit, message: &v1::Job, job: &JobView) -> Markup {
    let at = |unix_ms: Option<u64>| unix_ms.map(time).unwrap_or_default();
    let usage = job.usage.as_ref();
    html! {
        @if let Some(reason) = &job.reason {
            p #reason .notice.bad[job.state == "failed"] { (prose(&sentence(&words::shortened(&event_text(reason, parts(message.why.as_ref())), 2_000)))) }
        }
        (facts(&[
            ("User", html! { (job.person.as_deref().unwrap_or_default()) }),
            ("Part of", html! { @if let Some(of) = &job.replica_of { (job_link(&of.job.to_string(), &job.spec.name)) } }),
            ("Tenant", html! { @if visit.who.tenant.is_empty() { (job.spec.tenant) } }),
            ("Team", html! { (message.spec.as_ref().map_or("", |spec| &spec.team)) }),
            ("Queue", html! { (queue_name(&job.spec.queue)) ", priority " (job.spec.priority) }),
            ("GPUs", html! { (gpus(message)) " on " (words::count(job.spec.workers.into(), "worker")) (replicas::extra_gpus(job)) }),
            ("Tasks", html! { @if let Some(tasks) = &job.array {
                (tasks.running) " running"
                ", " (tasks.queued) " waiting, " (tasks.completed) " completed, " (tasks.failed) " failed"
            } }),
            ("Time limit", html! { (job.time_limit_text()) }),
            ("Restarts", html! { @if job.spec.restarts > 0 { "Up to " (job.spec.restarts) } }),
            ("Grace period", html! { (job.spec.notice_ms.map(words::span).unwrap_or_default()) }),
            ("After a failure", html! { (job.spec.failure_notice_ms.map(words::span).unwrap_or_default()) }),
            ("On notice", html! { @if job.spec.checkpoint_on_notice == Some(true) { "Saves a checkpoint" } }),
            ("Attempt", html! { @if job.attempt > 1 { (job.attempt) } }),
            ("Submitted", time(job.submitted_unix_ms)),
            ("Started", at(job.running_unix_ms)),
            ("Last checkpoint", at(job.checkpoint_unix_ms)),
            ("Ended", at(job.ended_unix_ms)),
            ("GPU time", html! { @if job.gpu_ms > 0 { (words::gpu_hours(job.gpu_ms)) } }),
            ("Allocated but idle", html! { (job.wasted_text().unwrap_or_default()) }),
            ("GPU utilization", html! { @if let Some(percent) = usage.and_then(|usage| usage.gpu_load_percent) { (percent) "%" } }),
            ("CPU time", html! { @if let Some(usage) = usage { (words::span(usage.cpu_ms)) } }),
            ("Peak memory", html! { @if let Some(usage) = usage { (words::memory(usage.peak_memory_mib)) } }),
            ("Container", html! { (job.spec.container.as_deref().unwrap_or_default()) }),
        ]))
        @if !job.spec.command.is_empty() { p { @if job.spec.kind == "batch" || job.spec.script.is_some() { "Arguments of the batch script: " } (command(&job.spec.command)) } }
    }
}

async fn place(visit: &Visit, job: &JobView) -> Result<Markup> {
    let sees_nodes = visit.may("read-cluster");
    let mut fleet = v1::Fleet::default();
    // Other workloads may now use the GPUs of an earlier attempt.
    if sees_nodes
        && !job.nodes.is_empty()
        && ["starting", "running", "stopping"].contains(&job.state)
    {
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
    let loads =
        job.tasks.iter().take(SHOWN_WORKERS).map(|task| task.usage.as_ref()?.gpu_load_percent);
    let has_loads = loads.clone().any(|load| load.is_some());
    let headings = [">Worker", "Node", "GPUs", "State", ">GPU utilization"];
    let workers = job.tasks.iter().zip(loads).map(|(task, load)| html! {
        td.number { a href=(visit.url_with("rank", &task.rank.to_string())) aria-label={ "Log of worker " (task.rank) } { (task.rank) } (replicas::of_worker(job, task.rank)) }
        td { @if sees_nodes { (node_link(&task.node)) } @else { (task.node) } }
        td { (words::ordinals(&task.gpus)) }
        td { (badge(&task.phase)) @if let Some(code) = task.exit_code { " code " (code) } }
        @if has_loads { td.number { @if let Some(percent) = load { (percent) "%" } } }
    });
    Ok(html! {
        @if !fleet.blocks.is_empty() {
            (charts::legend(&[("training", "This job"), ("other", "Other workloads"), ("idle", "Idle")]))
            (fabric::blocks(&fleet, &paint))
            @if fleet.next_offset > 0 { p.muted { "The picture shows the first " (fleet.next_offset) " nodes." } }
        }
        (table("Workers", &headings[..4 + usize::from(has_loads)], workers, "The job has not been placed."))
        (more(SHOWN_WORKERS, job.tasks.len(), &format!("rowen job show {}", label(job))))
    })
}

pub(super) async fn run_again(visit: &Visit, id: &str) -> Result<Reply> {
    let failed_tasks = !visit.field("failed").is_empty();
    let request = v1::RequeueJobRequest {
        request: visit.call.request.clone(),
        id: id.to_owned(),
        finished: true,
        failed_tasks,
    };
    let new_id = rowen_views::some(visit.call.jobs().requeue_job(request).await?.get_ref().new_id);
    Ok(Reply::redirect(&url(&["jobs", &new_id.map_or(id.to_owned(), |id| id.to_string())], &[])))
}

/// The shell starts only when the user asks for it, because another site can link to this page.
pub(super) async fn terminal(visit: &Visit, id: &str) -> Result<Page> {
    let job = visit
        .call
        .jobs()
        .get_job(v1::GetJobRequest { id: id.to_owned(), at_leader: false })
        .await?
        .into_inner();
    if job.denies_entry {
        return Err(Status::permission_denied(
            "only the job's user and operators can open a terminal in it",
        )
        .into());
    }
    let id = job.label();
    let body = html! {
        div.heading { h1 { "Terminal in job " (id) } (link_button("Back to the job", &["jobs", &id])) }
        section.card.stack {
            form #shell .fields method="post" action=(url(&["jobs", &id, "terminal"], &[])) {
                (input("Worker", "rank", visit.field("rank"), "0")) button.primary disabled { "Start a shell" }
                span #status .muted role="status" { noscript { "The terminal needs JavaScript." } }
            }
            div.terminal {
                pre #screen {}
                textarea #keyboard aria-label="Terminal input" autocapitalize="off" autocomplete="off" autocorrect="off" spellcheck="false" {}
            }
            div.actions {
                @for (label, key) in [("Esc", "Escape"), ("Tab", "Tab"), ("Ctrl+C", "Interrupt"), ("Up", "ArrowUp"), ("Down", "ArrowDown")] {
                    button type="button" data-key=(key) { (label) }
                }
            }
            p.muted {
                "The shell ends when you leave this page. Ctrl+V pastes, and Shift+Tab moves the focus out of the terminal. To reach a notebook in the job, run "
                code { "rowen port-forward " (id) " 8888" } "."
            }
        }
    };
    Ok(Page::new(format!("Terminal in job {id}"), body))
}
