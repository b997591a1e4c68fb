//! Translates a returned queue to the request that gives a queue its settings.

use rowen_spec::requests::QueueRequest;
use rowen_views::{QueueView, words::dollars};
use serde_json::json;

use super::{HasView, Object, move_units, take, take_as};
use crate::{
    error::{Error, Result},
    input::{Input, Json},
};

const READ_ONLY: &str = "cells effective_policy extra_gpus jobs_queued jobs_running over \
    spent_gpu_ms used_by_model used_gpus users";

impl HasView for Json<QueueRequest> {
    const VIEW: &str = "QueueView";
    const MARKER: &str = "policy";
}

pub(crate) fn request(
    mut view: Object,
    name: &str,
    current: Option<QueueView>,
) -> Result<QueueRequest> {
    if take(&mut view, "name").is_some_and(|own| own != name) {
        return Err(Error::invalid("name", "differs from the path; to copy a queue, change both"));
    }
    // A queue without a limit also shows 0, and its copy must not forbid the cluster's default tolerance. A 0 that
    // replaces a limit is the caller's choice.
    let forbids_tolerance: bool = take_as(&mut view, "forbids_tolerance")?;
    if view.get("max_tolerance_ms") == Some(&json!(0))
        && current.as_ref().is_none_or(|queue| queue.max_tolerance_ms == 0)
    {
        view.remove("max_tolerance_ms");
        view.entry("max_tolerance").or_insert(forbids_tolerance.then_some("0s").into());
    }
    // Unchanged values are not set, so that an inherited replica value remains inherited.
    let current = json!(current);
    view.retain(|key, value| {
        current.get(key) != Some(value) && !READ_ONLY.split(' ').any(|own| own == key)
    });
    for (key, value) in take_as::<Object>(&mut view, "policy")? {
        let key = match key.as_str() {
            "idle_threshold_percent" => "idle_threshold".to_owned(),
            "idle_gpus_percent" => "idle_share".to_owned(),
            _ => key.replace("_memory_", "_mem_"),
        };
        view.entry(key).or_insert(value);
    }
    for (key, value) in take_as::<Object>(&mut view, "limits")? {
        view.entry(key).or_insert(value);
    }
    if view.contains_key("replica_value_micros") {
        let micros: Option<u64> = take_as(&mut view, "replica_value_micros")?;
        view.entry("replica_value").or_insert(micros.map(dollars).into());
    }
    move_units(&mut view);
    Ok(Json::parse(&Default::default(), json!(view).to_string().into())?.0)
}
