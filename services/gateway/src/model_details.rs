//! The entries of the file in which an operator describes models for marketplaces.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The operator's declarations about one model.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ModelDetails {
    pub(crate) name: Option<String>,
    pub(crate) description: Option<String>,
    pub(crate) hugging_face_id: Option<String>,
    pub(crate) quantization: Option<Quantization>,
    /// Used until an instance has reported its own.
    pub(crate) context_length: Option<u32>,
    #[serde(deserialize_with = "parameter_names")]
    pub(crate) supported_parameters: Option<Vec<String>>,
    pub(crate) datacenters: Vec<Datacenter>,
    /// Zero data retention.
    pub(crate) zdr: Option<bool>,
    /// Whether the model returns embeddings instead of text.
    pub(crate) embeddings: bool,
    /// How clients can send images. If empty, the model accepts none.
    pub(crate) image_sources: Vec<ImageSource>,
}

/// The entry for a model or an alias. An exact name takes precedence over one in another letter case.
pub(crate) fn find<'a>(
    all: &'a BTreeMap<String, ModelDetails>,
    name: &str,
) -> Option<&'a ModelDetails> {
    all.get(name)
        .or_else(|| all.iter().find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, it)| it))
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ImageSource {
    Base64,
    Url,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Quantization {
    Int4,
    Int8,
    Fp4,
    Mxfp4,
    Nvfp4,
    Fp6,
    Fp8,
    Mxfp8,
    Fp16,
    Bf16,
    Fp32,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Datacenter {
    #[serde(deserialize_with = "country_code")]
    country_code: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<String>,
}

/// Accepts any letter case, and several names in one string.
fn parameter_names<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<String>>, D::Error> {
    Ok(Option::<Vec<String>>::deserialize(deserializer)?.map(|all| {
        let names = all.iter().flat_map(|text| text.split([',', ' ']));
        names.filter(|name| !name.is_empty()).map(str::to_lowercase).collect()
    }))
}

fn country_code<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let code = String::deserialize(deserializer)?;
    let is_valid = code.len() == 2 && code.bytes().all(|byte| byte.is_ascii_uppercase());
    is_valid
        .then_some(code)
        .ok_or_else(|| serde::de::Error::custom("use two capital letters, such as US"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_applies_in_any_letter_case() {
        let text = r#"{"CHAT": {"zdr": true}, "chat": {"zdr": false}, "chat-8b": {"zdr": true}}"#;
        let all = serde_json::from_str(text).unwrap();
        let zdr =
            ["Chat-8B", "chat", "chat-70b"].map(|name| find(&all, name).and_then(|it| it.zdr));
        assert_eq!(zdr, [Some(true), Some(false), None]);
    }
}
