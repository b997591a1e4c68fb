//! Charges one request to the ledger, the rate limits and the model's demand.
//!
//! Tokens are charged as the client receives them. Dropping the bill settles it, so a request that ends in any way,
//! including a disconnect, is billed exactly once.

use std::sync::Arc;

use rowen_api::v1::{BucketId, CatalogKey, TokenCounts};

use crate::{
    catalog::{Demand, Model},
    ledger::{Account, rates},
    request::Request,
    shared::Shared,
    sync::lock,
    usage::Usage,
};

/// The open bill of an admitted request.
pub(crate) struct Bill {
    shared: Arc<Shared>,
    model: Arc<Model>,
    account: Account,
    /// The row of the model's demand that the request counts in.
    demand: Arc<str>,
    rates: [u128; 3],
    buckets: Vec<BucketId>,
    /// The tokens that the buckets have been charged.
    limited: u64,
    /// The latest totals, or `None` while the client has received nothing.
    usage: Option<Usage>,
    billed: TokenCounts,
    /// Whether the request ended without the client's doing, so that an unused estimate is returned.
    is_over: bool,
}

impl Bill {
    /// `buckets` have already been charged the request's estimate.
    pub(crate) fn open(
        shared: &Arc<Shared>,
        key: &CatalogKey,
        model: Arc<Model>,
        request: &Request,
        buckets: Vec<BucketId>,
    ) -> Bill {
        let (tenant, is_flex): (Arc<str>, _) = (key.tenant.as_str().into(), request.is_flex);
        let has_own_filler = model.row.fillers.iter().any(|filler| filler.tenant == key.tenant);
        let bill = Bill {
            shared: shared.clone(),
            demand: if has_own_filler { tenant.clone() } else { Arc::default() },
            account: Account {
                key: key.id,
                tenant,
                model: model.row.name.as_str().into(),
                is_flex,
            },
            rates: model.row.price.as_ref().map_or([0; 3], |price| rates(price, is_flex)),
            model,
            buckets,
            limited: request.estimated_tokens,
            usage: None,
            billed: TokenCounts::default(),
            is_over: false,
        };
        bill.with_demand(|demand| {
            demand.active += 1;
            demand.peak = demand.peak.max(demand.active);
        });
        bill
    }

    /// Bills the part of `usage` that is new.
    pub(crate) fn deliver(&mut self, usage: Usage) {
        self.usage = Some(usage);
        // A report cannot be corrected, so the prompt waits while its cached part is unknown and would cost less.
        self.charge(usage, usage.cached.is_some() || self.rates[1] >= self.rates[0]);
        if usage.prompt + usage.output > self.limited {
            self.limit(usage.prompt + usage.output);
        }
    }

    /// Notes that the answer is complete, or that the gateway has given up.
    pub(crate) fn close(&mut self) {
        self.is_over = true;
    }

    /// Notes that the request was rejected for lack of capacity, which autoscaling counts as demand.
    pub(crate) fn reject(&self) {
        self.with_demand(|demand| demand.rejected = demand.rejected.saturating_add(1));
        self.shared.demand_changed.notify_one();
    }

    /// Records the duration of a complete answer, for routing.
    pub(crate) fn record_duration(&self, ms: u64) {
        lock(&self.model.traffic).times.record(ms);
    }

    fn charge(&mut self, usage: Usage, with_prompt: bool) {
        let billed = &mut self.billed;
        let is_prompt_due = with_prompt && billed.input_tokens + billed.cached_tokens == 0;
        let prompt = if is_prompt_due { usage.prompt } else { 0 };
        let cached_tokens = usage.cached.unwrap_or(0).min(prompt);
        let new = TokenCounts {
            requests: 1 - billed.requests,
            input_tokens: prompt - cached_tokens,
            cached_tokens,
            output_tokens: usage.output.saturating_sub(billed.output_tokens),
        };
        if new == TokenCounts::default() {
            return;
        }
        billed.requests = 1;
        billed.input_tokens += new.input_tokens;
        billed.cached_tokens += new.cached_tokens;
        billed.output_tokens += new.output_tokens;
        let tokens = [new.input_tokens, new.cached_tokens, new.output_tokens];
        let picos: u128 =
            tokens.iter().zip(self.rates).map(|(n, rate)| u128::from(*n) * rate).sum();
        lock(&self.shared.ledger).add(&self.account, new, picos);
        for (counter, count) in self.model.tokens.iter().zip(tokens) {
            counter.inc_by(count);
        }
        let earned = picos.try_into().unwrap_or(u64::MAX);
        self.with_demand(|demand| {
            demand.earned_picos = demand.earned_picos.saturating_add(earned);
            demand.tokens = tokens.into_iter().fold(demand.tokens, u64::saturating_add);
        });
    }

    fn limit(&mut self, tokens: u64) {
        let more = tokens as i64 - std::mem::replace(&mut self.limited, tokens) as i64;
        for id in &self.buckets {
            lock(&self.shared.limits).charge(id, more, self.shared.uptime_ms());
        }
    }

    fn with_demand(&self, change: impl FnOnce(&mut Demand)) {
        change(lock(&self.model.traffic).demand.entry(self.demand.clone()).or_default());
    }
}

impl Drop for Bill {
    fn drop(&mut self) {
        let usage = self.usage.unwrap_or_default();
        if self.usage.is_some() {
            self.charge(usage, true);
            self.shared.metrics.unmetered.inc_by(u64::from(usage.prompt == 0));
        }
        // A client that leaves before the prompt is counted keeps the estimate, or it could use engines without limit.
        if self.is_over || usage.prompt > 0 {
            self.limit(usage.prompt + usage.output);
        }
        self.with_demand(|demand| demand.active -= 1);
    }
}
