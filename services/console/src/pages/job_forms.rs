//! The forms that change a job's settings, and that submit a changed copy of a job.

use rowen_api::v1::{
    self, change_job_request::Change, guarded_request::Kind, job_settings::TimeLimit,
};
use rowen_rest::Error;
use rowen_spec::duration_text;
use rowen_views::{some, some_text, words};

use super::submit::variables;
use crate::{
    form::{Field, Form, review},
    visit::{Reply, Result, Visit, url},
};

/// Stands for a field that the user has emptied.
const EMPTIED: &str = "\0";

/// Parses a field, if the user has changed it.
fn changed<T>(
    form: &Form,
    visit: &Visit,
    name: &str,
    parse: impl FnOnce(&str) -> std::result::Result<T, String>,
) -> Result<Option<T>> {
    let text = some_text(&form.change(visit, name));
    let parsed = text.map(|text| parse(if text == EMPTIED { "" } else { &text }));
    parsed.transpose().map_err(|problem| Error::invalid(name, problem))
}

fn whole(text: &str) -> std::result::Result<u32, String> {
    rowen_spec::whole(text).map_err(str::to_owned)
}

/// The fields of [`settings`].
fn common_fields(spec: &v1::JobSpec, has_queue: bool) -> Vec<Field> {
    let mut fields = vec![
        Field::line("Name", "name", "").editing(Some(&spec.name), EMPTIED),
        Field::line("Time limit", "time_limit", "None")
            .editing(some(spec.time_limit_ms).map(duration_text), "none"),
        Field::line("Priority", "priority", "0 to 1000").editing(Some(spec.priority), EMPTIED),
    ];
    let queue = Some(&spec.queue).filter(|queue| !queue.starts_with('@'));
    fields.extend(
        has_queue.then(|| Field::line("Queue", "queue", "Default").editing(queue, "default")),
    );
    fields
}

fn settings(form: &Form, visit: &Visit) -> Result<v1::JobSettings> {
    Ok(v1::JobSettings {
        name: changed(form, visit, "name", |name| Ok(name.to_owned()))?,
        queue: some_text(&form.change(visit, "queue")),
        priority: changed(form, visit, "priority", whole)?,
        time_limit: changed(form, visit, "time_limit", rowen_spec::time_limit)?,
        throttle: changed(form, visit, "throttle", whole)?,
        replicas: changed(form, visit, "replicas", rowen_spec::replica_range)?,
        ..Default::default()
    })
}

pub(super) async fn edit(visit: &Visit, id: &str) -> Result<Reply> {
    let request = v1::GetJobRequest { id: id.to_owned(), at_leader: false };
    let job = visit.call.jobs().get_job(request).await?.into_inner();
    let spec = job.spec.clone().unwrap_or_default();
    // If the job has started since the form was opened, the server rejects the change.
    let mut fields = common_fields(
        &spec,
        job.state() == v1::JobState::Queued || visit.all("queue").next().is_some(),
    );
    let throttle = spec.array.split_once('%').map(|(_, most)| most);
    fields.extend(
        job.array
            .map(|_| Field::line("Tasks at once", "throttle", "No limit").editing(throttle, "0")),
    );
    fields.extend(
        spec.roles
            .first()
            .map(|_| Field::line("Resize a role", "replicas", "Such as train=4 or train=2-8")),
    );
    let form = Form::new(format!("Edit job {id}"), &["jobs", id], fields)
        .intro("To extend the time limit, enter a new total, or an amount such as `+2h`. To change the command or the variables, copy the job.");
    let apply = async {
        let settings = settings(&form, visit)?;
        if settings != v1::JobSettings::default() {
            let request = v1::ChangeJobRequest {
                request: visit.call.request.clone(),
                id: id.to_owned(),
                change: Some(Change::Set(settings)),
            };
            review(visit, Kind::ChangeJob(request.clone()), Vec::new()).await?;
            visit.call.jobs().change_job(request).await?;
        }
        form.done(&[])
    };
    form.run(visit, Box::pin(apply)).await
}

pub(super) async fn template(visit: &Visit, id: &str) -> Result<v1::JobTemplate> {
    let request = v1::GetJobRequest { id: id.to_owned(), at_leader: false };
    Ok(visit.call.console().get_job_template(request).await?.into_inner())
}

pub(super) async fn copy(visit: &Visit, id: &str) -> Result<Reply> {
    let v1::JobTemplate { spec, lacks_inputs, exported_variables } = template(visit, id).await?;
    let old = spec.unwrap_or_default();
    let unlisted = old.env.values().filter(|value| !fits_on_a_line(value)).count()
        + old.secrets.len()
        + exported_variables as usize;
    let note = match unlisted {
        _ if lacks_inputs => "The job's script and the values of its variables are no longer stored. Enter them again.".to_owned(),
        0 => String::new(),
        count => format!("It also keeps {}: exported ones, secrets, and values with line breaks.", words::count(count as u64, "unlisted variable")),
    };
    let has_script = !old.script.is_empty()
        || lacks_inputs
            && (rowen_spec::is_slurm_job(&old) || old.command.is_empty() && old.roles.is_empty());
    let form = Form::new(format!("Copy job {id}"), &["jobs", id], copy_fields(&old, has_script))
        .button("Submit the copy")
        .intro(format!("The copy keeps all other settings, except for dependencies, holds and start times. {note}"));
    let apply = async {
        let spec = changed_copy(&form, visit, old)?;
        if has_script && spec.script.is_empty() {
            return Err(Error::invalid("script", "is required").into());
        }
        let submission =
            Some(v1::SubmitJobRequest { request: visit.call.request.clone(), spec: Some(spec) });
        let new = visit
            .call
            .console()
            .copy_job(v1::CopyJobRequest { id: id.to_owned(), submission })
            .await?;
        Ok(Reply::redirect(&url(&["jobs", &new.get_ref().id.to_string()], &[])))
    };
    form.run(visit, Box::pin(apply)).await
}

/// Whether a variable's value survives a text area unchanged.
fn fits_on_a_line(value: &str) -> bool {
    !value.contains(['\n', '\r']) && value == value.trim_end()
}

fn copy_fields(spec: &v1::JobSpec, has_script: bool) -> Vec<Field> {
    let mut fields = common_fields(spec, true);
    let line = |label, name, empty, value: &str| {
        Field::line(label, name, empty).editing(Some(value), EMPTIED)
    };
    // The size of a Slurm job is also part of its variables.
    if spec.roles.is_empty() && !rowen_spec::is_slurm_job(spec) {
        let whole_gpus = spec.resources.as_ref().filter(|each| each.gpu_milli == 0);
        fields.push(line("Workers", "workers", "", &spec.workers.to_string()));
        fields.extend(
            whole_gpus.map(|each| line("GPUs per worker", "gpus", "", &each.gpus.to_string())),
        );
    }
    fields.extend([
        line("Array", "array", "None", &spec.array),
        line("Working directory", "working_dir", "A new directory", &spec.working_dir),
        line("Container image", "container", "None", &spec.container),
    ]);
    let (label, name, text) = match &spec.command[..] {
        _ if has_script => ("Batch script", "script", spec.script.clone()),
        [shell, flag, text] if shell == "sh" && flag == "-c" => {
            ("Command", "command", text.clone())
        }
        all => ("Command", "command", words::command(all)),
    };
    fields.extend(
        (has_script || !text.is_empty())
            .then(|| Field::lines(label, name, "").editing(Some(text), EMPTIED)),
    );
    let listed = spec.env.iter().filter(|(_, value)| fits_on_a_line(value));
    let env: String = listed.map(|(name, value)| format!("{name}={value}\n")).collect();
    fields.push(
        Field::lines("Variables, one NAME=VALUE on each line", "env", "")
            .editing(Some(env), EMPTIED),
    );
    fields
}

fn changed_copy(form: &Form, visit: &Visit, mut spec: v1::JobSpec) -> Result<v1::JobSpec> {
    let new = settings(form, visit)?;
    spec.name = new.name.unwrap_or(spec.name);
    spec.queue = new.queue.unwrap_or(spec.queue);
    spec.priority = new.priority.unwrap_or(spec.priority);
    spec.time_limit_ms = match new.time_limit {
        Some(TimeLimit::TimeLimitMs(ms)) => ms,
        Some(TimeLimit::MoreTimeMs(ms)) => spec.time_limit_ms.saturating_add(ms),
        _ => spec.time_limit_ms,
    };
    spec.workers = changed(form, visit, "workers", whole)?.unwrap_or(spec.workers);
    let each = spec.resources.get_or_insert_default();
    each.gpus = changed(form, visit, "gpus", whole)?.unwrap_or(each.gpus);
    let text = |name| changed(form, visit, name, |text| Ok(text.to_owned()));
    spec.array = text("array")?.unwrap_or(spec.array);
    spec.working_dir = text("working_dir")?.unwrap_or(spec.working_dir);
    spec.container = text("container")?.unwrap_or(spec.container);
    if let Some(command) = text("command")? {
        spec.command =
            if command.is_empty() { Vec::new() } else { vec!["sh".into(), "-c".into(), command] };
    }
    if let Some(script) = text("script")? {
        if !spec.script.is_empty() && options(&script).ne(options(&spec.script)) {
            return Err(Error::invalid(
                "script",
                "a copy does not read #SBATCH lines again; change the fields, or submit the script as a new job",
            ));
        }
        spec.script = if script.is_empty() { script } else { script + "\n" };
    }
    if let Some(env) = text("env")? {
        let listed = variables(&env)?;
        let mut of_roles =
            spec.roles.iter().flat_map(|role| &role.replica).flat_map(|role| role.env.keys());
        if let Some(name) = of_roles.find(|name| listed.get(*name) != spec.env.get(*name)) {
            return Err(Error::invalid(
                "env",
                format!("a role sets {name} itself; to change a role, submit a job file"),
            ));
        }
        spec.env.retain(|_, value| !fits_on_a_line(value));
        spec.secrets.retain(|name, _| !listed.contains_key(name));
        spec.env.extend(listed);
    }
    Ok(spec)
}

fn options(script: &str) -> impl Iterator<Item = &str> {
    script.lines().filter(|line| line.starts_with("#SBATCH")).map(str::trim_end)
}
