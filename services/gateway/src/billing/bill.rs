//! Reserves the cost of one request, and charges it to the ledger, the rate limits and the model's demand.
//!
//! Tokens are charged as the client receives them. Dropping the bill settles it, so a request that ends in any way,
//! including a disconnect, is billed exactly once.

use std::{sync::Arc, time::Duration};

use http::HeaderMap;
use rowen_api::v1::{BucketId, TokenCounts};
use tokio::time::{Instant, sleep};

use crate::{
    accounts::{
        funds::{Ask, Grant, Payer, Vacancy},
        ledger::Account,
        receipt::{Draft, Ending},
    },
    billing::{
        Billing,
        admission::{balances, check_rates, unaffordable},
    },
    catalog::{Audience, Caller, Demand, Model},
    failure::Failure,
    pricing::{
        paid::{Blocks, Reuse},
        tariff::{Tariff, add_counts, cost, rates},
        usage::Usage,
    },
    request::{Request, size::Size},
    request_id::RequestId,
    route::{Engine, Route},
    sync::lock,
};

/// A stream reserves this many output tokens for each choice at a time.
const STEP_TOKENS: u64 = 1_024;
/// The output tokens that rate limits assume for a request without an output limit.
pub(crate) const USUAL_OUTPUT_TOKENS: u64 = 256;
/// How often a request looks for funds that other requests have released.
const POLL: Duration = Duration::from_millis(50);
/// How long a request that has ended at another gateway can still count here.
const STALE: Duration = Duration::from_secs(1);
/// A prompt is not counted if it would be too expensive even with tokens of this size.
const MOST_BYTES_PER_TOKEN: u128 = 16;

/// The open bill of a request.
pub(crate) struct Bill {
    billing: Arc<Billing>,
    pub(crate) caller: Caller,
    pub(crate) model: Arc<Model>,
    pub(crate) account: Account,
    /// The row of the model's demand that the request counts in.
    demand: Audience,
    pub(crate) tariff: Tariff,
    sequences: u64,
    /// The amount that is reserved and not spent yet.
    reserved: u128,
    /// The upper bound of the prompts' tokens, for which funds were reserved.
    pub(crate) prompt_bound: u64,
    /// The token buckets with their limits, and the tokens that they have been charged.
    buckets: Vec<(BucketId, u64)>,
    limited: u64,
    /// The tokens that count toward the tenant's share of the model, once the request has had its turn.
    served: Option<u64>,
    /// The latest totals, or `None` while nothing is billable.
    pub(crate) usage: Option<Usage>,
    billed: TokenCounts,
    pub(crate) receipt: Draft,
    /// What is billed at least if the bill is dropped now, because the engine's counts are missing.
    pub(crate) fallback: Usage,
    /// The output tokens of each choice that are reserved for an answer that is not streamed.
    pub(crate) output_cap: Option<u64>,
    /// Whether the request was admitted within its tenant's reserved throughput.
    pub(crate) is_reserved: bool,
    /// Whether an instance of the request was broken, so that the request is free unless it gets output.
    pub(crate) has_met_failure: bool,
    /// The prompt, until it is recorded as paid. `None` if cached tokens are not cheaper.
    blocks: Option<Arc<Blocks>>,
    /// Limits the cached tokens that a recount can find.
    pub(crate) reuse: Reuse,
    /// Whether the request ended without the client's doing.
    pub(crate) is_over: bool,
    /// The engine and its context length, while the request waits for a count of its prompt to reserve funds.
    pub(crate) unfunded: Option<(Engine, Option<u64>)>,
    /// The estimated output that was never delivered. It is not billed, but counts against limits and shares.
    pub(crate) abandoned_tokens: u64,
    /// Whether the request counts against its tenant's concurrency limit.
    has_entered: bool,
    /// Whether the request counts in the model's demand.
    is_active: bool,
}

impl Bill {
    /// Admits a request. `engine` and `context_tokens` describe the model's instances.
    pub(crate) async fn open(
        billing: &Arc<Billing>,
        (caller, model): (Caller, Arc<Model>),
        (engine, context_tokens): (Engine, Option<u64>),
        (id, request): (RequestId, &Request),
        headers: &mut HeaderMap,
    ) -> Result<Bill, Failure> {
        let (size, mut bill) = (request.size, Bill::new(billing, caller, model, id, request));
        bill.enter().await?;
        let output = size.limit_on(engine).unwrap_or(USUAL_OUTPUT_TOKENS);
        let bound = size.output_bound(engine, context_tokens);
        let most = if request.is_stream { bound.min(STEP_TOKENS) } else { bound };
        let estimate = size.prompt_estimate().min(32_768) + output.min(most) * bill.sequences;
        bill.buckets =
            check_rates(billing, &bill.caller, (&bill.model, request.route), estimate, headers)?;
        bill.limited = estimate;
        if bill.needs_count(size, context_tokens) {
            bill.unfunded = Some((engine, context_tokens));
        } else {
            bill.fund(request, (engine, context_tokens), headers).await?;
        }
        if bill.tariff.has_cache_discount() {
            bill.reuse = lock(&bill.model.traffic).paid.reuse(&request.blocks);
            bill.blocks = Some(request.blocks.clone());
        }
        bill.use_reserved_throughput();
        bill.is_active = true;
        bill.with_demand(|demand| {
            demand.active += 1;
            demand.peak = demand.peak.max(demand.active);
        });
        Ok(bill)
    }

    /// Whether the funds may cover the prompt, but not the bound that follows from its bytes.
    fn needs_count(&self, size: Size, context_tokens: Option<u64>) -> bool {
        let (payers, has_leader) = (self.account.payers(), self.billing.contact.has_leader());
        let (catalog, ledger) = (self.billing.catalog.read(), lock(&self.billing.ledger));
        let room =
            ledger.funds.room(balances(&self.billing, &catalog, &self.caller, &payers), has_leader);
        let bound = self.prompt_picos(size, context_tokens);
        size.is_worth_counting() && (bound / MOST_BYTES_PER_TOKEN..bound).contains(&room.free)
    }

    fn prompt_picos(&self, size: Size, context_tokens: Option<u64>) -> u128 {
        let is_billed = self.receipt.route != Route::CountTokens;
        let tokens = if is_billed { size.prompt_bound(context_tokens) } else { 0 };
        u128::from(tokens) * self.tariff.rates[0].max(self.tariff.rates[1])
    }

    /// Reserves the cost of the prompt and of some output.
    pub(crate) async fn fund(
        &mut self,
        request: &Request,
        (engine, context_tokens): (Engine, Option<u64>),
        headers: &mut HeaderMap,
    ) -> Result<(), Failure> {
        let bound = request.size.output_bound(engine, context_tokens);
        let step = bound.min(STEP_TOKENS);
        let (most, enough) = if request.is_stream { (step, step.min(1)) } else { (bound, step) };
        let prompt = self.prompt_picos(request.size, context_tokens);
        let per_token = self.tariff.rates[2] * u128::from(self.sequences);
        let [least, enough, most] =
            [most.min(1), enough, most].map(|tokens| prompt + u128::from(tokens) * per_token);
        let insists = !request.is_stream && request.size.limit_on(engine).is_some();
        self.reserve(Ask { least, enough, most, insists, own: 0 }).await?;
        if !request.is_stream && per_token > 0 {
            let tokens = ((self.reserved - prompt) / per_token) as u64;
            self.output_cap = Some(tokens);
            if tokens < bound {
                headers.insert("x-rowen-max-tokens", tokens.into());
            }
        }
        self.prompt_bound = request.size.prompt_bound(context_tokens);
        self.unfunded = None;
        Ok(())
    }

    fn new(
        billing: &Arc<Billing>,
        caller: Caller,
        model: Arc<Model>,
        id: RequestId,
        request: &Request,
    ) -> Bill {
        let (tenant, is_flex): (Arc<str>, _) = (caller.key.tenant.as_str().into(), request.is_flex);
        let has_own_filler = model.row.fillers.iter().any(|filler| *filler.tenant == *tenant);
        let price = model.row.price.as_ref();
        Bill {
            billing: billing.clone(),
            demand: Audience {
                tenant: if has_own_filler { tenant.clone() } else { Arc::default() },
                only_in: caller.key.sites.as_slice().into(),
            },
            account: Account {
                key: caller.key.id,
                tenant,
                model: model.row.name.as_str().into(),
                is_flex,
                priced_ms: price.map_or(0, |price| price.from_unix_ms),
            },
            tariff: Tariff {
                rates: price.map_or([0; 3], |price| rates(price, is_flex)),
                is_forgiven: false,
            },
            receipt: Draft::new(id, request.route),
            sequences: request.size.sequences(),
            caller,
            model,
            reserved: 0,
            buckets: Vec::new(),
            limited: 0,
            served: None,
            prompt_bound: 0,
            usage: None,
            billed: TokenCounts::default(),
            fallback: Usage::default(),
            output_cap: None,
            is_reserved: false,
            has_met_failure: false,
            blocks: None,
            reuse: Reuse::Tokens(0),
            is_over: false,
            unfunded: None,
            abandoned_tokens: 0,
            has_entered: false,
            is_active: false,
        }
    }

    /// Counts the request as in progress, if its tenant's concurrency limit allows that.
    async fn enter(&mut self) -> Result<(), Failure> {
        let (payer, mut deadline) = (Payer::Tenant(self.account.tenant.clone()), None);
        let (limit, started) = (self.caller.limits().concurrency, Instant::now());
        loop {
            let vacancy = {
                let funds = &mut lock(&self.billing.ledger).funds;
                let vacancy = limit.map_or(Vacancy::Now, |limit| funds.vacancy(&payer, limit));
                funds.held(&payer).requests += u64::from(vacancy == Vacancy::Now);
                vacancy
            };
            match vacancy {
                Vacancy::Now => break,
                Vacancy::Soon if self.pause(&mut deadline).await => {}
                Vacancy::Elsewhere
                    if started.elapsed() < STALE && self.pause(&mut deadline).await => {}
                _ => {
                    let limit = limit.unwrap_or_default();
                    let message = format!(
                        "the account is limited to {limit} requests at once; wait for one to finish"
                    );
                    return Err(Failure::new(429, "rate_limit_exceeded", message)
                        .retry_after(Duration::from_secs(1)));
                }
            }
        }
        self.has_entered = true;
        Ok(())
    }

    /// Waits until the amount is reserved.
    async fn reserve(&mut self, ask: Ask) -> Result<(), Failure> {
        let (payers, mut deadline) = (self.account.payers(), None);
        while self.tariff.rates != [0; 3] {
            let grant = {
                let has_leader = self.billing.contact.has_leader();
                let (catalog, mut ledger) =
                    (self.billing.catalog.read(), lock(&self.billing.ledger));
                let balances = balances(&self.billing, &catalog, &self.caller, &payers);
                ledger.funds.ask(balances, ask, has_leader)
            };
            match grant {
                Grant::Now(amount) => {
                    self.reserved += amount;
                    break;
                }
                Grant::Never { is_budget } => return Err(unaffordable(is_budget)),
                Grant::Later => {}
            }
            if !self.pause(&mut deadline).await {
                let message = "requests in progress have reserved the remaining credit or budget; \
                               send fewer at once, or lower max_tokens";
                return Err(Failure::new(429, "rate_limit_exceeded", message)
                    .retry_after(Duration::from_secs(1)));
            }
        }
        Ok(())
    }

    /// Waits a moment. Returns false if the request has waited for as long as it may.
    async fn pause(&self, deadline: &mut Option<Instant>) -> bool {
        // A stream that has begun waits with any key.
        if self.caller.key.no_wait && !self.is_active {
            return false;
        }
        let deadline = *deadline.get_or_insert_with(|| Instant::now() + self.billing.hold);
        Box::pin(sleep(POLL)).await;
        Instant::now() < deadline
    }

    fn use_reserved_throughput(&mut self) {
        let Account { tenant, model, is_flex, .. } = &self.account;
        let Some(&limit) = self.model.row.reserved.get(&**tenant).filter(|_| !is_flex) else {
            return;
        };
        let (tenant, model) = (tenant.to_string(), model.to_string());
        let id = BucketId { key: 0, tenant, model, counts_tokens: true, is_reserved: true };
        let (now_ms, mut limits) = (self.billing.clock.uptime_ms(), lock(&self.billing.limits));
        self.is_reserved = limits.ask(&id, limit, self.limited, now_ms) == 0;
        if self.is_reserved {
            limits.charge(&id, self.limited as i64, now_ms);
            self.buckets.push((id, limit));
        }
    }

    /// Whether the reservations cover a stream, so that [`Self::cover`] has nothing to do.
    pub(crate) fn covers(&self, usage: Usage, bound: Usage) -> bool {
        self.due(bound) <= self.reserved
            && (self.buckets.is_empty() || usage.tokens() <= self.limited)
    }

    /// Reserves the next step of a stream that has reached `usage` and can cost up to `bound`. It waits while a rate limit
    /// is overdrawn.
    pub(crate) async fn cover(&mut self, usage: Usage, bound: Usage) -> Result<(), Failure> {
        let step = STEP_TOKENS * self.sequences;
        if usage.tokens() > self.limited {
            while self.is_overdrawn() {
                sleep(POLL).await;
            }
            self.limit(usage.tokens() + step);
        }
        let Some(lacking) = self.due(bound).checked_sub(self.reserved).filter(|it| *it > 0) else {
            return Ok(());
        };
        let (most, own) = (lacking + u128::from(step) * self.tariff.rates[2], self.reserved);
        self.reserve(Ask { least: lacking, enough: lacking, most, insists: false, own }).await
    }

    fn is_overdrawn(&self) -> bool {
        let (now_ms, mut limits) = (self.billing.clock.uptime_ms(), lock(&self.billing.limits));
        self.buckets
            .iter()
            .any(|(id, limit)| !id.is_reserved && limits.ask(id, *limit, 1, now_ms) > 0)
    }

    /// Bills the part of `usage` that is new.
    pub(crate) fn deliver(&mut self, usage: Usage) {
        self.usage = Some(usage);
        // A report cannot be corrected, so the prompt waits while its cached part is unknown and would cost less.
        let has_price =
            usage.cached.is_some() || self.tariff.is_forgiven || !self.tariff.has_cache_discount();
        // Before the first output, the request can still become free.
        if usage.output > 0 {
            self.receipt.note_output();
            self.charge(if has_price { usage } else { Usage { prompt: 0, ..usage } });
        }
        if usage.tokens() > self.limited {
            self.limit(usage.tokens());
        }
    }

    /// Notes that an instance has failed the request. If it had not reported how much of the prompt was cached, the
    /// buyer pays the lower price for all of it, because the next instance has another cache.
    pub(crate) fn forgive(&mut self) {
        self.tariff.is_forgiven |= self.usage.is_none_or(|usage| usage.cached.is_none())
            && self.tariff.has_cache_discount();
    }

    /// Whether the prompt might cost less if its cached part were known.
    pub(crate) fn lacks_cached_count(&self) -> bool {
        self.usage.is_none_or(|usage| usage.cached.is_none())
            && !self.tariff.is_forgiven
            && self.tariff.has_cache_discount()
            && self.reuse != Reuse::Tokens(0)
    }

    /// Notes that the request was given an instance. The first time, returns the tokens to count as served.
    pub(crate) fn take_turn(&mut self) -> Option<u64> {
        let is_first = self.served.is_none();
        is_first.then(|| *self.served.insert(self.limited))
    }

    pub(crate) fn has_had_turn(&self) -> bool {
        self.served.is_some()
    }

    /// Notes that the request was rejected for lack of capacity, which autoscaling counts as demand.
    pub(crate) fn reject(&self) {
        self.with_demand(|demand| demand.rejected = demand.rejected.saturating_add(1));
        self.billing.catalog.demand_changed.notify_one();
    }

    /// Records the duration and the output tokens of a complete answer.
    pub(crate) fn record_duration(&self, ms: u64, output: u64) {
        let traffic = &mut *lock(&self.model.traffic);
        traffic.times.record(ms);
        traffic.speed.record(output / self.sequences, ms);
    }

    /// Estimates the undelivered output that an engine has generated in `elapsed`, up to `most` tokens for each choice.
    pub(crate) fn abandon(&mut self, elapsed: Duration, most: u64) {
        let tokens = lock(&self.model.traffic).speed.tokens_in(elapsed.as_millis() as u64);
        self.abandoned_tokens = tokens.min(most) * self.sequences;
    }

    /// Makes the request free, and takes back what it has been charged. It still counts against limits and shares.
    pub(crate) fn waive(&mut self) {
        self.abandoned_tokens = self.usage.take().unwrap_or_default().tokens();
        // The part on a receipt of the previous month stays on that month's invoice.
        let counts = std::mem::take(&mut self.receipt.counts);
        lock(&self.billing.ledger).refund(&self.account, counts);
    }

    fn due(&self, usage: Usage) -> u128 {
        cost(&self.tariff.unbilled(usage, &self.billed), self.tariff.rates)
    }

    fn charge(&mut self, usage: Usage) {
        let new = self.tariff.unbilled(usage, &self.billed);
        if new == TokenCounts::default() {
            return;
        }
        let billed = &mut self.billed;
        add_counts(billed, new);
        let total = billed.input_tokens + billed.cached_tokens + billed.output_tokens;
        let picos = cost(&new, self.tariff.rates);
        let covered = picos.min(self.reserved);
        self.reserved -= covered;
        let month_ms = {
            let mut ledger = lock(&self.billing.ledger);
            ledger.add(&self.account, new, picos, covered);
            ledger.month_ms
        };
        if month_ms > self.receipt.unix_ms {
            self.issue(Draft { ending: Ending::Continued, ..self.receipt });
            (self.receipt.unix_ms, self.receipt.counts) = (month_ms, TokenCounts::default());
        }
        add_counts(&mut self.receipt.counts, new);
        let tokens = [new.input_tokens, new.cached_tokens, new.output_tokens];
        for (counter, count) in self.model.tokens.iter().zip(tokens) {
            counter.inc_by(count);
        }
        let traffic = &mut *lock(&self.model.traffic);
        self.blocks.take().inspect(|blocks| traffic.paid.record(blocks));
        if let Some(served) = self.served.as_mut().filter(|served| total > **served) {
            traffic.turns.record(&self.account.tenant, 0, total - std::mem::replace(served, total));
        }
        let demand = traffic.demand.entry(self.demand.clone()).or_default();
        demand.earned_picos =
            demand.earned_picos.saturating_add(picos.try_into().unwrap_or(u64::MAX));
        demand.tokens = tokens.into_iter().fold(demand.tokens, u64::saturating_add);
    }

    /// Sends a receipt to the store, unless it bills nothing.
    fn issue(&self, draft: Draft) {
        let Account { key, tenant, model, is_flex, .. } = &self.account;
        if draft.counts != TokenCounts::default() {
            let tier = if *is_flex { "flex" } else { "default" };
            self.billing
                .receipts
                .add(tenant, || draft.receipt(*key, model, tier, self.tariff.rates));
        }
    }

    fn limit(&mut self, tokens: u64) {
        let more = tokens as i64 - std::mem::replace(&mut self.limited, tokens) as i64;
        for (id, _) in &self.buckets {
            lock(&self.billing.limits).charge(id, more, self.billing.clock.uptime_ms());
        }
    }

    fn with_demand(&self, change: impl FnOnce(&mut Demand)) {
        change(lock(&self.model.traffic).demand.entry(self.demand.clone()).or_default());
    }
}

impl Drop for Bill {
    fn drop(&mut self) {
        let mut usage = self.usage.unwrap_or_default();
        let is_estimated = self.fallback != Usage::default();
        usage.prompt = usage.prompt.max(self.fallback.prompt);
        usage.output = usage.output.max(self.fallback.output);
        if self.usage.is_some() || is_estimated {
            self.charge(usage);
            self.billing.unmetered.inc_by(u64::from(is_estimated));
        }
        self.issue(Draft { is_estimated, ..self.receipt });
        let worked = usage.tokens() + self.abandoned_tokens;
        self.limit(worked);
        {
            let funds = &mut lock(&self.billing.ledger).funds;
            for payer in self.account.payers() {
                let held = funds.held(&payer);
                held.reserved -= self.reserved;
                held.requests -= u64::from(self.has_entered && matches!(payer, Payer::Tenant(_)));
            }
        }
        if let Some(served) = self.served {
            let turns = &mut lock(&self.model.traffic).turns;
            turns.finish(&self.account.tenant, self.sequences, served, worked);
        }
        if self.is_active {
            self.with_demand(|demand| demand.active -= 1);
        }
    }
}
