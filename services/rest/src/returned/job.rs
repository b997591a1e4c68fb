//! Translates a job's returned spec to a job file. The parts that a spec does not show come from the original job.

use rowen_api::v1;
use rowen_spec::JobFile;
use serde_json::{Value, json};

use super::{HasView, Object, move_units, take, take_as};
use crate::{
    call::Call,
    error::{Error, Result},
    input::Upload,
    routes::read_job,
};

/// The placement keys of a spec, and their section and key in a job file.
const PLACEMENT: [(&str, &str, &str); 13] = [
    ("required_level", "topology", "required"),
    ("preferred_level", "topology", "preferred"),
    ("locality_wait", "topology", "locality_wait"),
    ("groups", "topology", "groups"),
    ("packing", "topology", "packing"),
    ("spread", "topology", "spread"),
    ("gpu_models", "nodes", "gpu_models"),
    ("labels", "nodes", "labels"),
    ("preferred_labels", "nodes", "preferred"),
    ("exclusive", "nodes", "exclusive"),
    ("spare_nodes", "nodes", "spares"),
    ("only_nodes", "nodes", "only"),
    ("exclude_nodes", "nodes", "exclude"),
];

impl HasView for Upload<JobFile> {
    const VIEW: &str = "JobSpecView";
    const MARKER: &str = "notice_ms";
}

/// Returns the spec with its warnings, and the ID of the job that it copies.
pub(crate) async fn read(
    call: &Call,
    mut view: Object,
) -> Result<((v1::JobSpec, Vec<String>), Option<String>)> {
    // A job file cannot express these settings.
    let origin = take_as(&mut view, "origin")?;
    let script: String = take_as(&mut view, "script")?;
    let no_requeue = take_as(&mut view, "no_requeue")?;
    let begin_ms = take_as(&mut view, "begin_unix_ms")?;
    let has_own_directory = view.get("working_dir") == Some(&Value::Null);
    let has_no_arguments = view.get("command") == Some(&json!([]));
    if has_no_arguments {
        view.insert("command".into(), json!(["script"]));
    }
    let (mut spec, mut warnings) = read_job(call, job_file(view)?.to_string(), None).await?;
    (spec.script, spec.no_requeue) = (script, no_requeue);
    spec.begin_ms = rowen_views::some(spec.begin_ms).unwrap_or(begin_ms);
    spec.command.retain(|_| !has_no_arguments);
    spec.working_dir.retain(|_| !has_own_directory);
    let id = super::origin::complete(call, origin, &mut spec, &mut warnings).await?;
    Ok(((spec, warnings), id))
}

fn job_file(mut job: Object) -> Result<Value> {
    let mut env: Object = take_as(&mut job, "env")?;
    for (name, secret) in take_as::<Object>(&mut job, "secrets")? {
        env.entry(name).or_insert(json!({ "secret": secret }));
    }
    job.insert("env".into(), env.into());
    let separator = if take_as(&mut job, "any_dependency")? { "?" } else { "," };
    let after = take_as::<Vec<String>>(&mut job, "after")?.join(separator);
    job.insert("after".into(), rowen_views::some_text(&after).into());
    let (always, never): (bool, bool) =
        (take_as(&mut job, "preemptible")?, take_as(&mut job, "never_preemptible")?);
    job.insert("preemptible".into(), (always || never).then_some(always).into());
    for file in items(&mut job, "cache") {
        rename(file, "size_bytes", "size");
        file.retain(|_, value| *value != "");
        tidy(file);
    }
    let mut until = Vec::new();
    for role in items(&mut job, "roles") {
        if take_as(role, "must_finish")? {
            until.extend(role.get("name").cloned());
        }
        let restarts_job = role.get("restart").is_some_and(|scope| scope == "job");
        role.retain(|key, value| !(restarts_job && key == "restarts" && *value == 0));
        gang(role)?;
    }
    let has_roles = items(&mut job, "roles").next().is_some();
    gang(&mut job)?;
    if has_roles {
        // These keys only summarize the roles.
        job.retain(|key, _| !["workers", "processes_per_worker", "resources"].contains(&&**key));
        job.entry("until").or_insert(until.into());
    }
    Ok(job.into())
}

/// Translates the keys that jobs and roles share.
fn gang(gang: &mut Object) -> Result<()> {
    for (key, value) in take_as::<Object>(gang, "shape")? {
        gang.entry(key).or_insert(value);
    }
    if take_as(gang, "balanced")? {
        gang.insert("packing".into(), "balanced".into());
    }
    tidy(gang);
    if gang.contains_key("min_workers") {
        gang.entry("grow_after").or_insert("0s".into());
    }
    for key in ["resources", "progress", "readiness"] {
        gang.get_mut(key).and_then(Value::as_object_mut).into_iter().for_each(tidy);
    }
    for key in ["labels", "preferred_labels"] {
        items(gang, key).try_for_each(label_rule)?;
    }
    for (old, section, new) in PLACEMENT {
        if let Some(value) = take(gang, old) {
            let mut keys: Object = take_as(gang, section)?;
            keys.entry(new).or_insert(value);
            gang.insert(section.into(), keys.into());
        }
    }
    Ok(())
}

fn label_rule(rule: &mut Object) -> Result<()> {
    match &*take_as::<String>(rule, "test")? {
        test @ ("in" | "not-in") => rename(rule, "values", &test.replace('-', "_")),
        test @ ("exists" | "missing") => {
            drop(rule.insert("exists".into(), (test == "exists").into()))
        }
        _ => return Err(Error::invalid("test", "must be in, not-in, exists or missing")),
    }
    tidy(rule);
    Ok(())
}

/// Moves the units to the values, and omits absent settings as a file does.
fn tidy(object: &mut Object) {
    move_units(object);
    object.retain(|_, value| !value.is_null() && *value != json!([]));
}

fn rename(object: &mut Object, old: &str, new: &str) {
    let value = take(object, old);
    object.entry(new).or_insert(value.into());
}

fn items<'o>(object: &'o mut Object, key: &str) -> impl Iterator<Item = &'o mut Object> {
    let list = object.get_mut(key).and_then(Value::as_array_mut);
    list.into_iter().flatten().filter_map(Value::as_object_mut)
}
