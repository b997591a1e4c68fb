//! The request that changes the rules of the market.

use clap::Args;
use rowen_api::v1;
use schemars::JsonSchema;
use serde::Deserialize;

use super::value::{Setting, Span, cleared, gpus, limit, without_defaults};

/// Rules of the market. Omitted rules keep their values. In JSON, null removes a limit.
#[derive(Clone, Debug, Default, Args, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(transform = without_defaults)]
pub struct RulesRequest {
    /// Seller name on invoices [default: Rowen]
    #[arg(long, value_name = "NAME")]
    seller: Option<String>,
    /// Time limit of the provisioning hook, `hand_over` [default: 1m]
    ///
    /// Nodes are closed to other workloads this long before a lease starts.
    #[arg(long, value_name = "TIME")]
    hand_over: Option<Span>,
    /// Time limit of the deprovisioning hook, `hand_back` [default: 1m]
    ///
    /// A gang waits at most this long for a node to be deprovisioned.
    #[arg(long, value_name = "TIME")]
    hand_back: Option<Span>,
    /// Whether the provisioning hook removes Rowen's agent [default: false]
    ///
    /// If true, a leased node that stops sending heartbeats is not considered failed.
    #[arg(long, value_name = "true|false")]
    removes_agent: Option<bool>,
    /// Replace a leased node after it has been down for this long [default: 15m]
    #[arg(long, value_name = "TIME")]
    replace_after: Option<Span>,
    /// Minimum price per GPU-hour, after all discounts [default: 0]
    #[arg(long = "floor", value_name = "DOLLARS", value_parser = crate::dollars)]
    floor_micros: Option<u64>,
    /// Maximum total GPUs in current and future leases, or `all` [default: all]
    #[arg(long, value_name = "GPUS", value_parser = gpus)]
    #[serde(deserialize_with = "cleared")]
    max_gpus: Option<Setting<u64>>,
    /// Retention period of billing records [default: 3653d]
    #[arg(long, value_name = "TIME")]
    keep: Option<Span>,
    /// Queue in which buyers may run jobs without a lease, at the on-demand price [default: none]
    ///
    /// Pass an empty name to unset the queue.
    #[arg(long, value_name = "QUEUE")]
    queue: Option<String>,
    /// Longest grace period of a buyer's job in that queue [default: 5m]
    #[arg(long, value_name = "TIME")]
    max_notice: Option<Span>,
    /// Minimum term of a lease [new clusters: 10m].
    #[arg(long, value_name = "TIME")]
    min_term: Option<Span>,
    /// Maximum term of a lease, or `none` [new clusters: 366d].
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "cleared")]
    max_term: Option<Setting<Span>>,
    /// How far ahead a reserved lease may start, or `none` [new clusters: 90d].
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "cleared")]
    max_start: Option<Setting<Span>>,
    /// Nodes that are for sale, such as 'n[1-64]', or `all` [default: all].
    #[arg(long, value_name = "NODES")]
    nodes: Option<String>,
    /// Like --max-gpus, for spot leases [default: all].
    #[arg(long, value_name = "GPUS", value_parser = gpus)]
    #[serde(deserialize_with = "cleared")]
    max_spot_gpus: Option<Setting<u64>>,
    /// Like --max-gpus, for on-demand leases [default: all].
    #[arg(long, value_name = "GPUS", value_parser = gpus)]
    #[serde(deserialize_with = "cleared")]
    max_on_demand_gpus: Option<Setting<u64>>,
    /// Like --max-gpus, for reserved leases [default: all].
    #[arg(long, value_name = "GPUS", value_parser = gpus)]
    #[serde(deserialize_with = "cleared")]
    max_reserved_gpus: Option<Setting<u64>>,
    /// Require operator approval for leases that cost more than this, or `none` [new clusters: 100000].
    #[arg(long = "approval-above", value_name = "DOLLARS", value_parser = amount_limit)]
    #[serde(deserialize_with = "cleared")]
    approval_above_micros: Option<Setting<u64>>,
    /// Whether on-demand and reserved sales leave room for the demand forecast [new clusters: true].
    #[arg(long, value_name = "true|false")]
    forecast: Option<bool>,
    /// Apply a new cluster's term, start, approval and forecast rules; other options override them.
    #[arg(long)]
    recommended: bool,
    /// A line below the seller name on invoices, such as an address or bank account (repeat for each line).
    #[arg(long, value_name = "LINE")]
    seller_address: Option<Vec<String>>,
    /// Time from the end of a month until its invoice is due [default: 30d].
    #[arg(long, value_name = "TIME")]
    payment_term: Option<Span>,
    /// Whether purchases and extensions are disabled.
    #[arg(skip)]
    closed: Option<bool>,
}

impl RulesRequest {
    /// Converts the request.
    pub fn message(self, request: Option<v1::RequestId>) -> v1::SetRulesRequest {
        let ms = |span: Option<Span>| span.map(|span| span.0);
        let time_limit = |Setting(span)| v1::Limit { value: ms(span) };
        let rules = v1::MarketRules {
            seller: self.seller,
            hand_over_ms: ms(self.hand_over),
            hand_back_ms: ms(self.hand_back),
            removes_agent: self.removes_agent,
            replace_after_ms: ms(self.replace_after),
            floor_micros: self.floor_micros,
            max_gpus: self.max_gpus.and_then(|gpus| gpus.0),
            keep_ms: ms(self.keep),
            queue: self.queue,
            closed: self.closed,
            min_term_ms: ms(self.min_term),
            max_term_ms: self.max_term.map(time_limit),
            max_start_ms: self.max_start.map(time_limit),
            nodes: self.nodes.map(|list| if list == "all" { String::new() } else { list }),
            max_spot_gpus: limit(self.max_spot_gpus),
            max_on_demand_gpus: limit(self.max_on_demand_gpus),
            max_reserved_gpus: limit(self.max_reserved_gpus),
            approval_above_micros: limit(self.approval_above_micros),
            uses_forecast: self.forecast,
            seller_address: self.seller_address.map(|lines| lines.join("\n")),
            payment_term_ms: ms(self.payment_term),
            max_notice_ms: ms(self.max_notice),
        };
        let no_max_gpus = self.max_gpus.is_some_and(|gpus| gpus.0.is_none());
        v1::SetRulesRequest {
            request,
            rules: Some(rules),
            no_max_gpus,
            recommended: self.recommended,
        }
    }
}

fn amount_limit(text: &str) -> Result<Setting<u64>, String> {
    Ok(Setting(
        (!crate::arguments::is_no_limit(text))
            .then(|| crate::arguments::amount(text))
            .transpose()?,
    ))
}
