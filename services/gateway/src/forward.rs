//! Sends an admitted request to instances until one of them starts to answer.
//!
//! Nothing has reached the client yet, so every failure of an instance is retried on another. A request
//! whose instance has stopped gets the same response as a request that arrives after the stop.

use std::{io, sync::Arc};

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use tokio::time::Instant;

use crate::{
    buffers::process,
    dispatch::Call,
    failure::Failure,
    instance::Instance,
    json::Object,
    relay::{MAX_ATTEMPTS, Relay, Source},
    request::Request,
    route::Route,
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

pub(crate) async fn forward(mut call: Call) -> Result<Answer, Failure> {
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
        match attempt(&call, &instance).await {
            Ok(Attempt::Stream(stream)) => {
                let (source, transcript, first) = *stream;
                let relay = Relay::new(call, source, transcript, first, started);
                return Ok(Answer::Stream(Box::new(relay)));
            }
            Ok(Attempt::Whole(answer, usage)) => {
                if let Some(usage) = usage {
                    call.bill.deliver(usage);
                    call.bill.record_duration(started.elapsed().as_millis() as u64);
                }
                call.bill.close();
                return Ok(answer);
            }
            Ok(Attempt::Refused(answer)) => {
                call.give_up_on(&instance, &io::Error::other("it returned a server error"));
                let is_final = call.has_failed_on_an_endpoint() && call.alternative().is_none();
                if call.attempts == MAX_ATTEMPTS || is_final {
                    call.bill.close();
                    return Ok(answer);
                }
            }
            Err(why) if why.kind() == io::ErrorKind::OutOfMemory => {
                break Failure::overloaded(
                    "the response does not fit into the gateway's buffers; request less",
                );
            }
            Err(why) => call.give_up_on(&instance, &why),
        }
        if call.attempts == MAX_ATTEMPTS {
            break engine_failed();
        }
    };
    call.bill.close();
    Err(failure)
}

fn engine_failed() -> Failure {
    Failure::new(
        502,
        "engine_failed",
        "the model's instances failed to answer; send the request again",
    )
}

async fn attempt(call: &Call, instance: &Arc<Instance>) -> io::Result<Attempt> {
    let mut reply =
        call.post(instance, call.request.route.path(), &call.body_for(instance)).await?;
    let status = reply.status;
    if status == StatusCode::UNAUTHORIZED || status.is_redirection() {
        return Err(io::Error::other(format!("it returned {status}")));
    }
    if status.is_success() && call.request.is_stream {
        let mut transcript = Transcript::new(call.request.clone(), instance.engine);
        let mut source = Source::new(call, instance.clone(), reply);
        let first = source.read(&mut transcript).await?;
        return Ok(Attempt::Stream(Box::new((source, transcript, first))));
    }
    let mut memory = call.shared.buffers.reserve();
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
    let text = String::from_utf8_lossy(body);
    let mut answer =
        Object::parse(&text).map_err(|_| io::Error::other("the response is not JSON"))?;
    if answer.decode::<Vec<Object>>("choices").is_some_and(|it| it.iter().any(is_aborted)) {
        return Err(io::Error::other("the engine abandoned the answer"));
    }
    let is_billed = request.route != Route::CountTokens;
    let usage = is_billed.then(|| Usage::of(&answer, request.route).unwrap_or_default());
    label(&mut answer, request);
    Ok((answer.text().into(), usage))
}
