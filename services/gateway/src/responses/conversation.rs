//! Finds the references to stored responses in a request, and replaces them with items. This module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::value::RawValue;

use super::{names, storage::Part};
use crate::{
    failure::{Failure, excerpt},
    json::{Object, Text},
    request_id::RequestId,
};

const PREVIOUS: &str = "previous_response_id";
/// The most responses whose items one request can refer to.
const MAX_RESPONSES: usize = 1_000;

/// What a request needs from the storage.
#[derive(Debug)]
pub(crate) struct References {
    pub(crate) previous: Option<RequestId>,
    /// The responses that contain the referenced items.
    owners: BTreeSet<RequestId>,
    pub(super) is_stored: bool,
    /// The JSON text of the model's name.
    pub(super) model: String,
}

impl References {
    /// Returns `None` if the request does not use the storage, or has a fault that the usual validation reports.
    pub(crate) fn read(body: &[u8]) -> Result<Option<References>, Failure> {
        let Some(fields) = fields(body) else { return Ok(None) };
        let is_stored = fields.get("store").unwrap_or("true").parse();
        let is_stored =
            is_stored.map_err(|_| Failure::invalid("store", "store must be true or false"))?;
        let previous = fields.is_set(PREVIOUS).then(|| {
            let id = fields
                .decode::<Text>(PREVIOUS)
                .and_then(|id| RequestId::parse(&id.0, names::PREFIX));
            id.ok_or_else(previous_not_found)
        });
        let (previous, mut owners) = (previous.transpose()?, BTreeSet::new());
        for id in items(fields.get("input")).into_iter().filter_map(reference) {
            owners.insert(names::owner(&id).ok_or_else(|| item_not_found(&id))?);
        }
        if owners.len() > MAX_RESPONSES {
            let message =
                format!("input refers to more than {MAX_RESPONSES} responses; use {PREVIOUS}");
            return Err(Failure::invalid("input", message));
        }
        let is_used = is_stored || previous.is_some() || !owners.is_empty();
        let model = fields.get("model").unwrap_or("null").into();
        Ok(is_used.then_some(References { previous, owners, is_stored, model }))
    }

    /// The objects that [`expand`] needs.
    pub(super) fn objects(&self) -> BTreeSet<(RequestId, Part)> {
        let responses = self.owners.iter().chain(&self.previous).map(|id| (*id, Part::Response));
        responses.chain(self.previous.map(|id| (id, Part::Input))).collect()
    }
}

/// Returns the body for the engine, and its input as a list of items. Neither is much longer than `limit`.
pub(crate) fn expand(
    body: &[u8],
    previous: Option<RequestId>,
    found: &BTreeMap<(RequestId, Part), Bytes>,
    limit: usize,
) -> Result<(String, String), Failure> {
    let mut fields = fields(body).unwrap_or_default();
    let text = |name| str::from_utf8(found.get(&name)?).ok();
    let responses = found.keys().filter(|name| name.1 == Part::Response);
    let responses: BTreeMap<_, _> =
        responses.filter_map(|name| Some((name.0, Object::parse(text(*name)?).ok()?))).collect();
    let outputs = responses.values().flat_map(|response| items(response.get("output")));
    let by_id: BTreeMap<String, &str> =
        outputs.filter_map(|item| Some((Object::parse(item).ok()?.decode("id")?, item))).collect();
    let mut all = Vec::new();
    if let Some(id) = previous {
        let (input, response) =
            text((id, Part::Input)).zip(responses.get(&id)).ok_or_else(previous_not_found)?;
        all.extend(items(Some(input)));
        all.extend(items(response.get("output")).into_iter().filter(|item| is_replayed(item)));
    }
    let message = fields.get("input").filter(|it| it.starts_with('"'));
    let message = message.map(|text| format!(r#"{{"role":"user","content":{text}}}"#));
    all.extend(message.as_deref());
    let mut is_changed = previous.is_some();
    let own =
        Vec::from_iter(items(fields.get("input")).into_iter().map(|item| (item, with_type(item))));
    for (item, typed) in &own {
        let id = reference(item);
        is_changed |= id.is_some() || typed.is_some();
        all.extend(match id {
            Some(id) => Some(*by_id.get(&id).ok_or_else(|| item_not_found(&id))?)
                .filter(|item| is_replayed(item)),
            None => Some(typed.as_deref().unwrap_or(item)),
        });
    }
    let others = body.len() - fields.get("input").map_or(0, str::len);
    if is_changed && others + all.iter().map(|item| item.len() + 1).sum::<usize>() > limit {
        return Err(Failure::too_large(limit));
    }
    let input = format!("[{}]", all.join(","));
    if is_changed {
        fields.set("input", input.as_str());
    }
    fields.remove(&[PREVIOUS]);
    fields.set("store", "false");
    Ok((fields.text(), input))
}

fn fields(body: &[u8]) -> Option<Object<'_>> {
    let text = str::from_utf8(body).ok()?;
    Object::parse(text.strip_prefix('\u{feff}').unwrap_or(text))
        .ok()
        .filter(|it| it.duplicate().is_none())
}

/// The JSON text of a list's items, or nothing for another value.
fn items(list: Option<&str>) -> Vec<&str> {
    let items = list.and_then(|list| serde_json::from_str::<Vec<&RawValue>>(list).ok());
    items.into_iter().flatten().map(RawValue::get).collect()
}

/// The ID in an `item_reference`, whose type is optional.
fn reference(item: &str) -> Option<String> {
    let item = Object::parse(item).ok()?;
    let is_reference = match item.decode::<Text>("type") {
        Some(kind) => kind.0 == "item_reference",
        None => item.members().all(|(key, _)| matches!(key, "id" | "type")),
    };
    is_reference.then(|| item.decode("id").unwrap_or_default())
}

/// Whether a stored item is sent to the engine again. vLLM rejects its own calls of hosted tools as input.
fn is_replayed(item: &str) -> bool {
    let Ok(item) = Object::parse(item) else { return true };
    item.decode::<Text>("type").is_none_or(|kind| {
        !matches!(&*kind.0, "mcp_call" | "web_search_call" | "code_interpreter_call")
    })
}

/// Adds the type to an assistant's message that lacks it. The API makes it optional, but llama.cpp requires it.
fn with_type(item: &str) -> Option<String> {
    let mut item = Object::parse(item).ok()?;
    (item.get("type").is_none() && item.get("role") == Some("\"assistant\"")).then(|| {
        item.set("type", "\"message\"");
        item.text()
    })
}

fn previous_not_found() -> Failure {
    let message = "the previous response has expired, was deleted, or was not stored, as when the account's storage quota is full; \
                   send the whole conversation as input";
    let mut failure = Failure::invalid(PREVIOUS, message);
    failure.code = "previous_response_not_found";
    failure
}

fn item_not_found(id: &str) -> Failure {
    let message = format!(
        "the item_reference {:?} was not stored, or has expired or been deleted; send the item itself",
        excerpt(id)
    );
    Failure::invalid("input", message)
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn calls_of_hosted_tools_are_not_replayed() {
        let id = RequestId::new(1, 2, 3);
        let (call, message) =
            (json!({"id": "a", "type": "mcp_call"}), json!({"id": "b", "type": "message"}));
        let found =
            [(Part::Input, json!([])), (Part::Response, json!({"output": [call, message]}))];
        let found = found.map(|(part, value)| ((id, part), value.to_string().into())).into();
        let (_, input) = expand(br#"{"input": [{"id": "a"}]}"#, Some(id), &found, 1 << 20).unwrap();
        assert_eq!(serde_json::from_str::<Value>(&input).unwrap(), json!([message]));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn references_equal_sending_the_items(
            texts in prop::collection::vec(".{0,6}", 1..4),
            picks in prop::collection::vec((any::<prop::sample::Index>(), 0..3_u8), 0..6),
            has_previous: bool,
        ) {
            let (id, earlier) = (RequestId::new(1, 2, 3), json!({"role": "user", "content": "first"}));
            let item = |(at, text)| json!({"id": format!("msg_{id}{at:04x}"), "type": "message", "content": text});
            let output = Vec::from_iter(texts.iter().enumerate().map(item));
            let found = [(Part::Input, json!([earlier])), (Part::Response, json!({"output": output}))];
            let found = found.map(|(part, value)| ((id, part), value.to_string().into())).into();
            let mut expected = if has_previous { [&[earlier][..], &output].concat() } else { Vec::new() };
            let input = Vec::from_iter(picks.into_iter().map(|(at, form)| {
                let item = at.get(&output);
                expected.push(item.clone());
                [item.clone(), json!({"id": item["id"]}), json!({"type": "item_reference", "id": item["id"]})][form as usize].clone()
            }));
            let body = json!({"input": input, PREVIOUS: has_previous.then(|| format!("resp_{id}"))}).to_string();
            let references = References::read(body.as_bytes()).unwrap().unwrap();
            let (sent, stored) = expand(body.as_bytes(), references.previous, &found, 1 << 20).unwrap();
            prop_assert_eq!(serde_json::from_str::<Value>(&sent).unwrap(), json!({"input": expected, "store": false}));
            prop_assert_eq!(serde_json::from_str::<Vec<Value>>(&stored).unwrap(), expected);
        }
    }
}
