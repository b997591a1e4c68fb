//! The request for a reservation.

use clap::Args;
use rowen_api::v1;
use schemars::JsonSchema;
use serde::Deserialize;

use super::value::{Shape, Span, Time, ms, unix_ms};
use crate::Problem;

/// A reservation. Specify either `shape` or `nodes`.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReservationRequest {
    /// Name of the reservation.
    #[arg(value_name = "NAME")]
    name: String,
    /// Queue to reserve the nodes for.
    ///
    /// Without a queue or a tenant, the nodes are taken out of service for maintenance.
    #[arg(long, value_name = "QUEUE")]
    queue: Option<String>,
    /// Reserve the nodes for this tenant's queue, instead of naming the queue.
    #[arg(long, value_name = "TENANT", conflicts_with = "queue")]
    tenant: Option<String>,
    /// Topology domains to reserve, for example 2xnvlink or 1xblock.
    ///
    /// Add :NODES to reserve part of each domain. For example, 2xblock:32 reserves 32 nodes in each of two blocks.
    #[arg(long, value_name = "COUNTxLEVEL[:NODES]", required_unless_present = "nodes")]
    shape: Option<Shape>,
    /// Reserve exactly these nodes, for example n[1-4],n9.
    #[arg(long, value_name = "NODES", conflicts_with = "shape")]
    nodes: Option<String>,
    /// Start time [default: as soon as possible]
    ///
    /// For example: 22:00, 2026-12-24 08:00 (both UTC), 22:00[Europe/Berlin] or +2h. By default, the reservation starts
    /// after the grace periods of all jobs and fillers on the nodes.
    #[arg(long, value_name = "TIME")]
    pub start: Option<Time>,
    /// Duration of the reservation.
    #[arg(long = "for", value_name = "TIME")]
    duration: Span,
    /// Repeat at this interval, measured from start to start, for example 1d or 7d.
    #[arg(long, value_name = "TIME")]
    every: Option<Span>,
    /// For this long after the start, keep fillers off reserved nodes that the queue is not using yet.
    #[arg(long, value_name = "TIME")]
    keep_empty: Option<Span>,
    /// Allow jobs without a time limit on the nodes until the reservation starts.
    ///
    /// These jobs are then stopped with their grace period and requeued. Maintenance reservations always behave this
    /// way.
    #[arg(long)]
    #[serde(default)]
    evict: bool,
}

impl ReservationRequest {
    /// Converts the request.
    pub fn spec(self) -> Result<v1::ReservationSpec, Problem> {
        let nodes = self.nodes.as_deref().map_or(Ok(Vec::new()), rowen_topology::hostlist::expand);
        let invalid =
            |error| Problem::new("nodes", format!("{error}; use a host list such as n[1-4],n9"));
        Ok(v1::ReservationSpec {
            name: self.name,
            queue: self.queue.unwrap_or_default(),
            tenant: self.tenant.unwrap_or_default(),
            shape: self.shape.and_then(|shape| shape.0),
            nodes: nodes.map_err(invalid)?,
            start_unix_ms: unix_ms(self.start),
            duration_ms: self.duration.0,
            every_ms: ms(self.every),
            keep_empty_ms: ms(self.keep_empty),
            evicts: self.evict,
        })
    }
}
