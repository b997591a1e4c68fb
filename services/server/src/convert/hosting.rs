//! Converts API keys, token prices, rate limits and usage reports.

use rowen_api::v1;
use rowen_state::{
    commerce::{
        hosting::{ApiKey, Budget, BudgetPeriod, KeyChange, TokenReport, TokenUse},
        market::{RateLimits, TokenCharge, TokenCounts, TokenPrice, TokenRates, tier_name},
    },
    model::{FieldError, KeyId},
};

pub(crate) fn token_price_from_proto(price: v1::TokenPrice) -> TokenPrice {
    let v1::TokenPrice { input_micros, cached_micros, output_micros, .. } = price;
    TokenPrice {
        model: price.model,
        rates: TokenRates { input_micros, cached_micros, output_micros },
        flex_discount_basis_points: price.flex_discount_basis_points,
        from_ms: price.from_unix_ms,
        is_withdrawn: price.is_withdrawn,
    }
}

pub(crate) fn token_price_to_proto(price: &TokenPrice, state: &str) -> v1::TokenPrice {
    v1::TokenPrice {
        model: price.model.clone(),
        input_micros: price.rates.input_micros,
        cached_micros: price.rates.cached_micros,
        output_micros: price.rates.output_micros,
        flex_discount_basis_points: price.flex_discount_basis_points,
        from_unix_ms: price.from_ms,
        is_withdrawn: price.is_withdrawn,
        state: state.into(),
    }
}

pub(crate) fn limits_from_proto(limits: v1::RateLimits) -> RateLimits {
    let v1::RateLimits { requests_per_minute, tokens_per_minute } = limits;
    RateLimits { requests_per_minute, tokens_per_minute }
}

pub(crate) fn limits_to_proto(limits: RateLimits) -> v1::RateLimits {
    let RateLimits { requests_per_minute, tokens_per_minute } = limits;
    v1::RateLimits { requests_per_minute, tokens_per_minute }
}

fn budget_from_proto(budget: v1::Budget) -> Result<Budget, FieldError> {
    let period = BudgetPeriod::ALL.into_iter().find(|period| period.as_str() == budget.period);
    let unknown = || FieldError::new("budget.period", "is not a budget period", "use day or month");
    Ok(Budget { amount_micros: budget.amount_micros, period: period.ok_or_else(unknown)? })
}

pub(crate) fn budget_to_proto(budget: Budget) -> v1::Budget {
    v1::Budget { amount_micros: budget.amount_micros, period: budget.period.as_str().into() }
}

pub(crate) fn key_change_from_proto(
    settings: Option<v1::KeySettings>,
) -> Result<KeyChange, FieldError> {
    let settings = settings.unwrap_or_default();
    let budget = settings.budget.map(|set| set.budget.map(budget_from_proto).transpose());
    Ok(KeyChange {
        models: settings.models.map(|list| list.names),
        sites: settings.sites.map(|list| list.names),
        requests_per_minute: settings.requests_per_minute.map(|limit| limit.value),
        tokens_per_minute: settings.tokens_per_minute.map(|limit| limit.value),
        budget: budget.transpose()?,
        expires_ms: settings.expires_unix_ms.map(|limit| limit.value),
        no_wait: settings.no_wait.into(),
        inference_only: settings.inference_only.into(),
    })
}

pub(crate) fn key_to_proto(key: &ApiKey, now_ms: u64) -> v1::ApiKey {
    let TokenCounts { requests, input_tokens, cached_tokens, output_tokens } = key.used;
    v1::ApiKey {
        id: key.id.0,
        name: key.name.clone(),
        tenant: if key.team.is_some() { String::new() } else { key.tenant.clone() },
        team: key.team.as_ref().map(|team| team.name().to_owned()).unwrap_or_default(),
        ends_unix_ms: key.team.as_ref().and_then(|team| team.ends_ms),
        state: key.state(now_ms).as_str().into(),
        hint: key.hint.clone(),
        models: key.models.clone(),
        sites: key.sites.clone(),
        limits: Some(limits_to_proto(key.limits)),
        budget: key.budget.map(budget_to_proto),
        created_unix_ms: key.created_ms,
        expires_unix_ms: key.expires_ms,
        last_used_unix_ms: key.last_used_ms,
        spent_today_micros: key.spent_micros(BudgetPeriod::Day, now_ms),
        spent_month_micros: key.spent_micros(BudgetPeriod::Month, now_ms),
        used: Some(v1::TokenCounts { requests, input_tokens, cached_tokens, output_tokens }),
        member: key.member.0.clone().unwrap_or_default(),
        no_wait: *key.no_wait,
        inference_only: *key.inference_only,
    }
}

pub(crate) fn report_from_proto(report: v1::ReportTokensRequest) -> TokenReport {
    let line = |line: v1::TokenUse| {
        let v1::TokenCounts { requests, input_tokens, cached_tokens, output_tokens } =
            line.counts.unwrap_or_default();
        TokenUse {
            key: KeyId(line.key),
            tenant: line.tenant,
            model: line.model,
            is_flex: line.is_flex,
            priced_ms: line.priced_unix_ms.into(),
            counts: TokenCounts { requests, input_tokens, cached_tokens, output_tokens },
        }
    };
    TokenReport {
        gateway: report.gateway,
        number: report.number,
        at_ms: report.unix_ms,
        lines: report.lines.into_iter().map(line).collect(),
        refunds: Vec::from_iter(report.refunds.into_iter().map(line)).into(),
    }
}

pub(super) fn charge_to_proto(charge: TokenCharge) -> v1::TokenCharge {
    v1::TokenCharge {
        model: charge.model,
        key: charge.key.0,
        token_type: charge.token_type.as_str().into(),
        tier: tier_name(charge.is_flex, charge.is_batch).into(),
        count: charge.count,
        list_million_micros: charge.list_million_micros,
        million_micros: charge.million_micros,
    }
}
