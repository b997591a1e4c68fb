//! Sends an admitted request to instances until one of them starts to answer.
//!
//! Nothing has reached the client yet, so a failure of an instance is retried on another. A request
//! whose instance has stopped gets the same response as a request that arrives after the stop.

use std::{
    io,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    accounts::receipt::Ending,
    buffers::process,
    dispatch::{
        KEY_CHECK,
        attempts::status_error,
        call::{ANSWER_TIMEOUT, Call},
        recount::{self, Missing},
        relay::Relay,
        source::Source,
    },
    failure::Failure,
    instances::instance::{Instance, Reply},
    json::{self, Object, quote},
    pricing::{tariff::Tariff, usage::Usage},
    request::Request,
    route::{Engine, Route},
    routing::choice::Candidate,
    streams::{
        keep_alive,
        transcript::{Transcript, is_abandoned, label},
    },
    sync::lock,
};

/// A request that an engine has not rejected after this time is assumed to use its slots.
const REJECTION_TIME: Duration = Duration::from_millis(250);
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
const COST: HeaderName = HeaderName::from_static("x-rowen-cost");

/// The response to a client.
pub(crate) enum Answer {
    Whole { status: StatusCode, content_type: Option<HeaderValue>, body: Bytes },
    Stream(Box<Relay>),
}

/// The result of one attempt.
enum Attempt {
    Whole(Answer, Option<Counts>),
    Stream(Box<(Source, Transcript, Vec<u8>)>),
    /// An error of the instance, which the client gets if the instance is an endpoint and no other can take the request.
    Refused(Answer, StatusCode),
}

impl Attempt {
    /// Whether the engine has worked on the request. It can also reject a request in the first event of a stream.
    fn is_accepted(&self) -> bool {
        match self {
            Attempt::Whole(_, counts) => counts.is_some(),
            Attempt::Stream(stream) => !stream.0.is_done() || stream.1.usage.tokens() > 0,
            Attempt::Refused(..) => false,
        }
    }
}

/// The counts in an answer that is not streamed.
struct Counts {
    usage: Usage,
    /// The text of all choices as the inside of a JSON string, if `usage` covers only the first.
    text: Option<String>,
    /// The cost in dollars, if `usage` is complete.
    cost: Option<String>,
}

/// Bills the prompt of a request whose client leaves, or loses its access, before the answer begins.
struct Unanswered {
    call: Option<Call>,
    /// When the latest attempt started.
    started: Instant,
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        let has_run = |call: &mut Call| {
            !call.bill.is_over && call.bill.has_had_turn() && call.bill.unfunded.is_none()
        };
        if let Some(mut call) = self.call.take_if(has_run) {
            abandon(&mut call, self.started);
            recount::settle(
                call,
                Missing { has_prompt: false, text: String::new(), output_bound: 0, is_owed: true },
            );
        }
    }
}

/// Counts the output of an unfinished attempt that is not streamed against the buyer's limits and share.
fn abandon(call: &mut Call, started: Instant) {
    if let Some(instance) = call.attempts.latest.as_ref().filter(|_| !call.request.is_stream) {
        let bound =
            call.request.size.output_bound(instance.engine, instance.context_tokens.get().copied());
        call.bill.abandon(started.elapsed(), bound.min(call.bill.output_cap.unwrap_or(bound)));
    }
}

/// Reserves the funds of a request whose prompt had to be counted first. Without a count, its upper bound applies.
async fn fund(
    call: &mut Call,
    instance: &Arc<Instance>,
    headers: &mut HeaderMap,
) -> Result<(), Failure> {
    let Some(engine) = call.bill.unfunded else { return Ok(()) };
    let tokens =
        timeout(COUNT_TIMEOUT, recount::count_body(call, instance)).await.ok().and_then(Result::ok);
    if let Some(request) = Arc::get_mut(&mut call.request) {
        request.size.body_tokens = tokens;
    }
    call.bill.fund(&call.request, engine, headers).await
}

/// `headers` are those of the client's response.
pub(crate) async fn forward(call: Call, headers: &mut HeaderMap) -> Result<Answer, Failure> {
    let (dispatcher, key) = (call.dispatcher.clone(), call.bill.caller.key.clone());
    let mut guard = Unanswered { call: Some(call), started: Instant::now() };
    let revocation = async {
        loop {
            sleep(KEY_CHECK).await;
            if let Some(failure) = dispatcher.revocation(&key) {
                break failure;
            }
        }
    };
    let failure = tokio::select! {
        biased;
        result = try_instances(&mut guard, headers) => return result,
        failure = revocation => failure,
    };
    if let Some(call) = &mut guard.call {
        call.bill.receipt.ending = Ending::Interrupted;
    }
    Err(failure)
}

async fn try_instances(guard: &mut Unanswered, headers: &mut HeaderMap) -> Result<Answer, Failure> {
    let call = guard.call.as_mut().expect("it was just set");
    let failure = loop {
        if call.is_quarantined() {
            let why =
                "two of the model's instances recently crashed on the same request; change it";
            break call.attempts.failure().without_retry(why.into());
        }
        let instance = match call.find(None).await {
            Ok(instance) => instance,
            Err(failure)
                if failure.code == "model_unavailable" && call.has_failed_on_an_endpoint() =>
            {
                break call.attempts.failure();
            }
            Err(failure) => break failure,
        };
        call.dispatcher.metrics.retries.inc_by(u64::from(!call.attempts.failed.is_empty()));
        if call.bill.unfunded.is_some()
            && let Err(failure) = Box::pin(fund(call, &instance, headers)).await
        {
            break failure;
        }
        let started = Instant::now();
        (guard.started, call.bill.receipt.revision) = (started, Some(instance.revision));
        let result = match call.unconfirmed {
            Some(chosen) => Box::pin(attempt_unconfirmed(call, &instance, chosen)).await,
            None => attempt(call, &instance).await,
        };
        if result.as_ref().is_ok_and(|it| !it.is_accepted())
            && call.request.route != Route::CountTokens
        {
            let now_ms = call.dispatcher.clock.uptime_ms();
            lock(&call.bill.model.traffic).spare.note_rejected(&call.bill.account.tenant, now_ms);
        }
        match result {
            Ok(Attempt::Stream(stream)) => {
                let (source, transcript, first) = *stream;
                let call = guard.call.take().expect("it is taken once");
                let relay = Relay::new(call, source, transcript, first, started);
                return Ok(Answer::Stream(Box::new(relay)));
            }
            Ok(Attempt::Whole(answer, counts)) => {
                call.bill.is_over = true;
                if let Some(mut counts) = counts {
                    call.bill.receipt.ending = Ending::Completed;
                    let cost = counts.cost.take().and_then(|cost| HeaderValue::try_from(cost).ok());
                    headers.extend(cost.map(|cost| (COST, cost)));
                    instance.health.note_output();
                    call.bill
                        .record_duration(started.elapsed().as_millis() as u64, counts.usage.output);
                    charge(
                        guard.call.take().expect("it is taken once"),
                        &instance,
                        &answer,
                        counts,
                    );
                }
                return Ok(answer);
            }
            Ok(Attempt::Refused(answer, status)) => {
                call.give_up(&status_error(status.as_u16()));
                if call.attempts.may_be_harmful() {
                    call.quarantine();
                    headers.insert("x-should-retry", HeaderValue::from_static("false"));
                }
                if call.attempts.are_used_up()
                    || (call.has_failed_on_an_endpoint() && call.alternative().is_none())
                {
                    call.bill.is_over = true;
                    return Ok(answer);
                }
            }
            Err(why) if why.kind() == io::ErrorKind::OutOfMemory => {
                break Failure::overloaded(
                    "the response does not fit into the gateway's buffers; request less",
                );
            }
            Err(why) if why.kind() == io::ErrorKind::TimedOut && is_overdue(call, started) => {
                abandon(call, started);
                break Failure::new(
                    504,
                    "answer_timeout",
                    "the answer took too long; stream it, or lower max_tokens",
                );
            }
            Err(why) => {
                if why.kind() != io::ErrorKind::ConnectionRefused {
                    call.bill.forgive();
                }
                call.give_up(&why);
            }
        }
        if !Box::pin(call.may_try_again()).await {
            break call.attempts.failure();
        }
    };
    call.bill.is_over = true;
    Err(failure)
}

/// Whether an answer that is not streamed has used up its time, so that another instance would do the same.
fn is_overdue(call: &Call, started: Instant) -> bool {
    !call.request.is_stream && started.elapsed() >= ANSWER_TIMEOUT
}

/// Bills an answer that is not streamed. What the engine has not counted is tokenized, or costs an upper bound.
fn charge(
    mut call: Call,
    instance: &Instance,
    answer: &Answer,
    Counts { usage, text, .. }: Counts,
) {
    let (size, context) = (call.request.size, instance.context_tokens.get().copied());
    let limit = size.output_bound(instance.engine, context);
    let limit = limit.min(call.bill.output_cap.unwrap_or(limit)) * size.sequences();
    call.bill.deliver(usage);
    if let Some(text) = text {
        let has_prompt = usage.prompt > 0 && size.prompts == 1;
        let output_bound = limit.min(text.len() as u64);
        recount::settle(call, Missing { has_prompt, text, output_bound, is_owed: true });
    } else if usage.prompt == 0 {
        let bytes = if let Answer::Whole { body, .. } = answer { body.len() as u64 } else { 0 };
        let output = if usage.output > 0 { usage.output } else { limit.min(bytes) };
        call.bill.fallback = Usage { prompt: size.prompt_bound(context), cached: None, output };
    }
}

/// Sends the client's request, with a lower output limit if the reserved funds do not cover its own.
async fn post_affordable(call: &Call, instance: &Arc<Instance>) -> io::Result<Reply> {
    let (route, size) = (call.request.route, call.request.size);
    let context = instance.context_tokens.get().copied();
    let Some(mut tokens) =
        call.bill.output_cap.filter(|cap| *cap < size.output_bound(instance.engine, context))
    else {
        return call.post(instance, route.path(), &call.body_for(instance)).await;
    };
    // vLLM and SGLang reject a limit that does not fit into the context beside the prompt, whose length is unknown.
    let prompts = [size.prompt_estimate() * 3 / 2, size.prompt_bound(None)];
    let rooms = prompts.map(|prompt| context.unwrap_or(0).saturating_sub(prompt / size.prompts));
    loop {
        let reply = call.post_with_limit(instance, tokens, &[]).await?;
        match rooms.into_iter().find(|room| (1..tokens).contains(room)) {
            Some(room) if reply.status == StatusCode::BAD_REQUEST => tokens = room,
            _ => return Ok(reply),
        }
    }
}

/// Excludes a request from the slots that batches must leave free, until it is dropped.
struct Unconfirmed<'a>(&'a Instance, u32);

impl Drop for Unconfirmed<'_> {
    fn drop(&mut self) {
        self.0.unconfirmed.fetch_sub(self.1, Relaxed);
    }
}

/// Makes an attempt that stops batch lines only when the engine turns out to need its slots.
async fn attempt_unconfirmed(
    call: &Call,
    instance: &Arc<Instance>,
    chosen: Candidate,
) -> io::Result<Attempt> {
    instance.unconfirmed.fetch_add(call.slots, Relaxed);
    let (unconfirmed, mut work) =
        (Unconfirmed(instance, call.slots), pin!(attempt(call, instance)));
    if call.request.route == Route::CountTokens {
        return work.await;
    }
    let early = timeout(REJECTION_TIME, &mut work).await;
    if early.as_ref().map_or(true, |result| result.as_ref().is_ok_and(Attempt::is_accepted)) {
        let (spare, load) = (
            &mut lock(&call.bill.model.traffic).spare,
            instance.occupied().saturating_add(chosen.load),
        );
        spare.note_accepted(&call.bill.account.tenant);
        spare.occupy(&Candidate { load, ..chosen }, call.dispatcher.clock.uptime_ms());
    }
    drop(unconfirmed);
    match early {
        Ok(result) => result,
        Err(_) => work.await,
    }
}

async fn attempt(call: &Call, instance: &Arc<Instance>) -> io::Result<Attempt> {
    let mut reply = post_affordable(call, instance).await?;
    let status = reply.status;
    if status == StatusCode::UNAUTHORIZED || status.is_redirection() {
        return Err(io::Error::other(format!("it returned {status}")));
    }
    if status.is_success() && call.request.is_stream {
        let mut transcript = Transcript::new(call.request.clone(), instance.engine);
        transcript.tariff = call.bill.tariff;
        let mut source = Source::new(call, instance.clone(), reply);
        let first = match timeout(call.dispatcher.config.keep_alive, source.receive()).await {
            Ok(received) => {
                received?;
                source.read(&mut transcript).await?
            }
            Err(_) => keep_alive::COMMENT.into(),
        };
        return Ok(Attempt::Stream(Box::new((source, transcript, first))));
    }
    let mut memory = call.memory.another();
    let (mut body, mut counts) = (reply.read_all(&mut memory).await?, None);
    if status.is_success() && reply.hides_abort && call.dispatcher.is_terminating(instance) {
        return Err(io::Error::other("the answer may be incomplete"));
    }
    if status.is_success() {
        let (request, engine, tariff) = (call.request.clone(), instance.engine, call.bill.tariff);
        (body, counts) =
            process(body.len(), move || inspect(&body, &request, engine, tariff)).await?;
    }
    let answer = Answer::Whole {
        status,
        content_type: reply.content_type.take(),
        body: memory.attach(body),
    };
    if matches!(status.as_u16(), 404 | 429 | 500..) {
        return Ok(Attempt::Refused(answer, status));
    }
    Ok(Attempt::Whole(answer, counts))
}

/// Checks that an answer is complete. Returns the client's version of it, and the counts to bill.
fn inspect(
    body: &[u8],
    request: &Request,
    engine: Engine,
    tariff: Tariff,
) -> io::Result<(Vec<u8>, Option<Counts>)> {
    let text = json::decode_utf8(body);
    let mut answer =
        Object::parse(&text).map_err(|_| io::Error::other("the response is not JSON"))?;
    if is_abandoned(&answer) {
        return Err(io::Error::other("the engine abandoned the answer"));
    }
    let counts = (request.route != Route::CountTokens).then(|| {
        let usage = Usage::of(&answer, request.route).unwrap_or_default();
        let lacks_total = request.size.lacks_total_on(engine);
        let text = lacks_total.then(|| answer.objects("choices").iter().map(output).collect());
        let is_exact = usage.prompt > 0 && !lacks_total;
        Counts {
            usage,
            text,
            cost: is_exact.then(|| tariff.add_cost(usage, &mut answer)).flatten(),
        }
    });
    label(&mut answer, request);
    Ok((answer.text().into(), counts))
}

/// The generated parts of a choice as the inside of a JSON string. A line feed stands for the token that ends each.
fn output(choice: &Object<'_>) -> String {
    let message = choice.object("message").unwrap_or_default();
    let parts = message.members().filter(|(key, _)| *key != "role" && message.is_set(key));
    let inside = |json: &str| {
        let json = if json.starts_with('"') { json.to_owned() } else { quote(json) };
        format!("{}\\n", &json[1..json.len() - 1])
    };
    parts.map(|(_, json)| json).chain(choice.get("text")).map(inside).collect()
}
