//! The gateway's work on the JSON of requests and streams.

use std::hint::black_box;

use anyhow::{Context as _, Result, ensure};
use rowen_gateway::preview::{preview, relay};
use serde_json::json;

use crate::bench::proc::counted;

const TOKENS: u64 = 50;

fn request() -> Vec<u8> {
    let messages = [json!({"role": "user", "content": "word ".repeat(200)})];
    json!({"model": "m", "messages": messages, "max_tokens": TOKENS, "stream": true})
        .to_string()
        .into()
}

pub(super) fn requests() -> Result<f64> {
    let body = request();
    let read = |_| {
        black_box(preview("/v1/chat/completions", &body))
            .map(drop)
            .context("the request was rejected")
    };
    counted(&mut || (0..1_000).try_for_each(read))
}

pub(super) fn streams() -> Result<f64> {
    let event = |count: u64| {
        let end = (count == TOKENS).then_some("length");
        let chunk = json!({
            "id": "chatcmpl-1", "object": "chat.completion.chunk", "created": 1_700_000_000, "model": "m",
            "prompt_token_ids": (count == 1).then(|| vec![7; 200]),
            "choices": [{"index": 0, "delta": {"content": " word"}, "token_ids": [7], "finish_reason": end}],
            "usage": {"prompt_tokens": 200, "completion_tokens": count, "total_tokens": 200 + count},
        });
        format!("data: {chunk}\n\n")
    };
    let (body, events) = (request(), (1..=TOKENS).map(event).collect::<String>());
    counted(&mut || {
        ensure!(
            (0..100).all(|_| relay(&body, events.as_bytes()) == Some(TOKENS)),
            "a stream was miscounted"
        );
        Ok(())
    })
}
