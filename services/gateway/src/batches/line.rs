//! Runs one line until it has an answer or a final error. An interrupted attempt starts again, and is never billed.

use std::{
    io,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use rowen_api::v1::TokenCounts;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, timeout},
};

use super::{
    hold::Hold,
    results::Outcome,
    slot::{POLL, Slot, Waiter},
};
use crate::{
    billing::Billing,
    buffers::{Reservation, process},
    catalog::Caller,
    dispatch::{
        Dispatcher,
        attempts::{Attempts, status_error},
        call::ANSWER_TIMEOUT,
    },
    failure::Failure,
    instances::instance::Instance,
    json::{self, Object},
    pricing::{
        tariff::{Tariff, cost},
        usage::Usage,
    },
    request::{Request, Target},
    route::Route,
    streams::transcript::{is_abandoned, label},
};

/// The memory for the requests of all batches, and the memory for their answers.
pub(super) const BUFFER_BYTES: usize = 128 << 20;
/// One tenant's part of that memory.
const MAX_ANSWER_BYTES: usize = BUFFER_BYTES / 2;
/// How long a line keeps its funds while it waits for a slot. Reserving them again can need another claim.
const FUNDED_WAIT: Duration = Duration::from_secs(5);
/// The lines of one batch that wait for a slot. With only one, its buyer would miss turns when many slots become free.
pub(super) const WAITING_LINES: usize = 8;
/// The pause after a failure. It doubles each time.
const BACKOFF: Duration = Duration::from_millis(250);

/// The settings that the lines of a batch share.
pub(super) struct Lines {
    pub(super) dispatcher: Arc<Dispatcher>,
    pub(super) billing: Arc<Billing>,
    pub(super) key: u64,
    /// The model that answers. A line can name an alias instead.
    pub(super) model: String,
    pub(super) route: Route,
    pub(super) rates: [u128; 3],
    /// Only a line that holds a permit looks for a slot.
    pub(super) waiting: Arc<Semaphore>,
    pub(super) answers: Reservation,
    /// The funds that the cheapest skipped line requires, or `u64::MAX`.
    pub(super) lacks_micros: AtomicU64,
    /// The caller and the instance with which the first skipped line was priced.
    pub(super) first_skipped: OnceLock<(Caller, Arc<Instance>)>,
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

    /// Returns `None` if the buyer cannot afford the line now.
    pub(super) async fn run(
        &self,
        body: Bytes,
        id: &str,
        turn: OwnedSemaphorePermit,
    ) -> Result<Option<Outcome>, Failure> {
        let (route, bytes, hosts) =
            (self.route, body.len(), self.dispatcher.config.media_hosts.clone());
        let mut request = process(bytes, move || Request::read(route, &body, 0, &hosts)).await?;
        request.resolve(&self.model);
        let request = Arc::new(request);
        if request.is_stream {
            return Err(Failure::invalid("stream", "a batch cannot stream; remove stream"));
        }
        let (mut attempts, mut turn) = (Attempts::default(), Some(turn));
        loop {
            let Some((mut slot, hold)) = self.admit(&request, &attempts).await? else {
                return Ok(None);
            };
            drop(turn.take());
            attempts.start(&slot.instance);
            let result = tokio::select! {
                biased;
                result = Box::pin(self.attempt(&request, id, &slot, hold)) => Some(result),
                () = slot.loan.notified() => None,
            };
            let (why, error) = match result {
                Some(Ok(error @ Outcome::Rejected { status: status @ (404 | 500..), .. })) => {
                    (Some(status_error(status)), Some(error))
                }
                Some(Ok(outcome)) => {
                    if let Outcome::Answered { used, .. } = &outcome {
                        slot.instance.health.note_output();
                        slot.tokens = used.input_tokens + used.cached_tokens + used.output_tokens;
                    }
                    return Ok(Some(outcome));
                }
                result => (result.and_then(Result::err), None),
            };
            self.dispatcher.metrics.batch_restarts.inc();
            if why.is_some_and(|why| attempts.fail(&self.dispatcher, id, &why)) {
                drop(slot);
                // The first part of the backoff lets a late announcement of a preemption arrive.
                sleep(BACKOFF).await;
                attempts.excuse_preemptions();
                if attempts.are_used_up() {
                    return error.map(Some).ok_or_else(|| attempts.failure());
                }
                sleep(BACKOFF * ((1 << attempts.failures.saturating_sub(1)) - 1)).await;
            } else {
                slot.tokens = 0;
                drop(slot);
            }
            // Suspects run one by one, and must not keep the batch's other lines waiting.
            if !attempts.is_suspect {
                turn = Some(self.turn(bytes).await);
            }
        }
    }

    /// Waits for a slot, and for funds that cover the longest answer. An answer is never shortened to fit the funds.
    async fn admit(
        &self,
        request: &Request,
        attempts: &Attempts,
    ) -> Result<Option<(Slot, Hold)>, Failure> {
        // When the funds have run out, the remaining lines are checked without taking turns from other buyers.
        let mut known = self.first_skipped.get().cloned();
        loop {
            let mut funded = None;
            while let Some((caller, instance)) = known.as_ref().filter(|_| funded.is_none()) {
                match Hold::take(&self.billing, caller, self.most_picos(request, instance)) {
                    Ok(Some(hold)) => funded = Some(hold),
                    Ok(None) => sleep(POLL).await,
                    Err(micros) => {
                        self.lacks_micros.fetch_min(micros, Relaxed);
                        self.first_skipped.get_or_init(|| (caller.clone(), instance.clone()));
                        return Ok(None);
                    }
                }
            }
            let waiter = Waiter { dispatcher: &self.dispatcher, key: self.key, request, attempts };
            let mut wait = pin!(waiter.wait());
            let mut slot = match timeout(FUNDED_WAIT, &mut wait).await {
                Ok(slot) => slot,
                Err(_) => {
                    funded = None;
                    wait.await
                }
            };
            if request.size.lacks_total_on(slot.instance.engine) {
                let message =
                    "this model supports only one prompt and choice on each line of a batch";
                return Err(Failure::invalid("n", message));
            }
            let picos = self.most_picos(request, &slot.instance);
            let funded = funded.filter(|hold| hold.covers(picos));
            if let Some(hold) =
                funded.or_else(|| Hold::take(&self.billing, &slot.caller, picos).ok()?)
            {
                return Ok(Some((slot, hold)));
            }
            (slot.tokens, known) = (0, Some((slot.caller.clone(), slot.instance.clone())));
        }
    }

    fn most_picos(&self, request: &Request, instance: &Instance) -> u128 {
        let (most, [input, cached, output]) = (bound(request, instance), self.rates);
        u128::from(most.prompt) * input.max(cached) + u128::from(most.output) * output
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
            (200, _)
                if self.route == Route::Responses
                    && self.dispatcher.is_terminating(&slot.instance) =>
            {
                return Err(io::Error::other("the answer may be incomplete"));
            }
            (200, body) => body,
            (status @ (400 | 404..=428 | 500..), body) => return Ok(rejection(status, &body)),
            (status, _) => return Err(status_error(status)),
        };
        let (own, tariff) = (request.clone(), Tariff { rates: self.rates, is_forgiven: false });
        let (body, usage) = process(body.len(), move || inspect(&body, &own, tariff)).await?;
        let is_estimated = usage.is_none();
        let usage = usage.unwrap_or_else(|| {
            self.dispatcher.metrics.unmetered.inc();
            let most = bound(request, &slot.instance);
            Usage { output: most.output.min(body.len() as u64), ..most }
        });
        let used = tariff.unbilled(usage, &TokenCounts::default());
        hold.resize(cost(&used, self.rates));
        let busy_ms = started.elapsed().as_millis() as u64 * slot.weight_milli / 1_000;
        Ok(Outcome::Answered {
            body: memory.attach(body.into()),
            used,
            is_estimated,
            busy_ms,
            revision: slot.instance.revision,
            hold,
        })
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
        let stall = self.dispatcher.config.stall_timeout.max(ANSWER_TIMEOUT);
        let mut reply = instance
            .post((&self.dispatcher.in_use, 0, request), self.route.path(), &headers, &body, stall)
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
}

/// The most tokens that a request can use.
fn bound(request: &Request, instance: &Instance) -> Usage {
    let (size, context) = (request.size, instance.context_tokens.get().copied());
    let output = size.output_bound(instance.engine, context) * size.sequences();
    Usage { prompt: size.prompt_bound(context), cached: None, output }
}

/// Checks that an answer is complete. Returns the client's version of it, and its counts.
fn inspect(body: &[u8], request: &Request, tariff: Tariff) -> io::Result<(String, Option<Usage>)> {
    let text = json::decode_utf8(body);
    let complete = Object::parse(&text).ok().filter(|it| !is_abandoned(it));
    let mut answer = complete.ok_or_else(|| io::Error::other("the answer is incomplete"))?;
    label(&mut answer, request);
    let usage = Usage::of(&answer, request.route).filter(|usage| usage.prompt > 0);
    usage.and_then(|usage| tariff.add_cost(usage, &mut answer));
    Ok((answer.text(), usage))
}

fn rejection(status: u16, body: &[u8]) -> Outcome {
    let text = json::decode_utf8(body);
    match Object::parse(&text) {
        Ok(error) => Outcome::Rejected { status, body: error.text() },
        Err(_) => Failure::new(status, "invalid_value", text.as_ref()).into(),
    }
}
