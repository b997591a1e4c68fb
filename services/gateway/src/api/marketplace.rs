//! Lists the models in version 2.4 of OpenRouter's schema for providers, which rejects the fields of `/v1/models`.
//!
//! Prices and context lengths come from the catalog. The operator declares the rest, and Rowen cannot verify it.

use serde_json::{Value, json};

use crate::{
    api::pages,
    catalog::{Caller, Catalog, Model},
    config::Config,
    model_details::{self, ModelDetails},
    responses::storage::Storage,
};

/// The parameters that all supported engines accept for any model.
const COMMON_PARAMETERS: [&str; 7] =
    ["max_tokens", "temperature", "top_p", "stop", "seed", "frequency_penalty", "presence_penalty"];

/// The models that a key can use.
pub(crate) fn models(config: &Config, catalog: &Catalog, caller: &Caller) -> String {
    let none = ModelDetails::default();
    let retains = !config.keep_responses.is_zero() && Storage::is_on_for(&caller.tenant);
    let data = catalog.offers(&caller.key).into_iter().map(|(name, model)| {
        let details = [name, &model.row.name]
            .into_iter()
            .find_map(|it| model_details::find(&config.model_details, it));
        let context = catalog.engine_of(&model.row.name).1;
        describe((name, model), details.unwrap_or(&none), context, retains)
    });
    json!({"data": Value::from_iter(data)}).to_string()
}

/// `retains` is set if the gateway stores the caller's responses, which contradicts zero data retention.
fn describe(
    (name, model): (&str, &Model),
    details: &ModelDetails,
    context: Option<u64>,
    retains: bool,
) -> Value {
    let price =
        |kind: &str, dollars: &str| json!({"type": kind, "unit": "token", "cost_usd": dollars});
    let [prompt, cached, completion] = pages::prices(model);
    let mut cached = price("cached_prompt", &cached);
    cached["implicit"] = true.into();
    let mut input = json!({"type": "text", "pricing": [price("prompt", &prompt), cached]});
    if let Some(tokens) = context.or(details.context_length.map(u64::from)).filter(|it| *it > 0) {
        input["supported_inputs"] =
            json!({"max_context_length": {"value": tokens, "unit": "token"}});
    }
    let parameters: serde_json::Map<_, _> = match &details.supported_parameters {
        Some(names) => names.iter().map(|name| parameter(name)).collect(),
        None => {
            COMMON_PARAMETERS.into_iter().filter(|_| !details.embeddings).map(parameter).collect()
        }
    };
    let mut output = json!({"type": "embeddings", "supported_parameters": parameters});
    if !details.embeddings {
        (output["type"], output["streaming"]) = ("text".into(), true.into());
        output["pricing"] = json!([price("completion", &completion)]);
    }
    let sources = json!({"type": "enum", "values": details.image_sources});
    let image = (!details.image_sources.is_empty())
        .then(|| json!({"type": "image", "supported_inputs": {"sources": sources}}));
    let (id, ModelDetails { name, datacenters, .. }) = (name, details);
    let members = [
        ("schema_version", json!("2.4")),
        ("id", json!(id)),
        ("name", json!(name.as_deref().unwrap_or(id))),
        ("created", json!(model.row.created_unix_ms / 1_000)),
        ("description", json!(details.description)),
        ("hugging_face_id", json!(details.hugging_face_id)),
        ("quantization", json!(details.quantization)),
        ("input_modalities", [input].into_iter().chain(image).collect()),
        ("output_modalities", json!([output])),
        ("datacenters", json!(Some(datacenters).filter(|it| !it.is_empty()))),
        ("compliance", json!(details.zdr.map(|zdr| json!({"zdr": zdr && !retains})))),
    ];
    members.into_iter().filter(|(_, value)| !value.is_null()).collect()
}

fn parameter(name: &str) -> (String, Value) {
    let range = |min: i8, max: i8| json!({"type": "range", "min": min, "max": max});
    let descriptor = match name {
        "temperature" => range(0, 2),
        "top_p" | "min_p" => range(0, 1),
        "frequency_penalty" | "presence_penalty" => range(-2, 2),
        "max_tokens" => json!({"type": "integer", "min": 1, "unit": "token"}),
        "seed" | "top_k" | "top_logprobs" => json!({"type": "integer"}),
        "stop" => json!({"type": "array"}),
        "tools" | "structured_outputs" | "reasoning" | "logprobs" => json!({"type": "boolean"}),
        _ => json!({"type": "unknown"}),
    };
    (name.into(), descriptor)
}
