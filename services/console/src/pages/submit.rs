//! The form that submits a job, or previews its placement.

use maud::{Markup, html};
use rowen_api::v1;
use rowen_rest::Error;
use rowen_views::words;
use serde_json::json;

use crate::{
    visit::{Page, Reply, Result, Visit, random_hex, url},
    widgets::{hidden, input, sentence, time},
};

pub(super) fn form(visit: &Visit, result: Option<Markup>) -> Page {
    let field = |label, name, example| input(label, name, visit.field(name), example);
    let body = html! {
        h1 { "Submit a job" }
        (result.unwrap_or_default())
        form.card.stack method="post" action="/console/submit" {
            (hidden("once", &random_hex::<16>().unwrap_or_default()))
            div.fields {
                (field("Name", "name", "job"))
                (field("Workers", "workers", "1"))
                (field("GPUs per worker", "gpus", "1"))
                (field("Time limit", "time_limit", "None, or such as 2h"))
                (field("Queue", "queue", "default"))
                (field("Container image", "container", "None"))
            }
            label { "Command" textarea name="command" rows="3" placeholder="python train.py" spellcheck="false" { (visit.field("command")) } }
            details open[!visit.field("file").is_empty()] {
                summary { "Use a job file or a batch script instead" }
                label { "YAML, JSON, or a script that starts with #!" textarea name="file" rows="12" spellcheck="false" { (visit.field("file")) } }
            }
            p.muted { "Relative paths start in the home directory of the task's user." }
            div.actions {
                button name="action" value="plan" { "Dry run" }
                button.primary name="action" value="submit" { "Submit" }
            }
        }
    };
    Page::new("Submit a job", body)
}

/// The text of the job file that the form describes.
fn file(visit: &Visit) -> Result<String> {
    // Browsers send line breaks as CRLF.
    let text = |name| visit.all(name).next().unwrap_or_default().replace("\r\n", "\n");
    if !visit.field("file").is_empty() {
        let fields = ["name", "workers", "gpus", "time_limit", "queue", "container", "command"];
        if let Some(name) = fields.into_iter().find(|name| !visit.field(name).is_empty()) {
            return Err(Error::invalid(
                name,
                "cannot be combined with a job file; clear either the fields or the file",
            ));
        }
        return Ok(text("file").trim_start_matches('\n').to_owned());
    }
    let count =
        |name| visit.parsed(name, |text| text.parse::<u32>().map_err(|_| "must be a whole number"));
    let mut job = json!({
        "name": Some(visit.field("name")).filter(|name| !name.is_empty()).unwrap_or("job"),
        "command": text("command"),
        "workers": count("workers")?.unwrap_or(1),
        "resources": { "gpus": count("gpus")?.unwrap_or(1) },
    });
    for name in ["time_limit", "queue", "container"]
        .into_iter()
        .filter(|name| !visit.field(name).is_empty())
    {
        job[name] = visit.field(name).into();
    }
    Ok(job.to_string())
}

pub(super) async fn send(visit: &Visit) -> Result<Reply> {
    match attempt(visit).await {
        Err(error) => {
            // The fields become a file of one line.
            let prefix = if visit.field("file").is_empty() { "line 1: " } else { "" };
            let lines =
                error.message().lines().map(|line| line.strip_prefix(prefix).unwrap_or(line));
            let problems = html! { div.notice.bad role="alert" { @for line in lines { p { (sentence(line)) } } } };
            Ok(Page { status: error.status(), ..form(visit, Some(problems)) }.into())
        }
        reply => reply,
    }
}

async fn attempt(visit: &Visit) -> Result<Reply> {
    let (spec, warnings) = rowen_rest::read_job(&visit.call, file(visit)?).await?;
    let notes = html! { @for warning in &warnings { p.notice { "Warning: " (warning) } } };
    if visit.field("action") != "submit" {
        let request = v1::PlanJobRequest { spec: Some(rowen_spec::plan_spec(spec)) };
        let plan = visit.call.jobs().plan_job(request).await?.into_inner();
        return Ok(form(visit, Some(html! { (notes) (outcome(&plan)) })).into());
    }
    let request = v1::SubmitJobRequest { request: visit.call.request.clone(), spec: Some(spec) };
    let id = visit.call.jobs().submit_job(request).await?.get_ref().id.to_string();
    let target = url(&["jobs", &id], &[]);
    if warnings.is_empty() {
        return Ok(Reply::redirect(&target));
    }
    let body = html! { h1 { "Submitted job " (id) } (notes) p { a.button.primary href=(target) { "Show the job" } } };
    Ok(Page::new("Submitted", body).into())
}

fn outcome(plan: &v1::PlanJobResponse) -> Markup {
    let nodes = words::shortened(&words::host_list(plan.tasks.iter().map(|task| &task.node)), 300);
    html! {
        p #plan .notice role="status" {
            @if plan.fits_now { "The job would start now on " (nodes) "." }
            @else if plan.fits_by_eviction {
                "The job would start within " (words::span(plan.start_in_ms)) " on " (nodes) ", after preempting "
                (words::count(plan.victims.len() as u64, "workload")) "."
            } @else {
                "The job would wait. " (sentence(&plan.reason))
                @if let Some(start_ms) = plan.planned_start_ms { " It is expected to start by " (time(start_ms)) "." }
            }
            " Nothing was submitted."
        }
    }
}
