//! Sends an admitted request to instances until one of them starts to answer.
//!
//! Nothing has reached the client yet, so every failure of an instance is retried on another. A request
//! whose instance has stopped gets the same response as a request that arrives after the stop.

use std::{io, sync::Arc};

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use tokio::time::{Instant, timeout};

use crate::{
    buffers::process,
    dispatch::{ANSWER_TIMEOUT, Call, MAX_ATTEMPTS},
    failure::Failure,
    instance::Instance,
    json::{self, Object},
    keep_alive,
    recount::{self, Missing},
    relay::Relay,
    request::{Request, with_limit},
    route::Route,
    source::Source,
    transcript::{Transcript, is_aborted, label},
    usage::Usage,
};

/// The response to a client.
pub(crate) enum Answer {
    Whole { status: StatusCode, content_type: Option<HeaderValue>, body: Bytes },
    Stream(Box<Relay>),
}

/// The result of one attempt.
enum Attempt {
    Whole(Answer, Option<Usage>),
    Stream(Box<(Source, Transcript, Vec<u8>)>),
    /// A server error, which the client gets if the instance is an endpoint and no other can take the request.
    Refused(Answer),
}

/// Bills the prompt of a request whose client leaves before the answer begins.
struct Unanswered(Option<Call>);

impl Drop for Unanswered {
    fn drop(&mut self) {
        if let Some(call) = self.0.take_if(|call| !call.bill.is_over && call.bill.has_had_turn()) {
            recount::settle(
                call,
                Missing { has_prompt: false, text: String::new(), output_bound: 0, is_owed: true },
            );
        }
    }
}

pub(crate) async fn forward(call: Call) -> Result<Answer, Failure> {
    let mut guard = Unanswered(Some(call));
    let call = guard.0.as_mut().expect("it was just set");
    let failure = loop {
        let instance = match call.find(None).await {
            Ok(instance) => instance,
            Err(failure)
                if failure.code == "model_unavailable" && call.has_failed_on_an_endpoint() =>
            {
                break engine_failed();
            }
            Err(failure) => break failure,
        };
        call.shared.metrics.retries.inc_by(u64::from(!call.failed.is_empty()));
        let started = Instant::now();
        match attempt(call, &instance).await {
            Ok(Attempt::Stream(stream)) => {
                let (source, transcript, first) = *stream;
                let call = guard.0.take().expect("only this line takes it");
                let relay = Relay::new(call, source, transcript, first, started);
                return Ok(Answer::Stream(Box::new(relay)));
            }
            Ok(Attempt::Whole(answer, usage)) => {
                if let Some(usage) = usage {
                    if usage.prompt == 0 || call.request.size.lacks_total_on(instance.engine) {
                        call.bill.fallback = upper_bound(&call.request, &instance, &answer, usage);
                    }
                    call.bill.deliver(usage);
                    call.bill.record_duration(started.elapsed().as_millis() as u64);
                }
                call.bill.is_over = true;
                return Ok(answer);
            }
            Ok(Attempt::Refused(answer)) => {
                call.give_up_on(&instance, &io::Error::other("it returned a server error"));
                let is_final = call.has_failed_on_an_endpoint() && call.alternative().is_none();
                if call.attempts == MAX_ATTEMPTS || is_final {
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
                call.give_up_on(&instance, &why);
            }
        }
        if call.attempts == MAX_ATTEMPTS {
            break engine_failed();
        }
    };
    call.bill.is_over = true;
    Err(failure)
}

/// Whether an answer that is not streamed has used up its time, so that another instance would do the same.
fn is_overdue(call: &Call, started: Instant) -> bool {
    !call.request.is_stream && started.elapsed() >= ANSWER_TIMEOUT
}

/// The most tokens of an answer that has no prompt count, or only the counts of its first choice.
fn upper_bound(request: &Request, instance: &Instance, answer: &Answer, reported: Usage) -> Usage {
    let (size, context) = (request.size, instance.context_tokens.get().copied());
    let bytes = if let Answer::Whole { body, .. } = answer { body.len() as u64 } else { 0 };
    let output = bytes.min(size.output_bound(instance.engine, context) * size.sequences());
    let has_output = reported.output > 0 && !size.lacks_total_on(instance.engine);
    let has_prompt = reported.prompt > 0 && size.prompts == 1;
    Usage {
        prompt: if has_prompt { reported.prompt } else { size.prompt_bound(context) },
        cached: None,
        output: if has_output { reported.output } else { output },
    }
}

/// The client's request, with a lower output limit if the reserved funds do not cover its own.
async fn affordable_body(call: &Call, instance: &Instance) -> io::Result<Vec<Bytes>> {
    let (body, route, size) = (call.body_for(instance), call.request.route, call.request.size);
    let context = instance.context_tokens.get().copied();
    let Some(cap) =
        call.bill.output_cap.filter(|cap| *cap < size.output_bound(instance.engine, context))
    else {
        return Ok(body);
    };
    // vLLM and SGLang reject a limit that does not fit into the context beside the prompt.
    let room = |prompt: u64| context?.checked_sub(prompt / size.prompts).filter(|room| *room > 0);
    let room = room(size.prompt_bound(None)).or(room(size.prompt_estimate() * 3 / 2));
    let tokens = room.map_or(cap, |room| room.min(cap));
    let bytes = body.iter().map(Bytes::len).sum();
    Ok(vec![process(bytes, move || with_limit(&body, route, tokens, &[])).await?])
}

fn engine_failed() -> Failure {
    Failure::new(
        502,
        "engine_failed",
        "the model's instances failed to answer; send the request again",
    )
}

async fn attempt(call: &Call, instance: &Arc<Instance>) -> io::Result<Attempt> {
    let mut reply = call
        .post(instance, call.request.route.path(), &affordable_body(call, instance).await?)
        .await?;
    let status = reply.status;
    if status == StatusCode::UNAUTHORIZED || status.is_redirection() {
        return Err(io::Error::other(format!("it returned {status}")));
    }
    if status.is_success() && call.request.is_stream {
        let mut transcript = Transcript::new(call.request.clone(), instance.engine);
        let mut source = Source::new(call, instance.clone(), reply);
        let first = match timeout(call.shared.config.keep_alive, source.receive()).await {
            Ok(received) => {
                received?;
                source.read(&mut transcript).await?
            }
            Err(_) => keep_alive::COMMENT.into(),
        };
        return Ok(Attempt::Stream(Box::new((source, transcript, first))));
    }
    let mut memory = call.memory.another();
    let (mut body, mut usage) = (reply.read_all(&mut memory).await?, None);
    if status.is_success() {
        let request = call.request.clone();
        (body, usage) = process(body.len(), move || inspect(&body, &request)).await?;
    }
    let answer = Answer::Whole {
        status,
        content_type: reply.content_type.take(),
        body: memory.attach(body),
    };
    if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
        return Ok(Attempt::Refused(answer));
    }
    Ok(Attempt::Whole(answer, usage))
}

/// Checks that an answer is complete. Returns the client's version of it, and the usage to bill.
fn inspect(body: &[u8], request: &Request) -> io::Result<(Vec<u8>, Option<Usage>)> {
    let text = json::decode_utf8(body);
    let mut answer =
        Object::parse(&text).map_err(|_| io::Error::other("the response is not JSON"))?;
    if answer.objects("choices").iter().any(is_aborted) {
        return Err(io::Error::other("the engine abandoned the answer"));
    }
    let is_billed = request.route != Route::CountTokens;
    let usage = is_billed.then(|| Usage::of(&answer, request.route).unwrap_or_default());
    label(&mut answer, request);
    Ok((answer.text().into(), usage))
}
