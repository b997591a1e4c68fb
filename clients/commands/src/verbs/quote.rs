//! `quote` and `offers`: show the nodes that can be leased, and their prices.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use rowen_api::v1::{GetQuoteRequest, ListOffersRequest};
use rowen_client::Client;
use rowen_spec::Moment;
use rowen_state::LeaseKind;

use super::queue::ShapeArg;
use super::session::{Session, WatchArgs};
use crate::exit::{DONE, Outcome, WAITS};
use crate::output::quote as output;

/// `quote`.
#[derive(Debug, Args)]
pub(crate) struct QuoteArgs {
    /// Nodes to lease, for example 4xnode, 1xblock or 1xsite.
    ///
    /// Add :NODES to lease part of each domain. For example, 2xblock:32 leases 32 nodes in each of two blocks.
    #[arg(long, value_name = "COUNTxLEVEL[:NODES]", required_unless_present = "gpus")]
    shape: Option<ShapeArg>,
    /// Number of GPUs to lease instead of a shape, rounded up to whole nodes.
    #[arg(long, value_name = "N", conflicts_with = "shape", value_parser = clap::value_parser!(u32).range(1..))]
    gpus: Option<u32>,
    /// Duration of the lease.
    #[arg(long = "for", value_name = "TIME", value_parser = rowen_spec::duration)]
    length: Duration,
    /// Kind of lease: spot, on-demand or reserved [default: on-demand]
    ///
    /// With a start time, the default is reserved. With --notice, the default is spot.
    #[arg(long, value_name = "KIND")]
    kind: Option<LeaseKind>,
    /// GPU model [default: the cheapest available]
    #[arg(long, value_name = "MODEL")]
    model: Option<String>,
    /// Grace period of a spot lease [default: the longest that has a price]
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
    notice: Option<Duration>,
    /// Start time, for example 22:00, 2026-12-24 08:00 (both UTC), 22:00[Europe/Berlin] or +2h.
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::moment)]
    start: Option<Moment>,
    /// Choose the cheapest start time that is no later than this time.
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::moment, conflicts_with = "start")]
    before: Option<Moment>,
    /// Repeat at this interval, measured from start to start, for example 1d or 7d.
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration, requires = "times")]
    every: Option<Duration>,
    /// Total number of windows of a repeating lease.
    #[arg(long, value_name = "N", requires = "every")]
    times: Option<u32>,
    /// Maximum price per GPU-hour that you accept [default: no limit]
    #[arg(long, value_name = "DOLLARS", value_parser = rowen_spec::price)]
    max: Option<u64>,
}

/// `quote`. The exit code is 3 if what was asked for is not to be had.
pub(super) async fn quote(session: &mut Session, args: QuoteArgs) -> Outcome {
    let ms = |time: Duration| time.as_millis() as u64;
    let request = GetQuoteRequest {
        gpus: args.gpus.unwrap_or(0),
        shape: args.shape.and_then(|shape| shape.0),
        duration_ms: ms(args.length),
        kind: args.kind.map_or("", LeaseKind::as_str).into(),
        gpu_model: args.model.unwrap_or_default(),
        notice_ms: args.notice.map_or(0, ms),
        start_unix_ms: args.start.map_or(0, |start| start.unix_ms),
        before_unix_ms: args.before.map_or(0, |last| last.unix_ms),
        every_ms: args.every.map_or(0, ms),
        times: args.times.unwrap_or(0),
        max_gpu_hour_micros: args.max.unwrap_or(0),
    };
    let quoted = session.client.get_quote(request).await?;
    session.out.emit(&quoted, |quoted| output::quoted(quoted, session.out.colour))?;
    Ok(ExitCode::from(if quoted.quote.is_some() { DONE } else { WAITS }))
}

/// `offers`.
pub(super) async fn offers(session: &mut Session, args: WatchArgs) -> Outcome {
    let fetch = async |client: &mut Client| client.list_offers(ListOffersRequest {}).await;
    let colour = session.out.colour;
    session.list(args.watch, fetch, |listed| output::offers(&listed.offers, colour)).await
}
