//! Accepts a resource that the API returned as a request. Its keys are translated to those of the ordinary request,
//! whose parser validates them. A key without a translation stays, so it is rejected instead of being lost.

pub(crate) mod job;
mod origin;
pub(crate) mod queue;

use axum::{body::Bytes, http::HeaderMap};
use schemars::SchemaGenerator;
use serde_json::{Map, Value, json};

use crate::{api::SCHEMAS, error::Result, input::Input};

type Object = Map<String, Value>;

/// A request that a view can replace.
pub(crate) trait HasView: Input {
    /// The view's schema.
    const VIEW: &str;
    /// A key that the view always has, and the request never has.
    const MARKER: &str;
}

/// The request `I`, or its view.
pub(crate) enum OrView<I> {
    Request(I),
    View(Object),
}

impl<I: HasView> Input for OrView<I> {
    fn parse(headers: &HeaderMap, body: Bytes) -> Result<Self> {
        match serde_json::from_slice::<Object>(&body) {
            Ok(view) if view.contains_key(I::MARKER) => Ok(OrView::View(view)),
            _ => I::parse(headers, body).map(OrView::Request),
        }
    }

    fn describe(schemas: &mut SchemaGenerator) -> Value {
        let mut body = I::describe(schemas);
        let schema = &mut body["content"]["application/json"]["schema"];
        *schema = json!({ "anyOf": [schema.take(), { "$ref": format!("{SCHEMAS}{}", I::VIEW) }] });
        body
    }
}

/// Turns `"notice_ms": 5` into `"notice": "5ms"`, unless the caller has added that key.
fn move_units(object: &mut Object) {
    for key in Vec::from_iter(object.keys().cloned()) {
        for (suffix, unit) in [("_ms", "ms"), ("_mib", "MiB")] {
            if let Some(name) = key.strip_suffix(suffix) {
                let text = take(object, &key).map(|number| format!("{number}{unit}"));
                object.entry(name).or_insert(text.into());
            }
        }
    }
}

/// Removes a key, and returns its value unless that is null.
fn take(object: &mut Object, key: &str) -> Option<Value> {
    object.remove(key).filter(|value| !value.is_null())
}

/// Removes a key that must have the type `T`.
fn take_as<T: serde::de::DeserializeOwned + Default>(object: &mut Object, key: &str) -> Result<T> {
    let value = take(object, key).map(serde_json::from_value).transpose();
    Ok(value.map_err(|error| crate::Error::invalid(key, error))?.unwrap_or_default())
}
