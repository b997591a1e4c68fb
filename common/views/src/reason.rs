//! Machine-readable reasons, for example `{"code": "over_limit", "event": "waits", "queue": "lab", "limit_gpus": 8}`.

use std::collections::BTreeMap;

use rowen_api::v1::{Reason, reason_field::Value};
use schemars::JsonSchema;
use serde::Serialize;

/// A machine-readable reason. Additional keys contain the names and numbers in the message, and depend on `code`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ReasonView {
    /// A stable code in snake_case, for example `over_limit`.
    pub code: String,
    /// A stable code for the effect on the job, for example `waits`. Omitted if the reason is not about a job.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub event: String,
    /// The names and numbers in the message.
    #[serde(flatten)]
    pub fields: BTreeMap<String, ReasonValue>,
}

/// A name or number in a reason.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum ReasonValue {
    /// A number. Its key ends with the unit.
    Number(i64),
    /// A name or other text.
    Text(String),
    /// A list of numbers.
    Numbers(Vec<i64>),
}

impl ReasonView {
    /// Returns `None` if there is no reason.
    pub fn new(reason: Option<&Reason>) -> Option<ReasonView> {
        let Reason { code, event, fields, .. } = reason?.clone();
        let fields = fields.into_iter().filter_map(|field| {
            let value = match field.value? {
                Value::Number(number) => ReasonValue::Number(number),
                Value::Text(text) => ReasonValue::Text(text),
                Value::Numbers(all) => ReasonValue::Numbers(all.numbers),
            };
            Some((field.name, value))
        });
        Some(ReasonView { code, event, fields: fields.collect() })
    }
}
