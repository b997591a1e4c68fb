//! Relays a streamed answer to the client, and moves it to another instance if its engine fails.
//!
//! The engine is read only as fast as the client reads. A stream ends with its API's last event or with an error
//! event, and never with a part of an event.

use std::{io, sync::atomic::Ordering::Relaxed, time::Duration};

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use crate::{
    accounts::receipt::Ending,
    dispatch::{
        KEY_CHECK,
        attempts::status_error,
        call::Call,
        recount::{self, Missing},
        resume::resume,
        source::Source,
    },
    failure::Failure,
    pricing::{paid::Reuse, usage::Usage},
    responses::recorder::Recorder,
    streams::transcript::Transcript,
};

/// How long to wait for the end of a body after its last event, so that the connection can be used again.
const END_OF_BODY: Duration = Duration::from_millis(100);

/// A streamed answer that has begun.
pub(crate) struct Relay {
    /// `None` after the last event. It is dropped before `call`, so that the next request finds its slot free.
    source: Option<Source>,
    call: Call,
    transcript: Transcript,
    /// The first events, which were read before the response headers were sent.
    first: Option<Vec<u8>>,
    started: Instant,
    key_checked: Instant,
    /// The part of [`Transcript::uncounted`] that was delivered.
    delivered_bytes: usize,
    /// Whether the last events were withheld, for lack of funds or of a valid key.
    is_cut_off: bool,
    /// Whether an engine has sent the whole answer.
    is_complete: bool,
    /// Whether a rolling update has interrupted the answer, which makes it free.
    is_free: bool,
    /// Set if the answer is a response to store.
    pub(crate) recorder: Option<Box<Recorder>>,
}

impl Relay {
    pub(crate) fn new(
        mut call: Call,
        source: Source,
        transcript: Transcript,
        first: Vec<u8>,
        started: Instant,
    ) -> Relay {
        call.attempts.note_progress();
        Relay {
            call,
            source: Some(source),
            transcript,
            first: Some(first),
            started,
            key_checked: started,
            delivered_bytes: 0,
            is_cut_off: false,
            is_complete: false,
            is_free: false,
            recorder: None,
        }
    }

    /// The next bytes for the client, which are billed as delivered.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        loop {
            let bytes = self.advance().await?;
            match &mut self.recorder {
                _ if bytes.is_empty() => {}
                Some(recorder) => return Some(Box::pin(recorder.events(bytes)).await),
                None => return Some(bytes),
            }
        }
    }

    /// Reads and pays for the next events. Events that are held back are only reserved.
    async fn advance(&mut self) -> Option<Bytes> {
        let (before, events) =
            (self.transcript.delivered().usage.output, self.transcript.delivered().events);
        let out = loop {
            let source = self.source.as_mut()?;
            let read = match self.first.take() {
                Some(first) => Ok(first),
                None => source.read(&mut self.transcript).await,
            };
            match read {
                Ok(out) => {
                    if self.transcript.usage.output > 0 {
                        source.instance.health.note_output();
                    }
                    break out;
                }
                Err(why) => {
                    if let Some(last) = Box::pin(self.recover(why)).await {
                        self.call.bill.is_over = true;
                        break last;
                    }
                }
            }
        };
        if self.transcript.delivered().usage.output > before {
            self.call.attempts.note_progress();
        }
        if !self.call.bill.is_over
            && let Some(failure) = self.revocation()
        {
            (self.source, self.is_cut_off) = (None, true);
            self.call.bill.receipt.ending = Ending::Interrupted;
            return Some(failure.event(self.call.request.route, events).into());
        }
        let produced = self.transcript.produced();
        let bound = self.transcript.upper_bound(self.call.bill.prompt_bound);
        if !self.call.bill.is_over && !self.call.bill.covers(produced, bound) {
            self.is_cut_off = true;
            if let Err(failure) = Box::pin(self.cover()).await {
                (self.source, self.call.bill.receipt.ending) = (None, Ending::OutOfFunds);
                return Some(failure.event(self.call.request.route, events).into());
            }
            self.is_cut_off = false;
        }
        self.delivered_bytes = self.transcript.delivered().uncounted.len();
        self.call.bill.deliver(self.transcript.delivered().usage);
        if let Some(mut source) = self.source.take_if(|source| source.is_done()) {
            (self.call.bill.is_over, self.is_complete) = (true, true);
            self.call.bill.receipt.ending = Ending::Completed;
            self.call.bill.record_duration(
                self.started.elapsed().as_millis() as u64,
                self.transcript.usage.output,
            );
            _ = Box::pin(timeout(END_OF_BODY, source.reply.read())).await;
        }
        Some(out.into())
    }

    /// The error if the key was revoked, or its account was suspended.
    fn revocation(&mut self) -> Option<Failure> {
        if self.key_checked.elapsed() < KEY_CHECK {
            return None;
        }
        self.key_checked = Instant::now();
        self.call.dispatcher.revocation(&self.call.bill.caller.key)
    }

    /// Reserves the cost of the latest events.
    async fn cover(&mut self) -> Result<(), Failure> {
        let Relay { call, transcript, source, .. } = self;
        let prompt = call.bill.prompt_bound;
        let result = call.bill.cover(transcript.produced(), transcript.upper_bound(prompt)).await;
        // Output without a count is reserved by its bytes, which are several times its tokens.
        if result.is_err()
            && !transcript.uncounted.is_empty()
            && let Some(source) = source
            && let Ok(tokens) =
                recount::tokenize(call, &source.instance, &transcript.uncounted).await
        {
            transcript.tokenized = (transcript.uncounted.len(), tokens);
            return call.bill.cover(transcript.produced(), transcript.upper_bound(prompt)).await;
        }
        result
    }

    pub(crate) fn has_output(&self) -> bool {
        self.transcript.delivered().usage.output > 0
    }

    /// Closes the engine's connection and settles the bill.
    pub(crate) fn end(self) {
        let Relay { source, mut call, mut transcript, first, delivered_bytes, is_cut_off, .. } =
            self;
        drop(source);
        if self.is_free {
            return call.bill.waive();
        }
        let has_left = !call.bill.is_over;
        if has_left && !is_cut_off {
            // The engine's count also includes the tokens that it has withheld.
            call.bill.deliver(transcript.produced());
        } else if is_cut_off {
            let output = call.bill.usage.unwrap_or_default().output;
            call.bill.deliver(Usage { output, ..transcript.usage });
        }
        if first.is_none() {
            transcript.uncounted.truncate(delivered_bytes);
        }
        let output_bound = transcript.upper_bound(0).output;
        if let Some((cached, _)) = transcript.early_counts {
            call.bill.reuse = Reuse::Tokens(cached);
        }
        let (has_prompt, has_output) = (transcript.has_prompt, transcript.usage.output > 0);
        let text = transcript.into_uncounted();
        if has_left || has_output || !text.is_empty() {
            let is_owed = has_left || self.is_complete;
            recount::settle(call, Missing { has_prompt, text, output_bound, is_owed });
        } else if !self.is_complete {
            call.bill.usage = None;
        }
    }

    /// Replaces the failed source. If that is impossible, returns the last bytes of the stream.
    async fn recover(&mut self, why: io::Error) -> Option<Vec<u8>> {
        let failed = self.source.take()?.instance;
        self.call.give_up(&why);
        self.call.bill.forgive();
        self.transcript.take_back();
        self.transcript.tariff = self.call.bill.tariff;
        let mut out = Vec::new();
        if self.transcript.complete(&mut out) {
            self.call.bill.receipt.ending = Ending::Completed;
            return Some(out);
        }
        let route = self.call.request.route;
        let can_move = self.transcript.trace.is_some()
            || self.transcript.journal.is_some()
            || self.transcript.is_blank();
        while can_move && self.call.may_try_again().await {
            let Ok(instance) = self.call.find(Some(&failed)).await else { break };
            match resume(&self.call, &instance, &self.transcript).await {
                Ok(Some((reply, start))) if reply.status.is_success() => {
                    self.call.dispatcher.metrics.continuations.inc();
                    self.transcript.moved(start);
                    self.source = Some(Source::new(&self.call, instance, reply));
                    return None;
                }
                Ok(Some((reply, _))) => {
                    self.call.give_up(&status_error(reply.status.as_u16()));
                }
                Ok(None) => break,
                Err(why) => self.call.give_up(&why),
            }
        }
        self.call.dispatcher.metrics.interrupted.inc();
        self.is_free = failed.health.is_replaced.load(Relaxed);
        self.call.bill.receipt.ending = Ending::Interrupted;
        let message =
            "the model's instance stopped before the answer was complete; send the request again";
        Some(
            Failure::new(502, "stream_interrupted", message)
                .event(route, self.transcript.events)
                .into(),
        )
    }
}
