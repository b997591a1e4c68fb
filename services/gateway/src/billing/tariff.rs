//! Prices the tokens of one request, and writes amounts for clients. Amounts are in trillionths of a dollar.

use rowen_api::v1::TokenCounts;

use crate::{
    billing::{ledger::cost, usage::Usage},
    json::Object,
};

/// The terms at which a request is billed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tariff {
    /// The prices of one input, cached and output token.
    pub(crate) rates: [u128; 3],
    /// Whether the whole prompt is billed as cached, because an instance failed before it reported the cached part.
    pub(crate) is_forgiven: bool,
}

impl Tariff {
    /// Whether a cached token costs less than an input token.
    pub(crate) fn has_cache_discount(self) -> bool {
        self.rates[1] < self.rates[0]
    }

    /// The tokens of `usage` that `billed` does not include.
    pub(crate) fn unbilled(self, usage: Usage, billed: &TokenCounts) -> TokenCounts {
        let prompt = usage.prompt.saturating_sub(billed.input_tokens + billed.cached_tokens);
        let cached = if self.is_forgiven { usage.prompt } else { usage.cached.unwrap_or(0) };
        let cached_tokens = cached.saturating_sub(billed.cached_tokens).min(prompt);
        TokenCounts {
            requests: 1 - billed.requests,
            input_tokens: prompt - cached_tokens,
            cached_tokens,
            output_tokens: usage.output.saturating_sub(billed.output_tokens),
        }
    }

    /// Adds the cost of `usage` to the member `usage` of a response or an event, and returns it.
    pub(crate) fn add_cost(self, usage: Usage, response: &mut Object<'_>) -> Option<String> {
        let amount = dollars(cost(&self.unbilled(usage, &TokenCounts::default()), self.rates));
        let mut counts = response.object("usage")?;
        counts.set("cost", amount.as_str());
        let text = counts.text();
        response.set("usage", text);
        Some(amount)
    }
}

/// An amount as an exact decimal number of dollars.
pub(crate) fn dollars(picos: u128) -> String {
    let mut text = format!("{}.{:012}", picos / 10_u128.pow(12), picos % 10_u128.pow(12));
    text.truncate(text.trim_end_matches('0').trim_end_matches('.').len());
    text
}
