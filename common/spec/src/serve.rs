//! Parses the `serve` key of a filler file, which makes gateways serve the filler's model.

use std::{borrow::Cow, fmt};

use rowen_api::v1::{Autoscale, Serve};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, MapAccess, Visitor, value::MapAccessDeserializer};
use serde::{Deserialize, Deserializer};

use super::values::{Millis, NAME_PATTERN};
use super::{Problem, empty, zeros};

/// How gateways serve the filler's model.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Serve")]
pub(super) struct ServeFile {
    /// Name that clients send as `model`. Several fillers can serve the same model.
    model: String,
    /// Inference engine that the command runs.
    engine: Engine,
    /// Let demand set the number of instances, between `instances.min` and `instances.max`. Default: false.
    #[serde(default)]
    autoscale: AutoscaleKey,
    /// Number of requests that one instance serves at once without queueing. Default: 4 for llama.cpp, otherwise 32.
    #[schemars(range(min = 1))]
    concurrency: Option<u32>,
    /// Serve only this tenant's requests. Default: serve every tenant.
    #[schemars(regex(pattern = NAME_PATTERN))]
    tenant: Option<String>,
    /// Open the model to these teams and the teams below them, or to all with `["*"]`. It then has no price, and is never offered to buyers.
    #[schemars(length(min = 1))]
    teams: Option<Vec<String>>,
}

/// An inference engine that gateways support.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Engine {
    #[serde(rename = "llama.cpp")]
    LlamaCpp,
    Vllm,
    Sglang,
}

/// `true`, `false` or a table of settings.
#[derive(Debug, Default)]
struct AutoscaleKey(Option<AutoscaleFile>);

/// The settings of autoscaling.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Autoscale")]
struct AutoscaleFile {
    /// How long demand must stay low before instances are no longer needed. Default: 5m.
    idle: Option<Millis>,
    /// Keep those instances serving until other work wants their GPUs, instead of stopping them. Default: the cluster's, which is true in a new cluster, but false on guest nodes, if `idle` is set, or if `instances.min` is 0.
    keep_warm: Option<bool>,
}

impl ServeFile {
    /// Rejects a `serve` key without a value, which would otherwise deploy a filler that no gateway serves.
    pub(super) fn if_present<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<ServeFile>, D::Error> {
        let text = "has no value; set serve.model and serve.engine, or remove the key";
        Option::deserialize(deserializer)?.map(Some).ok_or_else(|| de::Error::custom(text))
    }

    /// The problems that the message would hide, because 0 and an empty string mean "default" in it.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let idle = self.autoscale.0.as_ref().and_then(|autoscale| autoscale.idle);
        let mut problems = zeros(&[
            ("serve.autoscale.idle", idle.map(|idle| idle.0)),
            ("serve.concurrency", self.concurrency.map(u64::from)),
        ]);
        problems.extend(empty(&[("serve.tenant", &self.tenant)]));
        let is_closed = self.teams.as_ref().is_some_and(Vec::is_empty);
        problems.extend(is_closed.then(|| {
            Problem::new("serve.teams", "is empty; list a team, or use [\"*\"] for all teams")
        }));
        problems
    }

    pub(super) fn message(self) -> Serve {
        let engine = match self.engine {
            Engine::LlamaCpp => "llama.cpp",
            Engine::Vllm => "vllm",
            Engine::Sglang => "sglang",
        };
        let autoscale = |file: AutoscaleFile| Autoscale {
            idle_ms: file.idle.map_or(0, |ms| ms.0),
            keep_warm: file.keep_warm,
        };
        Serve {
            model: self.model,
            engine: engine.to_owned(),
            autoscale: self.autoscale.0.map(autoscale),
            concurrency: self.concurrency.unwrap_or(0),
            tenant: self.tenant.unwrap_or_default(),
            teams: self.teams.unwrap_or_default(),
        }
    }
}

impl<'de> Deserialize<'de> for AutoscaleKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<AutoscaleKey, D::Error> {
        deserializer.deserialize_any(BoolOrTable)
    }
}

struct BoolOrTable;

impl<'de> Visitor<'de> for BoolOrTable {
    type Value = AutoscaleKey;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("true, false or a table such as {idle: 5m}")
    }

    fn visit_bool<E>(self, is_on: bool) -> Result<AutoscaleKey, E> {
        Ok(AutoscaleKey(is_on.then(AutoscaleFile::default)))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<AutoscaleKey, A::Error> {
        AutoscaleFile::deserialize(MapAccessDeserializer::new(map)).map(Some).map(AutoscaleKey)
    }
}

impl JsonSchema for AutoscaleKey {
    fn schema_name() -> Cow<'static, str> {
        "AutoscaleKey".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({ "anyOf": [generator.subschema_for::<AutoscaleFile>(), { "type": "boolean" }] })
    }
}
