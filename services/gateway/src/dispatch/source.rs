//! Reads the events of one instance's stream, and passes them through the transcript.

use std::{io, sync::Arc};

use bytes::Bytes;

use crate::{
    buffers::{LARGE_BYTES, Reservation, process},
    dispatch::{Dispatcher, call::Call},
    instances::instance::{Instance, Reply},
    streams::{
        sse::Splitter,
        transcript::{Step, Transcript},
    },
};

const MAX_EVENT_BYTES: usize = 16 << 20;
/// A transcript reserves memory in these units, so that most events do not touch the shared counters.
const KEPT_UNIT_BYTES: usize = 16 << 10;

/// The events of one instance.
pub(crate) struct Source {
    pub(crate) instance: Arc<Instance>,
    pub(crate) reply: Reply,
    /// Set if the engine hides an abort, so that the catalog must show whether the answer can be trusted.
    dispatcher: Option<Arc<Dispatcher>>,
    splitter: Splitter,
    memory: Reservation,
    /// Covers the transcript's journal and held events.
    kept: Reservation,
    /// The result of the last event.
    step: Step,
}

impl Source {
    pub(crate) fn new(call: &Call, instance: Arc<Instance>, reply: Reply) -> Source {
        let (memory, kept) = (call.memory.another(), call.memory.another());
        let dispatcher = reply.hides_abort.then(|| call.dispatcher.clone());
        Source {
            instance,
            reply,
            dispatcher,
            splitter: Splitter::default(),
            memory,
            kept,
            step: Step::More,
        }
    }

    /// Returns the client's version of the next events. It is empty if they are held back, or at the end of the answer.
    pub(crate) async fn read(&mut self, transcript: &mut Transcript) -> io::Result<Vec<u8>> {
        let (mut out, held_bytes) = (Vec::new(), transcript.held_bytes());
        loop {
            transcript.may_be_cut =
                self.dispatcher.as_ref().is_some_and(|it| it.is_terminating(&self.instance));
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
            let kept_bytes = transcript.kept_bytes() / KEPT_UNIT_BYTES * KEPT_UNIT_BYTES;
            if self.step == Step::More && self.kept.resize(kept_bytes).is_err() {
                transcript.pin(&mut out);
            }
            if !out.is_empty() || self.step == Step::Done || transcript.held_bytes() > held_bytes {
                return Ok(out);
            }
            if self.step == Step::Broken {
                return Err(io::Error::other(
                    "the engine abandoned the answer, or did not repeat its start",
                ));
            }
            let bytes = self.splitter.buffered_bytes();
            if bytes > MAX_EVENT_BYTES || self.memory.resize(bytes).is_err() {
                return Err(io::Error::other("an event is too large"));
            }
            self.receive().await?;
        }
    }

    /// Waits for more bytes from the engine. Nothing is lost if the future is dropped.
    pub(crate) async fn receive(&mut self) -> io::Result<()> {
        let bytes = self.reply.read().await?;
        self.splitter.push(bytes.ok_or_else(|| io::Error::other("the stream ended early"))?);
        Ok(())
    }

    pub(crate) fn is_done(&self) -> bool {
        self.step == Step::Done
    }
}

async fn relay_large(transcript: &mut Transcript, event: Bytes, out: &mut Vec<u8>) -> Step {
    let (mut copy, mut events) = (transcript.clone(), std::mem::take(out));
    let step;
    (step, *transcript, *out) =
        process(event.len(), move || (copy.relay(&event, &mut events), copy, events)).await;
    step
}
