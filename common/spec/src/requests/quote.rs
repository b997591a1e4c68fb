//! The request for a quote.

use clap::Args;
use rowen_api::v1;
use schemars::JsonSchema;
use serde::Deserialize;

use super::value::{Shape, Span, Time, lease_kind, ms, unix_ms};
use crate::Problem;

/// The lease to quote. Specify either `shape` or `gpus`.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct QuoteRequest {
    /// Nodes to lease, for example 4xnode, 1xblock or 1xsite.
    ///
    /// Add :NODES to lease part of each domain. For example, 2xblock:32 leases 32 nodes in each of two blocks.
    #[arg(long, value_name = "COUNTxLEVEL[:NODES]", required_unless_present = "gpus")]
    shape: Option<Shape>,
    /// Number of GPUs to lease instead of a shape, rounded up to whole nodes.
    #[arg(long, value_name = "N", conflicts_with = "shape", value_parser = clap::value_parser!(u32).range(1..))]
    gpus: Option<u32>,
    /// Duration of the lease.
    #[arg(long = "for", value_name = "TIME")]
    duration: Span,
    /// Kind of lease: spot, on-demand or reserved [default: on-demand]
    ///
    /// With a start time, the default is reserved. With a grace period, the default is spot.
    #[arg(long, value_name = "KIND", value_parser = lease_kind)]
    kind: Option<String>,
    /// GPU model [default: the cheapest available]
    #[arg(long = "model", value_name = "MODEL")]
    gpu_model: Option<String>,
    /// Grace period of a spot lease [default: the longest that has a price]
    #[arg(long, value_name = "TIME")]
    notice: Option<Span>,
    /// Start time, for example 22:00, 2026-12-24 08:00 (both UTC), 22:00[Europe/Berlin] or +2h.
    #[arg(long, value_name = "TIME")]
    start: Option<Time>,
    /// Choose the cheapest start time that is no later than this time.
    #[arg(long, value_name = "TIME", conflicts_with = "start")]
    before: Option<Time>,
    /// Repeat at this interval, measured from start to start, for example 1d or 7d.
    #[arg(long, value_name = "TIME", requires = "times")]
    every: Option<Span>,
    /// Total number of windows of a repeating lease.
    #[arg(long, value_name = "N", requires = "every")]
    times: Option<u32>,
    /// Maximum price per GPU-hour that you accept [default: no limit]
    #[arg(long = "max", value_name = "DOLLARS", value_parser = crate::price)]
    #[schemars(range(min = 1))]
    max_gpu_hour_micros: Option<u64>,
    /// Site of the nodes [default: the cheapest available]
    #[arg(long, value_name = "SITE")]
    site: Option<String>,
}

impl QuoteRequest {
    /// Converts the request.
    pub fn message(self) -> Result<v1::GetQuoteRequest, Problem> {
        if self.shape.is_some() == self.gpus.is_some() {
            return Err(Problem::new("body", "specify either `shape` or `gpus`"));
        }
        if self.start.is_some() && self.before.is_some() {
            return Err(Problem::new("before", "cannot be combined with `start`"));
        }
        if self.every.is_some() != self.times.is_some() {
            return Err(Problem::new(
                "body",
                "a repeating lease requires both `every` and `times`",
            ));
        }
        Ok(v1::GetQuoteRequest {
            shape: self.shape.and_then(|shape| shape.0),
            gpus: self.gpus.unwrap_or(0),
            duration_ms: self.duration.0,
            kind: self.kind.unwrap_or_default(),
            gpu_model: self.gpu_model.unwrap_or_default(),
            notice_ms: ms(self.notice),
            start_unix_ms: unix_ms(self.start),
            before_unix_ms: unix_ms(self.before),
            every_ms: ms(self.every),
            times: self.times.unwrap_or(0),
            site: self.site.unwrap_or_default(),
            max_gpu_hour_micros: max_price(self.max_gpu_hour_micros)?,
        })
    }
}

/// Rejects a maximum price of 0, which the RPCs read as any price.
pub fn max_price(micros: Option<u64>) -> Result<u64, Problem> {
    match micros {
        Some(0) => Err(Problem::new(
            "max_gpu_hour_micros",
            "must be at least 1; omit it to accept any price",
        )),
        micros => Ok(micros.unwrap_or(0)),
    }
}
