//! Settles the bill of a request that ended before its engine reported all counts.
//!
//! The prompts are counted by sending the request again with an output limit of one token, which is exact on every route.
//! Output that has no running count is tokenized. If no engine answers, the buyer may pay an upper bound.

use std::{io, sync::Arc, time::Duration};

use serde::de::IgnoredAny;
use tokio::{runtime::Handle, time::timeout};

use crate::{
    billing::usage::Usage,
    buffers::process,
    json::{Object, quote},
    route::{Engine, Route},
    routing::{
        dispatch::{Call, MAX_ATTEMPTS},
        instance::{Instance, Reply},
    },
    streams::{source::Source, transcript::Transcript},
};

/// The fields that only affect the output, and that multiply it or conflict with a limit of one token.
const OUTPUT_FIELDS: [&str; 6] =
    ["n", "n_cmpl", "best_of", "use_beam_search", "thinking", "thinking_token_budget"];
const TIMEOUT: Duration = Duration::from_secs(300);

/// What the engine has not counted.
pub(crate) struct Missing {
    pub(crate) has_prompt: bool,
    /// The delivered output without a count, as the inside of a JSON string.
    pub(crate) text: String,
    /// The most output tokens that were delivered.
    pub(crate) output_bound: u64,
    /// Whether the buyer pays an upper bound for what no engine counts. It does not if an instance has failed it.
    pub(crate) is_owed: bool,
}

/// Obtains the missing counts in the background, and then drops the bill.
pub(crate) fn settle(mut call: Call, mut missing: Missing) {
    if call.request.route == Route::CountTokens || (missing.has_prompt && missing.text.is_empty()) {
        return;
    }
    let mut bound = Usage::default();
    let (engine, context) = call.shared.catalog().engine_of(&call.request.model);
    if missing.is_owed {
        bound.prompt = if missing.has_prompt { 0 } else { call.request.size.prompt_bound(context) };
        bound.output = if missing.text.is_empty() { 0 } else { missing.output_bound };
    }
    // The bound stands if another request would count only the first of several prompts.
    missing.has_prompt |= call.request.size.prompts > 1 && call.request.size.lacks_total_on(engine);
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(async move {
            _ = timeout(TIMEOUT, Box::pin(recount(&mut call, missing, &mut bound))).await;
            // A gateway that stops does not get here, so the buyer does not pay for that.
            call.bill.fallback = bound;
            drop(call);
        });
    }
}

/// Bills each count that an engine provides, and removes it from `bound`.
async fn recount(call: &mut Call, mut missing: Missing, bound: &mut Usage) {
    while call.attempts < MAX_ATTEMPTS && !(missing.has_prompt && missing.text.is_empty()) {
        let Ok(instance) = call.find(None).await else { return };
        let usage = call.bill.usage.unwrap_or_default();
        let result = match missing.has_prompt {
            false => count_prompts(call, &instance).await.map(|prompt| {
                (missing.has_prompt, bound.prompt) = (true, 0);
                Usage { prompt: prompt.max(usage.prompt), ..usage }
            }),
            true => tokenize(call, &instance, &missing.text).await.map(|output| {
                (missing.text, bound.output) = (String::new(), 0);
                Usage { output: output.min(missing.output_bound).max(usage.output), ..usage }
            }),
        };
        match result {
            Ok(usage) if usage.tokens() > 0 => call.bill.deliver(usage),
            Ok(_) => {}
            Err(why) => call.give_up_on(&instance, &why),
        }
    }
}

/// Returns 0 if the engine rejects the request, and has not started to answer it before.
pub(crate) async fn count_prompts(call: &Call, instance: &Arc<Instance>) -> io::Result<u64> {
    let route = call.request.route;
    let mut reply = call.post_with_limit(instance, 1, &OUTPUT_FIELDS).await?;
    let usage = match reply.status.as_u16() {
        400 | 422 if call.bill.usage.is_none() => return Ok(0),
        200 if call.request.is_stream => Some(read_stream(call, instance, reply).await?.usage),
        200 => {
            let answer = reply.read_all(&mut call.memory.another()).await?;
            process(answer.len(), move || Usage::of(&serde_json::from_slice(&answer).ok()?, route))
                .await
        }
        _ => None,
    };
    let prompt = usage.map(|usage| usage.prompt).filter(|prompt| *prompt > 0);
    prompt.ok_or_else(|| io::Error::other("it did not count the prompt"))
}

/// Reads a stream that no client receives.
pub(crate) async fn read_stream(
    call: &Call,
    instance: &Arc<Instance>,
    reply: Reply,
) -> io::Result<Transcript> {
    let mut transcript = Transcript::new(call.request.clone(), instance.engine);
    let mut source = Source::new(call, instance.clone(), reply);
    while !source.is_done() {
        source.read(&mut transcript).await?;
    }
    Ok(transcript)
}

/// Counts the tokens of the inside of a JSON string.
pub(crate) async fn tokenize(call: &Call, instance: &Arc<Instance>, text: &str) -> io::Result<u64> {
    let model = quote(instance.model_name(&call.request.model));
    let field = if instance.engine == Engine::LlamaCpp { "content" } else { "prompt" };
    let body = format!(r#"{{"model":{model},"add_special_tokens":false,"{field}":"{text}"}}"#);
    let mut reply = call.post(instance, "/tokenize", &[body.into()]).await?;
    let answer = reply.read_all(&mut call.memory.another()).await?;
    let count = move || {
        let answer: Object<'_> = serde_json::from_slice(&answer).ok()?;
        answer
            .decode("count")
            .or_else(|| Some(answer.decode::<Vec<IgnoredAny>>("tokens")?.len() as u64))
    };
    process(text.len(), count)
        .await
        .ok_or_else(|| io::Error::other("it did not tokenize the answer"))
}
