//! Formats reasons as JSON, for example `{"code": "over_limit", "event": "waits", "queue": "lab", "limit_gpus": 8}`.

use std::collections::BTreeMap;

use rowen_api::v1::{Reason, reason_field::Value};
use serde::Serialize;

/// Why something is as it is.
#[derive(Debug, Serialize)]
pub(crate) struct ReasonView {
    /// One word that never changes.
    code: String,
    /// One word, too, for what happened to a job for that reason.
    #[serde(skip_serializing_if = "String::is_empty")]
    event: String,
    /// The names and numbers in the sentence.
    #[serde(flatten)]
    fields: BTreeMap<String, serde_json::Value>,
}

impl ReasonView {
    /// `None`: there is no reason, or an older build of the replica sends none.
    pub(crate) fn new(reason: Option<&Reason>) -> Option<ReasonView> {
        let Reason { code, event, fields } = reason?.clone();
        let fields = fields.into_iter().filter_map(|field| {
            let value = match field.value? {
                Value::Number(number) => number.into(),
                Value::Text(text) => text.into(),
                Value::Numbers(all) => all.numbers.into(),
            };
            Some((field.name, value))
        });
        Some(ReasonView { code, event, fields: fields.collect() })
    }
}
