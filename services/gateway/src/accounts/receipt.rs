//! The contents of a receipt, and the forms in which the store and clients receive it.

use jiff::Timestamp;
use rowen_api::v1::TokenCounts;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{pricing::tariff::dollars, request_id::RequestId, route::Route};

/// A receipt as it is stored. Only append fields, because gateways of several releases share a store.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Receipt {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    /// The start of the request, or of the month in which it was billed if that is later.
    #[prost(uint64, tag = "2")]
    pub(crate) unix_ms: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) key: u64,
    #[prost(string, tag = "4")]
    pub(crate) model: String,
    #[prost(string, tag = "5")]
    pub(crate) route: String,
    #[prost(string, tag = "6")]
    pub(crate) tier: String,
    #[prost(string, tag = "7")]
    pub(crate) outcome: String,
    /// The input, cached and output tokens. Only a difference in an export can be negative.
    #[prost(int64, repeated, tag = "8")]
    pub(crate) tokens: Vec<i64>,
    /// The price of one token of each type, in trillionths of a dollar.
    #[prost(uint64, repeated, tag = "9")]
    pub(crate) rates: Vec<u64>,
    #[prost(uint64, tag = "10")]
    pub(crate) latency_ms: u64,
    #[prost(uint64, tag = "11")]
    pub(crate) duration_ms: u64,
    #[prost(bool, tag = "12")]
    pub(crate) is_estimated: bool,
    /// The revision of the instance that answered.
    #[prost(string, tag = "13")]
    pub(crate) revision: String,
}

/// The contents of one object. Two encoded segments that are concatenated form one segment.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Segment {
    #[prost(message, repeated, tag = "1")]
    pub(crate) receipts: Vec<Receipt>,
}

/// How a billed request ended.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ending {
    Completed,
    Disconnected,
    Interrupted,
    OutOfFunds,
    /// The month ended during the request, whose other tokens are on a second receipt.
    Continued,
}

/// The part of a receipt that changes while its request runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Draft {
    pub(crate) id: RequestId,
    pub(crate) route: Route,
    pub(crate) unix_ms: u64,
    pub(crate) counts: TokenCounts,
    pub(crate) ending: Ending,
    pub(crate) is_estimated: bool,
    pub(crate) revision: Option<u64>,
    pub(crate) started: Instant,
    pub(crate) first_output: Option<Instant>,
    pub(crate) ended: Option<Instant>,
}

impl Ending {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Ending::Completed => "completed",
            Ending::Disconnected => "disconnected",
            Ending::Interrupted => "interrupted",
            Ending::OutOfFunds => "out_of_funds",
            Ending::Continued => "continued",
        }
    }
}

impl Draft {
    pub(crate) fn new(id: RequestId, route: Route) -> Draft {
        Draft {
            id,
            route,
            unix_ms: id.unix_ms(),
            counts: TokenCounts::default(),
            ending: Ending::Disconnected,
            is_estimated: false,
            revision: None,
            started: Instant::now(),
            first_output: None,
            ended: None,
        }
    }

    pub(crate) fn note_output(&mut self) {
        self.first_output.get_or_insert_with(Instant::now);
    }

    /// Keeps the time that counting takes afterward out of the duration.
    pub(crate) fn note_end(&mut self) {
        self.ended.get_or_insert_with(Instant::now);
    }

    pub(crate) fn receipt(self, key: u64, model: &str, tier: &str, rates: [u128; 3]) -> Receipt {
        let TokenCounts { input_tokens, cached_tokens, output_tokens, .. } = self.counts;
        let ended = self.ended.unwrap_or_else(Instant::now);
        let until = |at: Instant| at.min(ended).duration_since(self.started).as_millis() as u64;
        Receipt {
            id: self.id.header(),
            unix_ms: self.unix_ms,
            key,
            model: model.into(),
            route: self.route.path().into(),
            tier: tier.into(),
            outcome: self.ending.as_str().into(),
            tokens: [input_tokens, cached_tokens, output_tokens].map(|it| it as i64).into(),
            rates: rates.map(|it| it as u64).into(),
            latency_ms: until(self.first_output.unwrap_or(ended)),
            duration_ms: until(ended),
            is_estimated: self.is_estimated,
            revision: self.revision.map(rowen_api::revision_name).unwrap_or_default(),
        }
    }
}

impl Receipt {
    /// The count and the price of each type of token.
    pub(crate) fn charges(&self) -> [(i64, u64); 3] {
        [0, 1, 2].map(|at| (*self.tokens.get(at).unwrap_or(&0), *self.rates.get(at).unwrap_or(&0)))
    }

    /// The cost in trillionths of a dollar.
    pub(crate) fn picos(&self) -> i128 {
        let costs = self.charges().map(|(count, rate)| i128::from(count) * i128::from(rate));
        costs.into_iter().fold(0, i128::saturating_add)
    }

    /// The fields for clients, in the order of an export's columns. Amounts are strings, so that they stay exact.
    pub(crate) fn fields(&self, picos: i128) -> [(&'static str, Value); 18] {
        let [input, cached, output] = self.charges();
        let per_million = |(_, rate): (i64, u64)| json!(dollars(u128::from(rate) * 1_000_000));
        let time = Timestamp::from_millisecond(self.unix_ms as i64).unwrap_or_default();
        let sign = if picos < 0 { "-" } else { "" };
        [
            ("id", json!(self.id)),
            ("time", json!(format!("{time:.3}"))),
            ("key", json!(self.key)),
            ("model", json!(self.model)),
            ("route", json!(self.route)),
            ("tier", json!(self.tier)),
            ("outcome", json!(self.outcome)),
            ("input_tokens", json!(input.0)),
            ("cached_tokens", json!(cached.0)),
            ("output_tokens", json!(output.0)),
            ("input_price", per_million(input)),
            ("cached_price", per_million(cached)),
            ("output_price", per_million(output)),
            ("cost", json!(format!("{sign}{}", dollars(picos.unsigned_abs())))),
            ("latency_ms", json!(self.latency_ms)),
            ("duration_ms", json!(self.duration_ms)),
            ("is_estimated", json!(self.is_estimated)),
            ("revision", json!(self.revision)),
        ]
    }

    pub(crate) fn to_json(&self) -> Value {
        Value::from_iter(self.fields(self.picos()))
    }
}
