//! The form that submits a job, or previews its placement.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use rowen_api::v1;
use rowen_rest::Error;
use rowen_spec::Problem;
use rowen_views::words;
use serde_json::json;

use crate::{
    visit::{Page, Reply, Result, Visit, url},
    widgets::{hidden, input, prose, queue_name, select, sentence, time},
};

/// The fields that are keys of a job file with the same name.
const TEXT_FIELDS: [&str; 6] = ["time_limit", "queue", "team", "container", "working_dir", "array"];

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    form(visit, None, Markup::default()).await
}

async fn form(visit: &Visit, error: Option<&Error>, result: Markup) -> Result<Page> {
    // The user's input must survive an unavailable cluster, so the choices are optional.
    let described = visit.call.jobs().describe_queues(v1::DescribeQueuesRequest::default()).await;
    let v1::DescribeQueuesResponse { queues, sends_mail, .. } =
        described.map(tonic::Response::into_inner).unwrap_or_default();
    let offers_mail = sends_mail || !visit.field("mail").is_empty();
    let models =
        queues.iter().flat_map(|queue| &queue.classes).map(|class| &*class.gpu_model).collect();
    let names = queues.iter().map(|queue| &*queue.queue).collect();
    let prices = hourly_prices(visit).await.unwrap_or_default();
    let field = |label, name, example| input(label, name, visit.field(name), example);
    let body = html! {
        h1 { "Submit a job" }
        (result)
        form.card.stack method="post" action="/console/submit" {
            (hidden("once", &visit.next_once(error)?))
            div.grid {
                (field("Name", "name", "job"))
                (field("Workers", "workers", "1"))
                (field("GPUs per worker", "gpus", "1"))
                (field("Time limit", "time_limit", "None, or such as 2h"))
                (choice(visit, ("Queue", "queue", "Default"), names))
                @if visit.who.teams.len() > 1 || !visit.field("team").is_empty() {
                    (choice(visit, ("Team", "team", "Default"), visit.who.teams.iter().map(String::as_str).collect()))
                }
                (choice(visit, ("GPU model", "gpu_model", "Any"), models))
                (field("Working directory", "working_dir", "Your home directory"))
                (field("Array", "array", "None, or such as 1-100%10"))
                (field("Container image", "container", "None"))
                @if offers_mail { (field("Send mail at the end to", "mail", "Nobody")) }
            }
            label { "Command" textarea name="command" rows="3" placeholder="python train.py" spellcheck="false" { (visit.field("command")) } }
            label { "Environment, one NAME=VALUE on each line" textarea name="env" rows="2" spellcheck="false" { (visit.field("env")) } }
            details open[!visit.field("file").is_empty()] {
                summary { "Use a job file or a batch script instead" }
                label { "YAML, JSON, or a script that starts with #!" textarea name="file" rows="12" spellcheck="false" { (visit.field("file")) } }
                (select("Run a script", "batch", visit.field("batch"), &[("", "Automatically"), ("true", "Once (--batch)"), ("false", "On every node (--no-batch)")]))
            }
            p.muted { "Relative paths start in the home directory of the task's user." }
            (prices)
            div.actions {
                button name="action" value="plan" { "Dry run" }
                button.primary name="action" value="submit" { "Submit" }
            }
        }
    };
    Ok(Page::new("Submit a job", body))
}

/// What a buyer pays for a job outside its leases.
async fn hourly_prices(visit: &Visit) -> Result<Markup> {
    if visit.who.tenant.is_empty() || !visit.may("read-market") {
        return Ok(Markup::default());
    }
    let book =
        visit.call.market().list_prices(v1::ListPricesRequest { all: false }).await?.into_inner();
    let current =
        book.prices.iter().filter(|one| one.kind == "on-demand" && one.state == "current");
    let amounts: BTreeSet<u64> =
        current.map(|one| one.gpu_hour_micros).filter(|micros| *micros > 0).collect();
    Ok(html! {
        @if let Some((low, high)) = amounts.first().zip(amounts.last()).filter(|_| !book.hourly_queue.is_empty()) {
            p #price .notice {
                "Jobs in the queue " code { (book.hourly_queue) } " are billed at the " a href="/console/prices" { "on-demand price" } ": "
                (words::money(*low)) @if high > low { " to " (words::money(*high)) } " per GPU-hour."
            }
        }
    })
}

fn choice<'a>(
    visit: &'a Visit,
    (label, name, default): (&str, &str, &'a str),
    mut values: BTreeSet<&'a str>,
) -> Markup {
    values.extend(["", visit.field(name)]);
    let options: Vec<_> = values
        .into_iter()
        .map(|value| (value, if value.is_empty() { default } else { queue_name(value) }))
        .collect();
    select(label, name, visit.field(name), &options)
}

/// The text of the job file that the form describes.
fn file(visit: &Visit) -> Result<String> {
    // Browsers send line breaks as CRLF.
    let text = |name| visit.all(name).next().unwrap_or_default().replace("\r\n", "\n");
    if !visit.field("file").is_empty() {
        let fields = ["name", "workers", "gpus", "gpu_model", "env", "command"];
        if let Some(name) =
            fields.into_iter().chain(TEXT_FIELDS).find(|name| !visit.field(name).is_empty())
        {
            return Err(Error::invalid(
                name,
                "cannot be combined with a job file; clear either the fields or the file",
            ));
        }
        return Ok(text("file").trim_start_matches('\n').to_owned());
    }
    let mut job = json!({
        "name": Some(visit.field("name")).filter(|name| !name.is_empty()).unwrap_or("job"),
        "command": text("command"),
        "workers": visit.count("workers")?.unwrap_or(1),
        "resources": { "gpus": visit.count("gpus")?.unwrap_or(1) },
    });
    for name in TEXT_FIELDS.into_iter().filter(|name| !visit.field(name).is_empty()) {
        job[name] = visit.field(name).into();
    }
    if !visit.field("gpu_model").is_empty() {
        job["resources"]["gpu_model"] = visit.field("gpu_model").into();
    }
    job["env"] = json!(variables(&text("env"))?);
    Ok(job.to_string())
}

pub(super) fn variables(text: &str) -> Result<BTreeMap<String, String>> {
    let pair = |line: &str| {
        let (name, value) = line
            .split_once('=')
            .filter(|(name, _)| !name.trim().contains(char::is_whitespace))
            .ok_or_else(|| {
                Error::invalid(
                    "env",
                    "each line must be NAME=VALUE, without `export` or a space in the name",
                )
            })?;
        Ok((name.trim().to_owned(), value.to_owned()))
    };
    text.lines().filter(|line| !line.trim().is_empty()).map(pair).collect()
}

/// Describes a problem with the label of its field. A line of the user's own file keeps the file's key.
fn with_label(mut problem: Problem, has_file: bool) -> String {
    // The fields become a file of one line.
    problem.line = problem.line.filter(|_| has_file);
    let label = match problem.field.as_str() {
        _ if problem.line.is_some() => return problem.to_string(),
        "time_limit" => "Time limit",
        "working_dir" => "Working directory",
        "gpus" | "resources.gpus" => "GPUs per worker",
        "resources.gpu_model" => "GPU model",
        "env" => "Environment",
        other => other,
    };
    Problem::new(label, problem.text).to_string()
}

pub(super) async fn send(visit: &Visit) -> Result<Reply> {
    match attempt(visit).await {
        Err(error) => {
            let has_file = !visit.field("file").is_empty();
            let lines = error.problems().into_iter().map(|problem| with_label(problem, has_file));
            let problems = html! { div.notice.bad role="alert" { @for line in lines { p { (prose(&sentence(&line))) } } } };
            Ok(Page { status: error.status(), ..form(visit, Some(&error), problems).await? }.into())
        }
        reply => reply,
    }
}

async fn attempt(visit: &Visit) -> Result<Reply> {
    let is_batch = visit.field("batch").parse().ok();
    let (mut spec, warnings) = rowen_rest::read_job(&visit.call, file(visit)?, is_batch).await?;
    visit.parsed("mail", |recipients| rowen_spec::request_mail(&mut spec, recipients))?;
    let notes = html! { @for warning in &warnings { p.notice { "Warning: " (warning) } } };
    if visit.field("action") != "submit" {
        let request = v1::PlanJobRequest { spec: Some(rowen_spec::plan_spec(spec)) };
        let plan = visit.call.jobs().plan_job(request).await?.into_inner();
        return Ok(form(visit, None, html! { (notes) (outcome(&plan)) }).await?.into());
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
