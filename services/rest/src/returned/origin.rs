//! Completes a returned spec from the job that its `origin` names, so that no placeholder is submitted as a value.

use std::collections::BTreeMap;

use rowen_api::v1::{GetJobRequest, JobSpec};

use crate::{
    call::Call,
    error::{Error, Result},
};

/// The server shows this instead of a value that the caller may not read.
const HIDDEN: &str = "(hidden)";

/// Returns the ID of the original job, whose exported variables and cached files `CopyJob` adds.
pub(super) async fn complete(
    call: &Call,
    origin: Option<rowen_views::OriginView>,
    spec: &mut JobSpec,
    warnings: &mut Vec<String>,
) -> Result<Option<String>> {
    let Some(origin) = origin else { return check_alone(spec, warnings).map(|()| None) };
    let id = origin.job;
    let request = GetJobRequest { id: id.clone(), at_leader: false };
    let explain = |status: tonic::Status| match Error::from(status) {
        error if error.status().is_client_error() => unusable(error.message()),
        error => error,
    };
    let job = call.jobs().get_job(request.clone()).await.map_err(explain)?.into_inner();
    if job.submitted_ms != origin.submitted_unix_ms {
        return Err(unusable("the spec is from another cluster or tenant"));
    }
    let template = call.console().get_job_template(request).await.map_err(explain)?.into_inner();
    if template.lacks_inputs {
        return Err(unusable("the job's script and variables are no longer stored"));
    }
    // Only a finished job shows its values as empty.
    let placeholders = if job.ended_ms > 0 { &["", HIDDEN][..] } else { &[HIDDEN] };
    inherit(spec, placeholders, &job.spec.unwrap_or_default(), template.spec.unwrap_or_default())?;
    Ok(Some(id))
}

fn inherit(
    spec: &mut JobSpec,
    placeholders: &[&str],
    shown: &JobSpec,
    mut old: JobSpec,
) -> Result<()> {
    if spec.cache != old.cache {
        return Err(unusable("a copy cannot change `cache`"));
    }
    let size = |spec: &JobSpec| {
        Vec::from_iter(spec.gangs().map(|(_, gang)| (gang.workers, gang.resources.clone())))
    };
    if rowen_spec::is_slurm_job(&old) && size(spec) != size(&old) {
        return Err(Error::invalid("body", "cannot resize a Slurm job; submit its script instead"));
    }
    let stored =
        BTreeMap::from_iter(variables(&mut old).map(|(role, name, value)| ((role, name), value)));
    for (role, name, value) in
        variables(spec).filter(|(.., value)| placeholders.contains(&value.as_str()))
    {
        let Some(real) = stored.get(&(role, name)) else {
            return Err(unusable(&format!("the job has no value for {name}")));
        };
        value.clone_from(real);
    }
    // A spec also shows the label rules of its queue, which must not follow the job to another queue.
    spec.node_labels
        .retain(|rule| old.node_labels.contains(rule) || !shown.node_labels.contains(rule));
    spec.slurm = old.slurm;
    spec.script = rowen_views::some_text(&spec.script).unwrap_or(old.script);
    Ok(())
}

fn check_alone(spec: &mut JobSpec, warnings: &mut Vec<String>) -> Result<()> {
    if !spec.script.is_empty() {
        return Err(Error::invalid(
            "script",
            "requires `origin`; submit the script itself instead",
        ));
    }
    if spec.cache.iter().any(|file| file.from.ends_with(HIDDEN)) {
        return Err(Error::invalid("cache", "a part of a URL is hidden; set the whole URL"));
    }
    for (_, name, value) in variables(spec) {
        match value.as_str() {
            HIDDEN => {
                return Err(Error::invalid("env", format!("{name} is hidden; set its value")));
            }
            "" => warnings.push(format!("env: {name} is empty; finished jobs do not show values")),
            _ => {}
        }
    }
    Ok(())
}

/// The role, name and value of each variable.
fn variables(spec: &mut JobSpec) -> impl Iterator<Item = (&str, &String, &mut String)> {
    let roles = spec
        .roles
        .iter_mut()
        .filter_map(|role| Some((&*role.name, &mut role.replica.as_mut()?.env)));
    let all = roles.chain([("", &mut spec.env)]);
    all.flat_map(|(role, env)| env.iter_mut().map(move |(name, value)| (role, name, value)))
}

fn unusable(why: &str) -> Error {
    Error::invalid(
        "origin",
        format!("{why}; remove `origin`, and set `command`, `env` and `cache` yourself"),
    )
}
