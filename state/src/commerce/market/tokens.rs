//! The prices, rations and billed amounts of hosted models. Requires cluster version 4.
//!
//! A price is in millionths of a dollar per million tokens, so a token count times a price is an exact number of
//! trillionths of a dollar (picos). Amounts stay in picos until an invoice rounds each of its rows once.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    commerce::market::Market,
    model::{FieldError, KeyId, RateLimits, Since, Unit, rules},
};

pub(crate) const PICOS_PER_MICRO: u128 = 1_000_000;
/// The highest price: $10,000 per million tokens.
const MAX_RATE_MICROS: u64 = 10_000_000_000;
const WHOLE_BASIS_POINTS: u32 = 10_000;

/// The price of a hosted model from a certain time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenPrice {
    /// The model.
    pub model: String,
    /// The prices of the default tier.
    pub rates: TokenRates,
    /// The discount of the flex tier and of batches. 100 basis points are 1%.
    pub flex_discount_basis_points: u32,
    /// When the price takes effect. Apply replaces a time in the past with the current time.
    pub from_ms: u64,
    /// Whether the model is no longer for sale from that time.
    pub is_withdrawn: bool,
}

/// Prices per million tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRates {
    /// The price of input tokens.
    pub input_micros: u64,
    /// The price of input tokens that are served from a prompt cache.
    pub cached_micros: u64,
    /// The price of output tokens.
    pub output_micros: u64,
}

/// Numbers of requests and tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenCounts {
    /// The number of requests.
    pub requests: u64,
    /// The input tokens that were not served from a prompt cache.
    pub input_tokens: u64,
    /// The input tokens that were served from a prompt cache.
    pub cached_tokens: u64,
    /// The output tokens that clients received.
    pub output_tokens: u64,
}

/// A type of token that has its own price.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TokenType {
    /// See [`TokenCounts::input_tokens`].
    Input,
    /// See [`TokenCounts::cached_tokens`].
    Cached,
    /// See [`TokenCounts::output_tokens`].
    Output,
}

/// The use of one model by one key in one hour, in one tier and at one price.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenSum {
    /// The start of the hour.
    pub from_ms: u64,
    /// The model.
    pub model: String,
    /// The key.
    pub key: KeyId,
    /// The name of the key. It is empty if the key no longer existed when its use was reported.
    pub key_name: String,
    /// Whether the requests used the flex tier.
    pub is_flex: bool,
    /// The requests and tokens.
    pub counts: TokenCounts,
    /// The prices before the tier's discount.
    pub list: TokenRates,
    /// The prices after the tier's discount.
    pub price: TokenRates,
    /// Whether the requests were lines of batches.
    pub is_batch: Since<5, bool>,
}

/// The tokens of one type that one key used at one price.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenCharge {
    /// The model.
    pub model: String,
    /// The key.
    pub key: KeyId,
    /// Whether the requests used the flex tier.
    pub is_flex: bool,
    /// Whether the requests were lines of batches.
    pub is_batch: bool,
    /// The type of the tokens.
    pub token_type: TokenType,
    /// The price per million tokens before the tier's discount.
    pub list_million_micros: u64,
    /// The price per million tokens after the tier's discount.
    pub million_micros: u64,
    /// The number of tokens.
    pub count: u64,
}

/// The operator's limits for all API keys of a buyer together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenLimits {
    /// The per-minute limits.
    pub rates: RateLimits,
    /// The number of requests in progress. `None` means that there is no limit.
    pub concurrency: Option<u64>,
    /// The buyer's share of an overloaded model, relative to other buyers.
    pub weight: u32,
    /// The total size of the buyer's batch files. `None` selects the default.
    pub storage_mib: Since<6, Option<u64>>,
    /// Whether the buyer cannot upload files or run batches.
    pub batches_are_off: Since<6, bool>,
}

impl Default for TokenLimits {
    fn default() -> Self {
        TokenLimits {
            rates: RateLimits::default(),
            concurrency: None,
            weight: 1,
            storage_mib: Since(None),
            batches_are_off: Since(false),
        }
    }
}

impl TokenLimits {
    pub(crate) fn validate(&self) -> Result<(), FieldError> {
        self.rates.validate()?;
        rules::range("concurrency", self.concurrency.unwrap_or(1), 1, 1_000_000)?;
        rules::range("storage_mib", self.storage_mib.unwrap_or(0), 0, 1 << 40)?;
        rules::range("weight", self.weight.into(), 1, 1_000)
    }
}

/// The name of a service tier on invoices and in exports.
pub fn tier_name(is_flex: bool, is_batch: bool) -> &'static str {
    match (is_flex, is_batch) {
        (_, true) => "batch",
        (true, _) => "flex",
        _ => "default",
    }
}

impl TokenPrice {
    /// The prices of a tier. A discounted price is rounded down.
    pub fn rates_of(&self, is_discounted: bool) -> TokenRates {
        let discount = if is_discounted { self.flex_discount_basis_points } else { 0 };
        let paid = u64::from(WHOLE_BASIS_POINTS - discount);
        let [input_micros, cached_micros, output_micros] =
            self.rates.by_type().map(|micros| micros * paid / u64::from(WHOLE_BASIS_POINTS));
        TokenRates { input_micros, cached_micros, output_micros }
    }

    pub(crate) fn validate(&self) -> Result<(), FieldError> {
        rules::model_name("model", &self.model)?;
        for (token_type, micros) in TokenType::ALL.into_iter().zip(self.rates.by_type()) {
            rules::bounds(token_type.as_str(), Unit::MicroDollar, micros, 0, MAX_RATE_MICROS)?;
        }
        let discount = self.flex_discount_basis_points.into();
        rules::range("flex_discount_basis_points", discount, 0, WHOLE_BASIS_POINTS.into())
    }
}

impl TokenRates {
    /// The exact cost of tokens, in trillionths of a dollar.
    pub fn picos(&self, counts: &TokenCounts) -> u128 {
        let pairs = self.by_type().into_iter().zip(counts.by_type());
        pairs.map(|(micros, count)| u128::from(micros) * u128::from(count)).sum()
    }

    fn by_type(&self) -> [u64; 3] {
        [self.input_micros, self.cached_micros, self.output_micros]
    }
}

impl TokenCounts {
    pub(crate) fn add(&mut self, more: &TokenCounts) {
        self.requests = self.requests.saturating_add(more.requests);
        self.input_tokens = self.input_tokens.saturating_add(more.input_tokens);
        self.cached_tokens = self.cached_tokens.saturating_add(more.cached_tokens);
        self.output_tokens = self.output_tokens.saturating_add(more.output_tokens);
    }

    /// Removes as much of `unwanted` as there is, and lowers `unwanted` by that.
    pub(crate) fn take(&mut self, unwanted: &mut TokenCounts) {
        for (have, want) in [
            (&mut self.requests, &mut unwanted.requests),
            (&mut self.input_tokens, &mut unwanted.input_tokens),
            (&mut self.cached_tokens, &mut unwanted.cached_tokens),
            (&mut self.output_tokens, &mut unwanted.output_tokens),
        ] {
            let taken = (*have).min(*want);
            (*have, *want) = (*have - taken, *want - taken);
        }
    }

    /// The token counts, in the order of [`TokenType::ALL`].
    pub(crate) fn by_type(&self) -> [u64; 3] {
        [self.input_tokens, self.cached_tokens, self.output_tokens]
    }
}

impl TokenType {
    /// All types.
    pub const ALL: [TokenType; 3] = [TokenType::Input, TokenType::Cached, TokenType::Output];

    /// The word used on invoices and in exports.
    pub fn as_str(self) -> &'static str {
        match self {
            TokenType::Input => "input",
            TokenType::Cached => "cached",
            TokenType::Output => "output",
        }
    }
}

impl TokenSum {
    /// The exact cost, in trillionths of a dollar.
    pub fn picos(&self) -> u128 {
        self.price.picos(&self.counts)
    }

    /// One charge for each type of token that was used.
    pub(crate) fn charges(&self) -> impl Iterator<Item = TokenCharge> {
        let charge = |token_type: TokenType| TokenCharge {
            model: self.model.clone(),
            key: self.key,
            is_flex: self.is_flex,
            is_batch: *self.is_batch,
            token_type,
            list_million_micros: self.list.by_type()[token_type as usize],
            million_micros: self.price.by_type()[token_type as usize],
            count: self.counts.by_type()[token_type as usize],
        };
        TokenType::ALL.map(charge).into_iter().filter(|charge| charge.count > 0)
    }
}

impl Market {
    /// The price of a model at a time. `None` if the model has no price then, or is withdrawn.
    pub fn token_price(&self, model: &str, at_ms: u64) -> Option<&TokenPrice> {
        let (_, price) = latest(self.token_prices.get(model)?, |price| price.from_ms <= at_ms)?;
        Some(price).filter(|price| !price.is_withdrawn)
    }

    /// All token prices by model, each with its state: `current`, `coming` or `past`.
    pub fn token_price_list(
        &self,
        now_ms: u64,
    ) -> impl Iterator<Item = (&TokenPrice, &'static str)> {
        self.token_prices.values().flat_map(move |prices| {
            let current = latest(prices, |price| price.from_ms <= now_ms).map(|(at, _)| at);
            prices.iter().enumerate().map(move |(at, price)| {
                let replaces = |later: &TokenPrice| later.from_ms == price.from_ms;
                let is_coming = price.from_ms > now_ms && !prices[at + 1..].iter().any(replaces);
                let state = if is_coming { "coming" } else { "past" };
                (price, if current == Some(at) { "current" } else { state })
            })
        })
    }

    /// The price of tokens that were served at `at_ms`, and its position among the model's prices.
    ///
    /// An answer can outlast the withdrawal of its model, and then costs the last price before the withdrawal. A
    /// gateway's estimate of the time can precede the model's first price, which then applies.
    pub(crate) fn billed_price(&self, model: &str, at_ms: u64) -> Option<(usize, &TokenPrice)> {
        let prices = self.token_prices.get(model)?;
        let sold = prices.iter().filter(|price| !price.is_withdrawn);
        let at_ms = at_ms.max(sold.map(|price| price.from_ms).min()?);
        latest(prices, |price| price.from_ms <= at_ms && !price.is_withdrawn)
    }
}

/// The price that takes effect last. Of two prices for the same time, the one that was set later wins.
fn latest(
    prices: &[TokenPrice],
    counts: impl Fn(&TokenPrice) -> bool,
) -> Option<(usize, &TokenPrice)> {
    let counted = prices.iter().enumerate().filter(|(_, price)| counts(price));
    counted.max_by_key(|(_, price)| price.from_ms)
}
