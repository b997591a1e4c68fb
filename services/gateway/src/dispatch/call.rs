//! Finds an instance for an admitted request, and holds the request while one is expected.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use http::HeaderMap;
use prometheus_client::metrics::gauge::Gauge;
use tokio::time::{Instant, timeout};

use crate::{
    billing::bill::Bill,
    buffers::{Reservation, process},
    catalog::{
        Model,
        place::{Class, Place},
        survey::Survey,
    },
    dispatch::{Dispatcher, attempts::Attempts},
    failure::Failure,
    instances::instance::{Backlog, Instance, Reply},
    request::{Request, Target, with_limit},
    route::Route,
    routing::{
        choice::{self, Candidate, Choice, Pass, QUEUE_FACTOR},
        turns::Claim,
    },
    sync::lock,
};

/// How often a held request looks again, in addition to every change of the catalog.
const HOLD_POLL: Duration = Duration::from_millis(250);
/// How long the catalog may take to show that an instance is starting, after a failure or a decision to scale up.
const CATALOG_DELAY: Duration = Duration::from_secs(2);
/// How long an answer that is not streamed may take.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3_600);
const DEFAULT_RETRY_MS: u64 = 5_000;

/// An admitted request.
pub(crate) struct Call {
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) request: Arc<Request>,
    /// The headers that engines receive.
    pub(crate) headers: HeaderMap,
    pub(crate) number: u64,
    pub(crate) bill: Bill,
    pub(crate) attempts: Attempts,
    /// The chosen instance with the request's slots as its load, if batch lines have not made room there yet.
    pub(crate) unconfirmed: Option<Candidate>,
    /// The request's place in its tenant's line.
    pub(crate) place: Option<Place>,
    /// How many slots of an instance the request counts as.
    pub(crate) slots: u32,
    /// The prompt blocks that the chosen instance probably has not cached.
    uncached_blocks: u32,
    /// Whether the request may be held, or queued in an engine, before its answer has begun.
    pub(crate) may_wait: bool,
    /// Covers the request body, which is kept for retries.
    pub(crate) memory: Reservation,
}

/// Why no instance was chosen.
enum Lack {
    Saturated,
    /// Tenants compete for the model, and the request waits for its turn.
    Turn,
    /// An instance is expected after this time.
    Starting(u64),
    /// No instance is expected. The value is the time that one would take to start.
    Stopped(u64),
    /// The model runs only in sites that the key excludes.
    Elsewhere,
    /// The remaining instances are in sites to which the gateway has no link.
    Unlinked,
    /// The model's instances would share a prompt cache between tenants on this route.
    Unsalted,
    Withdrawn,
}

impl Lack {
    /// Why a tenant can use no instance of a model, however short the queues are.
    fn of_instances(survey: &Survey, model: &Model, tenant: &str, now_ms: u64) -> Lack {
        let fillers =
            || model.row.fillers.iter().filter(|it| it.tenant.is_empty() || it.tenant == tenant);
        let starts = fillers().filter_map(|filler| match filler.next_ready_unix_ms {
            Some(ready_ms) => Some(ready_ms.saturating_sub(now_ms)),
            None => filler.can_scale_up.then_some(filler.warm_up_ms),
        });
        match starts.min() {
            _ if survey.has_unsalted && !survey.has_allowed => Lack::Unsalted,
            None if survey.has_elsewhere && !survey.has_allowed => Lack::Elsewhere,
            // The autoscaler counts those instances, so the mere right to scale up promises no other.
            _ if survey.has_unlinked && fillers().all(|it| it.next_ready_unix_ms.is_none()) => {
                Lack::Unlinked
            }
            Some(wait_ms) => Lack::Starting(wait_ms),
            None => Lack::Stopped(fillers().map(|filler| filler.warm_up_ms).min().unwrap_or(0)),
        }
    }
}

impl Call {
    pub(crate) fn new(
        dispatcher: Arc<Dispatcher>,
        request: Request,
        (headers, number): (HeaderMap, u64),
        bill: Bill,
        memory: Reservation,
    ) -> Call {
        let (request, (attempts, unconfirmed, place)) = (Arc::new(request), Default::default());
        Call {
            dispatcher,
            request,
            headers,
            number,
            may_wait: !bill.caller.key.no_wait,
            bill,
            attempts,
            unconfirmed,
            place,
            slots: 1,
            uncached_blocks: 0,
            memory,
        }
    }

    /// Chooses an instance that has not failed this request. With `like`, it must have the same tokenizer.
    pub(crate) async fn find(&mut self, like: Option<&Instance>) -> Result<Arc<Instance>, Failure> {
        let (dispatcher, mut held, mut starting_at) = (self.dispatcher.clone(), None, None);
        loop {
            let changed = dispatcher.catalog.instances_changed.notified();
            let lack = match self.choose(like) {
                Ok(instance) => {
                    dispatcher.metrics.remote_attempts.inc_by(instance.is_remote().into());
                    return Ok(instance);
                }
                Err(lack) => lack,
            };
            if !self.may_wait && like.is_none() {
                return Err(self.refusal(lack));
            }
            let Held { since, .. } = held.get_or_insert_with(|| Held::new(&dispatcher));
            let left = dispatcher.config.hold.saturating_sub(since.elapsed());
            if !matches!(lack, Lack::Turn) {
                self.place = None;
            }
            if matches!(lack, Lack::Starting(_)) {
                starting_at = Some(since.elapsed());
            }
            let is_worth_waiting = match lack {
                Lack::Turn => true,
                // An answer that has begun cannot be rejected, so it waits for as long as it may.
                Lack::Saturated | Lack::Starting(_) | Lack::Stopped(_) | Lack::Unlinked
                    if like.is_some() =>
                {
                    true
                }
                // The estimate is compared with the whole time, because it does not fall until an instance starts.
                Lack::Starting(wait_ms) => Duration::from_millis(wait_ms) <= dispatcher.config.hold,
                // A model that is waking looks stopped from the decision to scale it until its instance is placed.
                Lack::Stopped(_) | Lack::Unlinked => {
                    since.elapsed() < starting_at.unwrap_or_default() + CATALOG_DELAY
                }
                Lack::Elsewhere => {
                    starting_at.is_some_and(|at| since.elapsed() < at + CATALOG_DELAY)
                }
                Lack::Saturated | Lack::Unsalted | Lack::Withdrawn => false,
            };
            if !is_worth_waiting || left.is_zero() {
                return Err(self.refusal(lack));
            }
            match &self.place {
                Some(place) => _ = timeout(left, place.ticket.notified()).await,
                None => _ = timeout(left.min(HOLD_POLL), changed).await,
            }
        }
    }

    /// An instance that has not failed this request and could take it now.
    pub(crate) fn alternative(&mut self) -> Option<Arc<Instance>> {
        self.choose(None).ok()
    }

    /// Whether an instance that has failed this request is still among the model's endpoints.
    ///
    /// If none is, the failures only show that the instances have stopped, for example because they were preempted.
    pub(crate) fn has_failed_on_an_endpoint(&self) -> bool {
        let catalog = self.dispatcher.catalog.read();
        self.attempts
            .failed
            .iter()
            .filter_map(|id| catalog.instances.get(*id))
            .any(|it| !it.row.is_leaving && it.instance.is_reachable())
    }

    /// The client's request, with the fields for this instance.
    pub(crate) fn body_for(&self, instance: &Instance) -> Vec<Bytes> {
        self.request.body_for(&Target {
            engine: instance.engine,
            model: instance.model_name(&self.request.model),
            cache_salt: &self.bill.caller.tenant.cache_salt,
            has_one_tenant: instance.has_one_tenant,
        })
    }

    /// Sends the client's request with another output limit, and without some fields.
    pub(crate) async fn post_with_limit(
        &self,
        instance: &Arc<Instance>,
        tokens: u64,
        without: &'static [&str],
    ) -> io::Result<Reply> {
        let (body, route) = (self.body_for(instance), self.request.route);
        let bytes = body.iter().map(Bytes::len).sum();
        let body = process(bytes, move || with_limit(&body, route, tokens, without)).await?;
        self.post(instance, route.path(), &[body]).await
    }

    pub(crate) async fn post(
        &self,
        instance: &Arc<Instance>,
        path: &'static str,
        body: &[Bytes],
    ) -> io::Result<Reply> {
        let stall = self.dispatcher.config.stall_timeout;
        // An engine sends nothing until an answer that is not streamed is complete.
        let stall = if self.request.is_stream { stall } else { stall.max(ANSWER_TIMEOUT) };
        // Only a stream shows when the engine has processed the prompt.
        let backlog = self.request.is_stream.then(|| Backlog::new(instance, self.uncached_blocks));
        let mut reply = instance
            .post(
                (&self.dispatcher.in_use, self.slots, &self.request),
                path,
                &self.headers,
                body,
                stall,
            )
            .await?;
        reply.backlog = backlog;
        Ok(reply)
    }

    /// Notes that the latest instance has failed this request.
    pub(crate) fn give_up(&mut self, why: &io::Error) {
        let id = self.headers.get("x-request-id").and_then(|id| id.to_str().ok());
        self.bill.has_met_failure |=
            self.attempts.latest.as_ref().is_some_and(|it| it.health.has_failed());
        self.attempts.fail(&self.dispatcher, id.unwrap_or_default(), why);
    }

    /// Whether the request may be sent to another instance after a broken connection. Instances that leave together can
    /// exit before the catalog announces that, so this waits for the catalog before it blames the request.
    pub(crate) async fn may_try_again(&mut self) -> bool {
        let (dispatcher, until) =
            (self.dispatcher.clone(), tokio::time::Instant::now() + CATALOG_DELAY);
        while self.attempts.may_be_harmful() {
            let changed = dispatcher.catalog.instances_changed.notified();
            self.attempts.excuse_preemptions();
            if self.attempts.may_be_harmful()
                && tokio::time::timeout_at(until, changed).await.is_err()
            {
                self.quarantine();
                break;
            }
        }
        !self.attempts.are_used_up()
    }

    /// Keeps the same request away from further instances, if those that have failed it turn out to have crashed.
    pub(crate) fn quarantine(&self) {
        let Dispatcher { quarantine, clock, .. } = &*self.dispatcher;
        quarantine.add(self.hash(), self.attempts.victims.clone(), clock.uptime_ms());
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        self.dispatcher.quarantine.refuses(|| self.hash(), self.dispatcher.clock.uptime_ms())
    }

    fn hash(&self) -> u64 {
        self.request.hash(&self.bill.caller.key.tenant)
    }

    fn choose(&mut self, like: Option<&Instance>) -> Result<Arc<Instance>, Lack> {
        let instance = self.route(like)?;
        self.attempts.start(&instance);
        self.place = None;
        Ok(instance)
    }

    /// The caller must drop the place in line, because that needs the lock that this function holds.
    fn route(&mut self, like: Option<&Instance>) -> Result<Arc<Instance>, Lack> {
        let (key, catalog) = (self.bill.caller.key.clone(), self.dispatcher.catalog.read());
        let model = catalog.models.get(&self.request.model).ok_or(Lack::Withdrawn)?;
        let (now_ms, uptime_ms) =
            (self.dispatcher.clock.unix_ms(), self.dispatcher.clock.uptime_ms());
        let survey = Survey::new(&catalog, &key, &self.request, uptime_ms, |instance| {
            !self.attempts.failed.contains(&instance.id)
                && like.is_none_or(|it| it.revision == instance.revision)
        });
        // The bill returns its slots to this value, even if the catalog has another one by then.
        let shared_traffic = self.bill.model.traffic.clone();
        let mut traffic = lock(&shared_traffic);
        let (tenant, slots) = (self.bill.account.tenant.clone(), self.request.size.sequences());
        let (capacity, is_flex) = (survey.capacity(), self.request.is_flex && like.is_none());
        let claim = Claim {
            tenant: &tenant,
            weight: self.bill.caller.limits().weight.into(),
            slots,
            ticket: self.place.as_ref().map(|place| &place.ticket),
            capacity,
            has_reservations: !model.row.reserved.is_empty(),
        };
        let pass = match traffic.turns.pass(&claim, uptime_ms) {
            Pass::Alone if self.attempts.failed.is_empty() => Pass::Alone,
            _ if is_flex && traffic.turns.has_waiting() => Pass::Wait,
            _ if is_flex => Pass::FreeSlot,
            _ if self.bill.is_reserved || self.bill.has_had_turn() => Pass::Owed,
            pass => pass,
        };
        let request = choice::Request {
            now_ms,
            expected_ms: traffic.times.p95_ms(),
            // Reserved throughput goes to an engine at once, with any key.
            is_flex: is_flex || !(self.may_wait || self.bill.is_reserved || like.is_some()),
            pass,
            prefix: &self.request.prefix,
            tie_breaker: self.number ^ self.dispatcher.process,
        };
        let choice = match choice::choose(&survey.preferred, &request, &traffic.prefixes) {
            Choice::Unavailable => choice::choose(&survey.avoided, &request, &traffic.prefixes),
            choice => choice,
        };
        match choice {
            Choice::Instance(id) => {
                self.uncached_blocks = traffic.prefixes.record(request.prefix, id);
                if let Some(tokens) = self.bill.take_turn() {
                    traffic.turns.record(&tenant, slots, tokens);
                }
                self.slots = if pass == Pass::Alone { 1 } else { slots.min(capacity) as u32 };
                let listing = catalog.instances.get(id).expect("candidates are in the catalog");
                let (load, concurrency) = (slots.min(capacity) as u32, listing.row.concurrency);
                let chosen = Candidate { id, load, concurrency, ..Candidate::default() };
                let is_trusted = slots == 1
                    && self.request.route != Route::CountTokens
                    && traffic.spare.trusts(&tenant, uptime_ms);
                self.unconfirmed = (like.is_none() && !is_trusted).then_some(chosen);
                if self.unconfirmed.is_none() {
                    let load = listing.instance.occupied().saturating_add(load);
                    traffic.spare.occupy(&Candidate { load, ..chosen }, uptime_ms);
                }
                Ok(listing.instance.clone())
            }
            _ if survey.is_probing => Err(Lack::Starting(0)),
            Choice::Saturated if pass == Pass::Alone || self.request.is_flex => {
                Err(Lack::Saturated)
            }
            Choice::Saturated => {
                if self.place.is_none() {
                    let most = capacity * u64::from(QUEUE_FACTOR);
                    let ticket = traffic.turns.join(&tenant, key.sites.is_empty(), most);
                    let ticket = ticket.ok_or(Lack::Saturated)?;
                    self.place = Some(Place {
                        traffic: shared_traffic.clone(),
                        class: Class::Interactive,
                        tenant,
                        ticket,
                    });
                }
                Err(Lack::Turn)
            }
            Choice::Unavailable => Err(Lack::of_instances(&survey, model, &tenant, now_ms)),
        }
    }

    fn refusal(&self, lack: Lack) -> Failure {
        let model = self.request.name();
        let (code, why, wait_ms) = match lack {
            Lack::Withdrawn => return Failure::unknown_model(model),
            Lack::Unsalted => {
                let route = self.request.route;
                let fix = match route {
                    Route::Embeddings => "ask the operator to start it with --disable-radix-cache",
                    _ => "use /v1/chat/completions",
                };
                let message = format!(
                    "the model {model} does not support {}, because its engine would share \
                     a prompt cache between tenants; {fix}",
                    route.path()
                );
                return Failure::invalid("model", message);
            }
            Lack::Elsewhere => (
                "model_unavailable",
                "is not running in a site that this API key allows",
                DEFAULT_RETRY_MS,
            ),
            Lack::Unlinked => (
                "model_unavailable",
                "runs in a site that this gateway cannot reach",
                DEFAULT_RETRY_MS,
            ),
            Lack::Saturated | Lack::Turn => ("overloaded_error", "is overloaded", 1_000),
            Lack::Starting(wait_ms) => ("model_starting", "is starting", wait_ms.max(1_000)),
            Lack::Stopped(wait_ms) => {
                ("model_unavailable", "has no ready instance", wait_ms.max(DEFAULT_RETRY_MS))
            }
        };
        self.bill.reject();
        let message =
            format!("the model {model} {why}; try again in {} s", wait_ms.div_ceil(1_000));
        let failure = match lack {
            Lack::Saturated | Lack::Stopped(_) if self.request.is_flex => {
                let message = format!(
                    "the model {model} has no capacity for the flex tier; try again later, or use the default tier"
                );
                Failure::new(429, "resource_unavailable", message)
            }
            Lack::Saturated | Lack::Turn => Failure::overloaded(message),
            _ => Failure::new(503, code, message),
        };
        failure.retry_after(Duration::from_millis(wait_ms))
    }
}

/// Counts a request as held until it is dropped.
struct Held {
    since: Instant,
    gauge: Gauge,
}

impl Held {
    fn new(dispatcher: &Dispatcher) -> Held {
        dispatcher.metrics.held.inc();
        dispatcher.catalog.demand_changed.notify_one();
        Held { since: Instant::now(), gauge: dispatcher.metrics.held.clone() }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}
