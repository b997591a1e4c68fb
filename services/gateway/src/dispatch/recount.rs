//! Settles the bill of a request that ended before its engine reported all counts.
//!
//! The prompts are counted by sending the request again with an output limit of one token, which is exact on every route.
//! Output that has no running count is tokenized. If no engine answers, the buyer may pay an upper bound.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use serde::de::IgnoredAny;
use serde_json::Value;
use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};

use crate::{
    buffers::process,
    dispatch::{call::Call, source::Source},
    instances::instance::{Instance, Reply},
    json::{Object, quote},
    pricing::usage::Usage,
    route::{Engine, Route},
    streams::transcript::Transcript,
};

/// The fields that only affect the output, and that multiply it or conflict with a limit of one token.
const OUTPUT_FIELDS: [&str; 6] =
    ["n", "n_cmpl", "best_of", "use_beam_search", "thinking", "thinking_token_budget"];
const TIMEOUT: Duration = Duration::from_secs(300);
/// The most prompts of a request that are counted one by one.
const MOST_LISTED: u64 = 256;
/// How often a request without output checks whether its instance has failed a test.
const POLL: Duration = Duration::from_millis(250);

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

impl Missing {
    fn is_empty(&self) -> bool {
        self.has_prompt && self.text.is_empty()
    }
}

/// Obtains the missing counts in the background, and then drops the bill.
pub(crate) fn settle(mut call: Call, mut missing: Missing) {
    call.bill.receipt.note_end();
    call.may_wait = true;
    let is_blank = missing.text.is_empty()
        && call.bill.usage.is_none_or(|it| it.output == 0)
        && !call.bill.is_over;
    let own = call.attempts.latest.clone().filter(|_| is_blank);
    if is_blank
        && (call.bill.has_met_failure || own.as_ref().is_some_and(|it| it.health.has_failed()))
    {
        call.bill.usage = None;
        return;
    }
    // Without output, the recount also shows whether the instance works.
    let needs_request = is_blank || (!call.bill.is_over && call.bill.lacks_cached_count());
    if call.request.route == Route::CountTokens || (missing.is_empty() && !needs_request) {
        return;
    }
    let mut bound = Usage::default();
    let (engine, context) = call.dispatcher.catalog.read().engine_of(&call.request.model);
    if missing.is_owed {
        bound.prompt = if missing.has_prompt { 0 } else { call.request.size.prompt_bound(context) };
        bound.output = if missing.text.is_empty() { 0 } else { missing.output_bound };
    }
    missing.has_prompt &= !needs_request;
    // The bound stands for a list that would take too many requests to count.
    missing.has_prompt |=
        call.request.size.prompts > MOST_LISTED && call.request.size.lacks_total_on(engine);
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(async move {
            let counted = timeout(TIMEOUT, Box::pin(recount(&mut call, missing, &mut bound)));
            tokio::select! {
                biased;
                () = failure_of(own) => call.bill.usage = None,
                // A gateway that stops does not get here, so the buyer does not pay for that.
                _ = counted => call.bill.fallback = bound,
            }
            drop(call);
        });
    }
}

/// Returns when an instance has failed its test.
async fn failure_of(instance: Option<Arc<Instance>>) {
    while !instance.as_ref().is_some_and(|it| it.health.has_failed()) {
        sleep(POLL).await;
    }
}

/// Bills each count that an engine provides, and removes it from `bound`.
async fn recount(call: &mut Call, mut missing: Missing, bound: &mut Usage) {
    while !call.attempts.are_used_up() && !missing.is_empty() {
        // Only the request's own instance has the prompt in its cache.
        let own = call
            .attempts
            .latest
            .clone()
            .filter(|it| !it.health.has_failed() && !it.is_gone.load(Relaxed));
        let instance = match own {
            Some(own) => Ok(own),
            None => call.find(None).await,
        };
        let Ok(instance) = instance else { return };
        let usage = call.bill.usage.unwrap_or_default();
        let result = match missing.has_prompt {
            false => {
                count_prompts(call, &instance).await.map(|Usage { prompt, cached, .. }| {
                    (missing.has_prompt, bound.prompt) = (true, 0);
                    let cached =
                        usage.cached.or(cached.map(|it| it.min(call.bill.reuse.bound(prompt))));
                    Usage { prompt: prompt.max(usage.prompt), cached, ..usage }
                })
            }
            true => tokenize(call, &instance, &missing.text).await.map(|output| {
                (missing.text, bound.output) = (String::new(), 0);
                Usage { output: output.min(missing.output_bound).max(usage.output), ..usage }
            }),
        };
        match result {
            Ok(usage) if usage.tokens() > 0 => call.bill.deliver(usage),
            Ok(_) => {}
            Err(why) => call.give_up(&why),
        }
    }
}

/// Counts no tokens if the engine rejects the request, and has not started to answer it before.
pub(crate) async fn count_prompts(call: &Call, instance: &Arc<Instance>) -> io::Result<Usage> {
    let (route, size) = (call.request.route, call.request.size);
    if size.prompts > 1 && size.lacks_total_on(instance.engine) {
        return count_list(call, instance).await;
    }
    let mut reply = call.post_with_limit(instance, 1, &OUTPUT_FIELDS).await?;
    let usage = match reply.status.as_u16() {
        400 | 422 if call.bill.usage.is_none() => return Ok(Usage::default()),
        200 if call.request.is_stream => Some(read_stream(call, instance, reply).await?.usage),
        200 => {
            let answer = reply.read_all(&mut call.memory.another()).await?;
            process(answer.len(), move || Usage::of(&serde_json::from_slice(&answer).ok()?, route))
                .await
        }
        _ => None,
    };
    usage
        .filter(|usage| usage.prompt > 0)
        .ok_or_else(|| io::Error::other("it did not count the prompt"))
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

/// Counts the tokens in the text of the request's body, which is a close upper bound for those of its prompts.
pub(crate) async fn count_body(call: &Call, instance: &Arc<Instance>) -> io::Result<u64> {
    let json = call.request.to_json();
    tokenize(call, instance, &process(json.len(), move || unquoted(json)).await).await
}

/// Turns JSON into the inside of one JSON string, by replacing its quotes and its line breaks with spaces.
fn unquoted(mut json: Vec<u8>) -> String {
    let (mut is_quoted, mut is_escaped) = (false, false);
    for byte in &mut json {
        match *byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => (*byte, is_quoted) = (b' ', !is_quoted),
            b',' | ..b' ' if !is_quoted => *byte = b' ',
            _ => {}
        }
    }
    String::from_utf8(json).unwrap_or_default()
}

/// Counts a list of prompts one by one, for an engine that reports only the count of the first.
async fn count_list(call: &Call, instance: &Arc<Instance>) -> io::Result<Usage> {
    let json = call.request.to_json();
    let read =
        move || serde_json::from_slice::<Object<'_>>(&json).ok()?.decode::<Vec<Value>>("prompt");
    let size = call.request.size;
    let Some(prompts) = process(size.prompt_estimate() as usize * 4, read).await else {
        return Ok(Usage { prompt: size.prompt_bound(None), ..Usage::default() });
    };
    let mut usage = Usage::default();
    for prompt in prompts {
        usage.prompt += match &prompt {
            Value::Array(ids) if ids.iter().all(Value::is_number) => ids.len() as u64,
            Value::String(text) => {
                let quoted = quote(text);
                count_text(call, instance, &quoted[1..quoted.len() - 1], true).await?
            }
            _ => size.prompt_bound(None) / size.prompts,
        };
    }
    Ok(usage)
}

/// Counts the tokens of the inside of a JSON string.
pub(crate) async fn tokenize(call: &Call, instance: &Arc<Instance>, text: &str) -> io::Result<u64> {
    count_text(call, instance, text, false).await
}

/// With `is_prompt`, the count includes the tokens that the model adds to a prompt, such as one for its start.
async fn count_text(
    call: &Call,
    instance: &Arc<Instance>,
    text: &str,
    is_prompt: bool,
) -> io::Result<u64> {
    let model = quote(instance.model_name(&call.request.model));
    let (field, special) = match instance.engine {
        Engine::LlamaCpp => ("content", "add_special"),
        _ => ("prompt", "add_special_tokens"),
    };
    let body = format!(r#"{{"model":{model},"{special}":{is_prompt},"{field}":"{text}"}}"#);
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
