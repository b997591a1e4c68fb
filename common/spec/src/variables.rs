//! The `env` section of a job or filler file: literal values and references to secrets.

use std::{borrow::Cow, collections::BTreeMap};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::Value;

/// The value of an environment variable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum EnvValue {
    /// It is taken as it is written.
    Text(String),
    /// `{secret: NAME}`.
    Secret(String),
}

/// Whether a value in a file is meant to name a secret.
fn is_secret(value: &Value) -> bool {
    value.get("secret").is_some()
}

/// The variables with values, and those with the names of secrets.
pub(super) fn split(env: BTreeMap<String, EnvValue>) -> [BTreeMap<String, String>; 2] {
    let [mut texts, mut secrets] = [BTreeMap::new(), BTreeMap::new()];
    for (variable, value) in env {
        match value {
            EnvValue::Text(text) => texts.insert(variable, text),
            EnvValue::Secret(name) => secrets.insert(variable, name),
        };
    }
    [texts, secrets]
}

// The file's own text stands in the place of numbers and booleans already: see `typed`.
impl<'de> Deserialize<'de> for EnvValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<EnvValue, D::Error> {
        let value = Value::deserialize(deserializer)?;
        if !is_secret(&value) {
            return String::deserialize(value).map(EnvValue::Text).map_err(D::Error::custom);
        }
        match (value["secret"].as_str(), value.as_object().map(|table| table.len())) {
            (Some(name), Some(1)) => Ok(EnvValue::Secret(name.to_owned())),
            _ => Err(D::Error::custom(
                "invalid secret reference; use {secret: NAME} with no other keys",
            )),
        }
    }
}

impl JsonSchema for EnvValue {
    fn schema_name() -> Cow<'static, str> {
        "EnvValue".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": ["string", "integer", "number", "boolean", "object"],
            "properties": { "secret": { "type": "string" } },
            "required": ["secret"],
            "additionalProperties": false
        })
    }
}
