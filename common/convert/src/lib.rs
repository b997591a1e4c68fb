//! Converts job specs, filler specs and fabrics from protocol types (`rowen_api`) to state types (`rowen_state`).
//!
//! The server and the file parsers share these conversions, so a file is validated as the server will read it.

mod cache;
mod control;
mod fabric;
mod filler;
mod health;
mod job;
mod probe;

use std::collections::BTreeMap;

use rowen_api::v1;
use rowen_state::{
    model::FieldError,
    scheduler::{jobs::Resources, roles::MAX_ROLES},
};

pub use control::{SINGLETON, check_alternatives, condition_from_proto, signal_from_proto};
pub use fabric::{fabric_from_proto, fabric_to_proto, narrow};
pub use filler::filler_spec_from_proto;
pub use health::{named, policy_from_proto};
pub use job::{
    DEFAULT_NOTICE_MS, expand_names, hosts, job_spec_from_proto, needed_level, rules_from_proto,
};

/// Converts an optional protocol field, in which 0 or an empty string means that it was omitted.
pub fn given<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

fn resources_from_proto(resources: Option<v1::Resources>) -> Resources {
    let resources = resources.unwrap_or_default();
    Resources {
        gpus: resources.gpus,
        gpu_model: (!resources.gpu_model.is_empty()).then_some(resources.gpu_model),
        cpus: resources.cpus,
        memory_mib: resources.memory_mib,
        gpu_milli: given(resources.gpu_milli),
        preemptible: false,
    }
}

/// Rejects a value that no process can receive, and names its variable.
fn check_values(field: &str, variables: &BTreeMap<String, String>) -> Result<(), FieldError> {
    let Some((name, _)) = variables.iter().find(|(_, value)| value.contains('\0')) else {
        return Ok(());
    };
    let field = format!("{field}.{name}");
    Err(FieldError::new(&field, "the value contains a NUL character", "remove the character"))
}

fn or_default(text: String, default: &str) -> String {
    if text.is_empty() { default.to_owned() } else { text }
}

/// The error message if `name` is not among a job's `roles`.
pub fn unknown_role(name: &str, roles: &[&str]) -> Option<String> {
    (!roles.contains(&name)).then(|| {
        // The roles of a file have not been validated yet.
        let listed = roles.iter().take(MAX_ROLES).map(|role| format!("{role:.64}"));
        format!(
            "{name:.64} is not a role of this job; its roles are {}",
            Vec::from_iter(listed).join(", ")
        )
    })
}
