//! Runs one line until it has an answer or a final error. An interrupted attempt starts again, and is never billed.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use rowen_api::v1::TokenCounts;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep},
};

use super::{
    hold::Hold,
    results::Outcome,
    slot::{POLL, Slot, Waiter},
};
use crate::{
    billing::{ledger::cost, usage::Usage},
    buffers::{Reservation, process},
    failure::Failure,
    json::{self, Object},
    request::{Request, Target},
    route::Route,
    routing::{
        dispatch::{ANSWER_TIMEOUT, AVOID_MS},
        instance::Instance,
    },
    shared::Shared,
    streams::transcript::{is_abandoned, label},
};

/// A line fails after this many failures of instances that were not preempted, because it may be their cause.
const MAX_FAILURES: usize = 6;
/// The memory for the requests of all batches, and the memory for their answers.
pub(super) const BUFFER_BYTES: usize = 128 << 20;
/// One tenant's part of that memory.
const MAX_ANSWER_BYTES: usize = BUFFER_BYTES / 2;
/// The lines of one batch that wait for a slot. With only one, its buyer would miss turns when many slots become free.
pub(super) const WAITING_LINES: usize = 8;
/// The pause after a failure. It doubles each time.
const BACKOFF: Duration = Duration::from_millis(250);

/// The settings that the lines of a batch share.
pub(super) struct Lines {
    pub(super) shared: Arc<Shared>,
    pub(super) key: u64,
    pub(super) route: Route,
    pub(super) rates: [u128; 3],
    /// Only a line that holds a permit looks for a slot.
    pub(super) waiting: Arc<Semaphore>,
    pub(super) answers: Reservation,
}

impl Lines {
    /// A line counts once for each MiB, so that a batch that cannot run holds little memory.
    pub(super) async fn turn(&self, bytes: usize) -> OwnedSemaphorePermit {
        let permits = bytes.div_ceil(1 << 20).clamp(1, WAITING_LINES);
        self.waiting
            .clone()
            .acquire_many_owned(permits as u32)
            .await
            .expect("the semaphore is never closed")
    }

    pub(super) async fn run(
        &self,
        body: Bytes,
        id: &str,
        mut turn: OwnedSemaphorePermit,
    ) -> Result<Outcome, Failure> {
        let (route, bytes, hosts) =
            (self.route, body.len(), self.shared.config.media_hosts.clone());
        let request =
            Arc::new(process(bytes, move || Request::read(route, &body, 0, &hosts)).await?);
        if request.is_stream {
            return Err(Failure::invalid("stream", "a batch cannot stream; remove stream"));
        }
        let (mut failed, mut last_error) = (Vec::new(), None);
        while failed.len() < MAX_FAILURES {
            let (mut slot, hold) = self.admit(&request, &failed).await?;
            drop(turn);
            let failure = tokio::select! {
                result = Box::pin(self.attempt(&request, id, &slot, hold)) => match result {
                    Ok(error @ Outcome::Rejected { status: status @ 500.., .. }) => {
                        last_error = Some(error);
                        Some(status_error(status)).filter(|why| self.may_be_own_fault(&slot.instance, why))
                    }
                    Ok(outcome) => {
                        if let Outcome::Answered { used, .. } = &outcome {
                            slot.tokens = used.input_tokens + used.cached_tokens + used.output_tokens;
                        }
                        return Ok(outcome);
                    }
                    Err(why) => Some(why).filter(|why| self.may_be_own_fault(&slot.instance, why)),
                },
                () = slot.loan.notified() => None,
            };
            if failure.is_none() {
                slot.tokens = 0;
            }
            let instance = slot.instance.id;
            drop(slot);
            self.shared.metrics.batch_restarts.inc();
            if let Some(why) = failure {
                tracing::info!(request = id, instance, "an instance failed a batch line: {why}");
                sleep(BACKOFF * (1 << failed.len())).await;
                failed.push(instance);
            }
            turn = self.turn(bytes).await;
        }
        last_error.ok_or_else(|| {
            Failure::new(502, "engine_failed", "the model's instances repeatedly failed to answer")
        })
    }

    /// Waits for a slot, and for funds that cover the longest answer. An answer is never shortened to fit the funds.
    async fn admit(&self, request: &Request, failed: &[u64]) -> Result<(Slot, Hold), Failure> {
        loop {
            let mut slot =
                Waiter { shared: &self.shared, key: self.key, request, failed }.wait().await;
            if request.size.lacks_total_on(slot.instance.engine) {
                let message =
                    "this model supports only one prompt and choice on each line of a batch";
                return Err(Failure::invalid("n", message));
            }
            let (most, [input, cached, output]) = (bound(request, &slot.instance), self.rates);
            let picos =
                u128::from(most.prompt) * input.max(cached) + u128::from(most.output) * output;
            if let Some(hold) = Hold::take(&self.shared, &slot.caller, picos)? {
                return Ok((slot, hold));
            }
            let caller = slot.caller.clone();
            slot.tokens = 0;
            drop(slot);
            while Hold::take(&self.shared, &caller, picos)?.is_none() {
                sleep(POLL).await;
            }
        }
    }

    async fn attempt(
        &self,
        request: &Arc<Request>,
        id: &str,
        slot: &Slot,
        mut hold: Hold,
    ) -> io::Result<Outcome> {
        let (started, mut memory) = (Instant::now(), self.answers.another());
        let body = match self.post(request, id, slot, &mut memory).await? {
            // vLLM reports a response that its shutdown has cut short as completed.
            (200, _) if self.route == Route::Responses && self.is_terminating(&slot.instance) => {
                return Err(io::Error::other("the answer may be incomplete"));
            }
            (200, body) => body,
            (status @ (400 | 404..=428 | 500..), body) => return Ok(rejection(status, &body)),
            (status, _) => return Err(status_error(status)),
        };
        let own = request.clone();
        let (body, usage) = process(body.len(), move || inspect(&body, &own)).await?;
        let usage = usage.filter(|usage| usage.prompt > 0).unwrap_or_else(|| {
            self.shared.metrics.unmetered.inc();
            let most = bound(request, &slot.instance);
            Usage { output: most.output.min(body.len() as u64), ..most }
        });
        let cached_tokens = usage.cached.unwrap_or(0).min(usage.prompt);
        let input_tokens = usage.prompt - cached_tokens;
        let used =
            TokenCounts { requests: 1, input_tokens, cached_tokens, output_tokens: usage.output };
        hold.resize(cost(&used, self.rates));
        let busy_ms = started.elapsed().as_millis() as u64 * slot.weight_milli / 1_000;
        Ok(Outcome::Answered { body: memory.attach(body.into()), used, busy_ms, hold })
    }

    async fn post(
        &self,
        request: &Request,
        id: &str,
        slot: &Slot,
        memory: &mut Reservation,
    ) -> io::Result<(u16, Vec<u8>)> {
        let instance = &slot.instance;
        let body = request.body_for(&Target {
            engine: instance.engine,
            model: instance.model_name(&request.model),
            cache_salt: &slot.caller.tenant.cache_salt,
            has_one_tenant: instance.has_one_tenant,
        });
        // An engine may still be running an earlier attempt, and can reject a second request with the same ID.
        let id = format!("{id}-{:.8}", rowen_client::random_id());
        let mut headers = HeaderMap::new();
        headers.insert("x-request-id", HeaderValue::try_from(id).map_err(io::Error::other)?);
        let stall = self.shared.config.stall_timeout.max(ANSWER_TIMEOUT);
        let mut reply = instance
            .post((&self.shared.in_use, 0), self.route.path(), &headers, &body, stall)
            .await?;
        let length = reply.length().unwrap_or(0);
        if length > MAX_ANSWER_BYTES {
            let message = format!(
                "the answer exceeds {} MiB; divide the request into several lines",
                MAX_ANSWER_BYTES >> 20
            );
            return Ok((413, message.into()));
        }
        while memory.resize(length).is_err() {
            sleep(POLL).await;
        }
        Ok((reply.status.as_u16(), reply.read_all(memory).await?))
    }

    fn is_terminating(&self, instance: &Instance) -> bool {
        self.shared.catalog().instances.get(instance.id).is_none_or(|it| {
            let sigterm_ms = it.row.endpoint.as_ref().and_then(|endpoint| endpoint.sigterm_unix_ms);
            sigterm_ms.is_some_and(|at_ms| at_ms <= self.shared.unix_ms())
        })
    }

    fn may_be_own_fault(&self, instance: &Instance, why: &io::Error) -> bool {
        if why.kind() == io::ErrorKind::ConnectionRefused {
            instance.avoided_until_ms.store(self.shared.uptime_ms() + AVOID_MS, Relaxed);
            return false;
        }
        self.shared.catalog().instances.get(instance.id).is_some_and(|it| !it.row.is_leaving)
    }
}

/// The most tokens that a request can use.
fn bound(request: &Request, instance: &Instance) -> Usage {
    let (size, context) = (request.size, instance.context_tokens.get().copied());
    let output = size.output_bound(instance.engine, context) * size.sequences();
    Usage { prompt: size.prompt_bound(context), cached: None, output }
}

/// Checks that an answer is complete. Returns the client's version of it, and its counts.
fn inspect(body: &[u8], request: &Request) -> io::Result<(String, Option<Usage>)> {
    let text = json::decode_utf8(body);
    let complete = Object::parse(&text).ok().filter(|it| !is_abandoned(it));
    let mut answer = complete.ok_or_else(|| io::Error::other("the answer is incomplete"))?;
    label(&mut answer, request);
    Ok((answer.text(), Usage::of(&answer, request.route)))
}

fn status_error(status: u16) -> io::Error {
    io::Error::other(format!("it returned status {status}"))
}

fn rejection(status: u16, body: &[u8]) -> Outcome {
    let text = json::decode_utf8(body);
    match Object::parse(&text) {
        Ok(error) => Outcome::Rejected { status, body: error.text() },
        Err(_) => Failure::new(status, "invalid_value", text.as_ref()).into(),
    }
}
