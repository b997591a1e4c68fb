//! Relays a streamed answer to the client, and moves it to another instance if its engine fails.
//!
//! The engine is read only as fast as the client reads. A stream ends with its API's last event or with an error
//! event, and never with a part of an event.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{
    runtime::Handle,
    time::{Instant, timeout},
};

use crate::{
    buffers::{LARGE_BYTES, Reservation, process},
    dispatch::Call,
    failure::Failure,
    instance::{Instance, Reply},
    recount::bill_prompt,
    resume::resume,
    route::Route,
    sse::Splitter,
    transcript::{Step, Transcript},
};

const MAX_EVENT_BYTES: usize = 16 << 20;
/// The number of instances that may accept and then fail a request in a row.
pub(crate) const MAX_ATTEMPTS: usize = 4;
/// How long to wait for the end of a body after its last event, so that the connection can be used again.
const END_OF_BODY: Duration = Duration::from_millis(100);

/// The events of one instance.
pub(crate) struct Source {
    instance: Arc<Instance>,
    reply: Reply,
    splitter: Splitter,
    memory: Reservation,
    /// The result of the last event.
    step: Step,
}

impl Source {
    pub(crate) fn new(call: &Call, instance: Arc<Instance>, reply: Reply) -> Source {
        let memory = call.shared.buffers.reserve();
        Source { instance, reply, splitter: Splitter::default(), memory, step: Step::More }
    }

    /// Returns the client's version of the next events. It is empty only at the end of the answer.
    pub(crate) async fn read(&mut self, transcript: &mut Transcript) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        loop {
            while self.step == Step::More
                && let Some(event) = self.splitter.next_event()
            {
                out.reserve(event.len());
                self.step = if event.len() <= LARGE_BYTES {
                    transcript.relay(&event, &mut out)
                } else {
                    Box::pin(relay_large(transcript, event, &mut out)).await
                };
            }
            if !out.is_empty() || self.step == Step::Done {
                return Ok(out);
            }
            if self.step == Step::Broken {
                return Err(io::Error::other("the engine abandoned the answer"));
            }
            let bytes = self.splitter.buffered_bytes();
            if bytes > MAX_EVENT_BYTES || self.memory.resize(bytes).is_err() {
                return Err(io::Error::other("an event is too large"));
            }
            let bytes = self.reply.read().await?;
            self.splitter.push(bytes.ok_or_else(|| io::Error::other("the stream ended early"))?);
        }
    }
}

async fn relay_large(transcript: &mut Transcript, event: Bytes, out: &mut Vec<u8>) -> Step {
    let (mut copy, mut events) = (transcript.clone(), std::mem::take(out));
    let step;
    (step, *transcript, *out) =
        process(event.len(), move || (copy.relay(&event, &mut events), copy, events)).await;
    step
}

/// A streamed answer that has begun.
pub(crate) struct Relay {
    call: Call,
    /// `None` after the last event.
    source: Option<Source>,
    transcript: Transcript,
    /// The first events, which were read before the response headers were sent.
    first: Option<Vec<u8>>,
    started: Instant,
}

impl Relay {
    pub(crate) fn new(
        mut call: Call,
        source: Source,
        transcript: Transcript,
        first: Vec<u8>,
        started: Instant,
    ) -> Relay {
        call.forget_failures();
        Relay { call, source: Some(source), transcript, first: Some(first), started }
    }

    /// The next bytes for the client, which are billed as delivered.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        let before = self.transcript.usage.output;
        let out = loop {
            let source = self.source.as_mut()?;
            let read = match self.first.take() {
                Some(first) => Ok(first),
                None => source.read(&mut self.transcript).await,
            };
            match read {
                Ok(out) => break out,
                Err(why) => {
                    if let Some(last) = Box::pin(self.recover(why)).await {
                        self.call.bill.close();
                        break last;
                    }
                }
            }
        };
        if self.transcript.usage.output > before {
            self.call.forget_failures();
        }
        if let Some(mut source) = self.source.take_if(|source| source.step == Step::Done) {
            self.call.bill.close();
            self.call.bill.record_duration(self.started.elapsed().as_millis() as u64);
            _ = Box::pin(timeout(END_OF_BODY, source.reply.read())).await;
        }
        self.call.bill.deliver(self.transcript.usage);
        Some(out.into())
    }

    /// Closes the engine's connection and settles the bill.
    pub(crate) fn end(self) {
        let usage = self.transcript.usage;
        let lacks_prompt = usage.prompt == 0 && usage.output > 0;
        if lacks_prompt
            && self.call.request.route == Route::Responses
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(bill_prompt(self.call, usage));
        }
    }

    /// Replaces the failed source. If that is impossible, returns the last bytes of the stream.
    async fn recover(&mut self, why: io::Error) -> Option<Vec<u8>> {
        let failed = self.source.take()?.instance;
        self.call.give_up_on(&failed, &why);
        let mut out = Vec::new();
        if self.transcript.complete(&mut out) {
            return Some(out);
        }
        let route = self.call.request.route;
        let can_move = self.transcript.trace.is_some() || self.transcript.is_blank();
        while can_move && self.call.attempts < MAX_ATTEMPTS {
            let Ok(instance) = self.call.find(Some(&failed)).await else { break };
            match resume(&self.call, &instance, &self.transcript).await {
                Ok(Some(reply)) if reply.status.is_success() => {
                    self.call.shared.metrics.continuations.inc();
                    self.transcript.moved();
                    self.source = Some(Source::new(&self.call, instance, reply));
                    return None;
                }
                Ok(Some(reply)) => {
                    self.call.give_up_on(&instance, &io::Error::other(reply.status.to_string()));
                }
                Ok(None) => break,
                Err(why) => self.call.give_up_on(&instance, &why),
            }
        }
        self.call.shared.metrics.interrupted.inc();
        let message =
            "the model's instance stopped before the answer was complete; send the request again";
        Some(
            Failure::new(502, "stream_interrupted", message)
                .event(route, self.transcript.events)
                .into(),
        )
    }
}
