//! Decides whether a request may run: the funds and the rate limits that apply to it.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use rowen_api::v1::{BucketId, CatalogKey, CatalogTenant, RateLimits, TokenLimits};

use crate::{
    accounts::{
        funds::{Balances, Payer},
        ledger::period_start_ms,
        limits::Reading,
    },
    billing::Billing,
    catalog::{Caller, Catalog, Model},
    failure::Failure,
    route::Route,
    sync::lock,
};

/// The rate limit headers for requests and for tokens.
static HEADERS: [[HeaderName; 3]; 2] = [
    [
        HeaderName::from_static("x-ratelimit-limit-requests"),
        HeaderName::from_static("x-ratelimit-remaining-requests"),
        HeaderName::from_static("x-ratelimit-reset-requests"),
    ],
    [
        HeaderName::from_static("x-ratelimit-limit-tokens"),
        HeaderName::from_static("x-ratelimit-remaining-tokens"),
        HeaderName::from_static("x-ratelimit-reset-tokens"),
    ],
];

/// What the catalog leaves of a key's budget and of its tenant's credit.
pub(crate) fn balances<'a>(
    billing: &Billing,
    catalog: &Catalog,
    caller: &Caller,
    [by_key, by_tenant]: &'a [Payer; 2],
) -> Balances<'a> {
    // The amounts and the ledger change together, and the caller's copy is as old as the start of its upload.
    let key = catalog.keys.get(&caller.key.sha256).unwrap_or(&caller.key);
    let tenant = catalog.tenants.get(&key.tenant).unwrap_or(&caller.tenant);
    [
        (by_key, budget_left_micros(key, billing.clock.unix_ms())),
        (by_tenant, Some(available_micros(tenant))),
    ]
}

/// The credit that requests can spend. The rest is kept for the tenant's running jobs and fees.
pub(crate) fn available_micros(tenant: &CatalogTenant) -> u64 {
    u64::try_from(tenant.credit_left_micros).unwrap_or(0).saturating_sub(tenant.committed_micros)
}

/// `None` if the key has no budget.
pub(crate) fn budget_left_micros(key: &CatalogKey, now_ms: u64) -> Option<u64> {
    let budget = key.budget.as_ref()?;
    let is_current = period_start_ms(&budget.period, now_ms) <= key.period_unix_ms;
    Some(budget.amount_micros.saturating_sub(if is_current { key.spent_micros } else { 0 }))
}

/// The error for a request that the budget or the credit cannot cover.
pub(crate) fn unaffordable(is_budget: bool) -> Failure {
    let (code, message) = match is_budget {
        true => (
            "budget_exceeded",
            "the API key's remaining budget does not cover the request; ask for fewer output tokens, or raise it in the console or with `rowen key set --budget`",
        ),
        false => (
            "insufficient_quota",
            "the account's remaining credit does not cover the request; make a payment, or ask the operator to raise the limit",
        ),
    };
    Failure::new(429, code, message)
}

/// Charges a request and its estimated `tokens` to the limits of the key, the buyer or teams, and the model, and writes the rate
/// limit headers. Returns the token buckets that were charged, with their limits.
pub(crate) fn check_rates(
    billing: &Billing,
    caller: &Caller,
    (model, route): (&Model, Route),
    tokens: u64,
    headers: &mut HeaderMap,
) -> Result<Vec<(BucketId, u64)>, Failure> {
    let mut buckets = buckets(caller, model, route);
    if buckets.is_empty() {
        return Ok(buckets);
    }
    let amount = |id: &BucketId| if id.counts_tokens { tokens } else { 1 };
    let (now_ms, mut limits) = (billing.clock.uptime_ms(), lock(&billing.limits));
    let waits =
        buckets.iter().map(|(id, limit)| (limits.ask(id, *limit, amount(id), now_ms), id, limit));
    let longest = waits.max_by_key(|wait| wait.0).filter(|wait| wait.0 > 0);
    if longest.is_none() {
        buckets.iter().for_each(|(id, _)| limits.charge(id, amount(id) as i64, now_ms));
    }
    for (names, counts_tokens) in HEADERS.iter().zip([false, true]) {
        let ids = buckets.iter().filter(|(id, _)| id.counts_tokens == counts_tokens);
        let tightest = ids.filter_map(|(id, _)| limits.read(id)).min_by_key(|it| it.remaining);
        if let Some(Reading { limit, remaining, reset_ms }) = tightest {
            let reset = HeaderValue::try_from(duration(reset_ms)).expect("a duration is ASCII");
            headers.extend(names.iter().cloned().zip([limit.into(), remaining.into(), reset]));
        }
    }
    if let Some((wait_ms, id, limit)) = longest {
        let unit = if id.counts_tokens { "tokens" } else { "requests" };
        let team = id.tenant.strip_prefix('@').map(|team| format!("team {team} is limited"));
        let owner = match (id.key, id.model.is_empty()) {
            (0, false) => "the model is rationed",
            (0, true) => team.as_deref().unwrap_or("the account is limited"),
            _ => "the API key is limited",
        };
        let message =
            format!("{owner} to {limit} {unit} per minute; try again in {}", duration(wait_ms));
        let failure = Failure::new(429, "rate_limit_exceeded", message);
        return Err(failure.retry_after(Duration::from_millis(wait_ms)));
    }
    buckets.retain(|(id, _)| id.counts_tokens);
    Ok(buckets)
}

/// The buckets that apply to a request, with their limits.
fn buckets(caller: &Caller, model: &Model, route: Route) -> Vec<(BucketId, u64)> {
    let mut buckets = Vec::new();
    let mut add = |limits: &RateLimits, id: BucketId| {
        buckets.extend(limits.requests_per_minute.map(|limit| (id.clone(), limit)));
        let tokens = limits.tokens_per_minute.filter(|_| route != Route::CountTokens);
        buckets.extend(tokens.map(|limit| (BucketId { counts_tokens: true, ..id }, limit)));
    };
    if let Some(limits) = &caller.key.limits {
        add(limits, BucketId { key: caller.key.id, ..BucketId::default() });
    }
    let TokenLimits { requests_per_minute, tokens_per_minute, .. } = caller.limits();
    if requests_per_minute.or(tokens_per_minute).is_some() {
        let id = BucketId { tenant: caller.key.tenant.clone(), ..BucketId::default() };
        add(&RateLimits { requests_per_minute, tokens_per_minute }, id);
    }
    for team in &caller.key.teams {
        add(
            &team.limits.unwrap_or_default(),
            BucketId { tenant: format!("@{}", team.name), ..BucketId::default() },
        );
    }
    if let Some(limits) = &model.row.ration {
        // A ration does not take away throughput that the buyer has reserved.
        let reserved = model.row.reserved.get(&caller.key.tenant).copied().unwrap_or(0);
        let tokens_per_minute = limits.tokens_per_minute.map(|limit| limit.max(reserved));
        let limits = RateLimits { tokens_per_minute, ..*limits };
        let (tenant, model) = (caller.key.tenant.clone(), model.row.name.clone());
        add(&limits, BucketId { tenant, model, ..BucketId::default() });
    }
    buckets
}

/// A duration as OpenAI writes it: `12ms`, `7s` or `6m0s`.
fn duration(ms: u64) -> String {
    match ms.div_ceil(1_000) {
        _ if ms < 1_000 => format!("{ms}ms"),
        seconds @ ..60 => format!("{seconds}s"),
        seconds => format!("{}m{}s", seconds / 60, seconds % 60),
    }
}
