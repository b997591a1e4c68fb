//! Declares the states of resources as enums in the OpenAPI description. The protocol has them as strings, so the only
//! list of a field's values is its comment. `tests/rest` checks real responses against the result.

use serde_json::{Map, Value, json};

pub(crate) fn declare(responses: &mut Map<String, Value>) {
    let of_jobs = rowen_views::JOB_STATES.map(Value::from);
    for (name, schema) in responses {
        for key in ["state", "phase", "status", "duty", "health"] {
            let Some(field) = schema.pointer_mut(&format!("/properties/{key}")) else { continue };
            let comment = field["description"].as_str().unwrap_or_default();
            let listed = comment.split('`').skip(1).step_by(2).map(Value::from);
            field["enum"] = match name.as_str() {
                "Replica" | "WhyView" => json!(of_jobs),
                "SubmittedView" => of_jobs.iter().cloned().chain([Value::Null]).collect(),
                // A price has a state only in a list.
                "Price" | "TokenPrice" => listed.chain([json!("")]).collect(),
                _ if field["type"] == "string" && comment.contains(" or `") => listed.collect(),
                _ => continue,
            };
        }
    }
}
