//! Bills the prompt of a Responses stream that ended early.
//!
//! Engines report the prompt's tokens only in the last event, so a client could otherwise disconnect just before it
//! and pay for the output alone.

use std::io;

use bytes::Bytes;
use serde_json::{Value, json};

use crate::{buffers::process, dispatch::Call, json::Object, route::Route, usage::Usage};

/// The members of input items and tools whose strings are part of the prompt.
const TEXT_MEMBERS: [&str; 5] = ["content", "text", "arguments", "output", "description"];

/// Asks an instance for the size of the prompt, and settles the bill.
pub(crate) async fn bill_prompt(mut call: Call, usage: Usage) {
    while let Some(instance) = call.alternative() {
        let body = call.body_for(&instance);
        let count = async {
            let bytes = body.iter().map(Bytes::len).sum();
            let body = process(bytes, move || count_request(&body.concat())).await?;
            let mut reply = call.post(&instance, Route::CountTokens.path(), &[body]).await?;
            let answer = reply.read_all(&mut call.shared.buffers.reserve()).await?;
            io::Result::Ok(serde_json::from_slice::<Object>(&answer)?.decode::<u32>("input_tokens"))
        };
        match count.await {
            Ok(tokens) => {
                return call.bill.deliver(Usage { prompt: tokens.unwrap_or(0).into(), ..usage });
            }
            Err(why) => call.give_up_on(&instance, &why),
        }
    }
}

/// Joins the text of a request into one message. The count omits images and the markup between turns.
fn count_request(body: &[u8]) -> serde_json::Result<Bytes> {
    let (request, mut text) = (serde_json::from_slice::<Value>(body)?, String::new());
    append_text(&request["input"], true, &mut text);
    append_text(&request["tools"], false, &mut text);
    let mut count =
        json!({"model": request["model"], "messages": [{"role": "user", "content": text}]});
    if request["instructions"].is_string() {
        count["system"] = request["instructions"].clone();
    }
    Ok(count.to_string().into())
}

fn append_text(value: &Value, is_text: bool, text: &mut String) {
    match value {
        Value::String(more) if is_text => text.push_str(more),
        Value::Array(items) => items.iter().for_each(|item| append_text(item, is_text, text)),
        Value::Object(members) => members
            .iter()
            .for_each(|(key, value)| append_text(value, TEXT_MEMBERS.contains(&&**key), text)),
        _ => {}
    }
}
