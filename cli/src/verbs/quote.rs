//! `quote` and `offers`: what can be leased, and for how much.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use rowen_api::v1::{GetQuoteRequest, GuaranteedShape, ListOffersRequest};
use rowen_client::{Client, market};
use rowen_state::LeaseKind;

use super::queue::ShapeArg;
use super::session::{Session, WatchArgs};
use crate::exit::{DONE, Outcome, WAITS};
use crate::files::{self, Moment};
use crate::output::quote as output;

/// `quote`.
#[derive(Debug, Args)]
pub(crate) struct QuoteArgs {
    /// Which nodes: 4xnode, 1xblock, 1xsite, or 2xblock:32 for 32 nodes inside each of two blocks.
    #[arg(long, value_name = "COUNTxLEVEL[:NODES]", required_unless_present = "gpus")]
    shape: Option<ShapeArg>,
    /// Ask for this many GPUs instead of a shape. The number is rounded up to whole nodes.
    #[arg(long, value_name = "N", conflicts_with = "shape", value_parser = clap::value_parser!(u32).range(1..))]
    gpus: Option<u32>,
    /// For how long.
    #[arg(long = "for", value_name = "TIME", value_parser = files::duration)]
    length: Duration,
    /// spot, on-demand or reserved. Left out: reserved with a start, spot with a notice, otherwise on-demand.
    #[arg(long, value_name = "KIND")]
    kind: Option<LeaseKind>,
    /// The GPU model. Left out: the cheapest that is free.
    #[arg(long, value_name = "MODEL")]
    model: Option<String>,
    /// The notice of a spot lease. Left out: the longest that has a price.
    #[arg(long, value_name = "TIME", value_parser = files::duration)]
    notice: Option<Duration>,
    /// When it begins: 22:00, 2026-12-24 08:00 (both UTC), 22:00[Europe/Berlin] or +2h.
    #[arg(long, value_name = "TIME", value_parser = files::moment)]
    start: Option<Moment>,
    /// Begin when it is cheapest, at this time at the latest.
    #[arg(long, value_name = "TIME", value_parser = files::moment, conflicts_with = "start")]
    before: Option<Moment>,
    /// Repeat it after this time, counted from one start to the next: 1d, 7d.
    #[arg(long, value_name = "TIME", value_parser = files::duration, requires = "times")]
    every: Option<Duration>,
    /// How many windows there are.
    #[arg(long, value_name = "N", requires = "every")]
    times: Option<u32>,
    /// The most that you would pay for a GPU-hour.
    #[arg(long, value_name = "DOLLARS", value_parser = files::price)]
    max: Option<u64>,
}

/// `quote`. The exit code is 3 if what was asked for is not to be had.
pub(super) async fn quote(session: &mut Session, args: QuoteArgs) -> Outcome {
    let ms = |time: Duration| time.as_millis() as u64;
    let request =
        GetQuoteRequest {
            gpus: args.gpus.unwrap_or(0),
            shape: args.shape.and_then(|shape| shape.0).map(|(count, level, nodes)| {
                GuaranteedShape { count, level: level.to_string(), nodes }
            }),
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
    let quoted =
        session.client.call(request, |ch, r| async move { market(ch).get_quote(r).await }).await?;
    session.out.emit(&quoted, |quoted| output::quoted(quoted, session.out.colour))?;
    Ok(ExitCode::from(if quoted.quote.is_some() { DONE } else { WAITS }))
}

/// `offers`.
pub(super) async fn offers(session: &mut Session, args: WatchArgs) -> Outcome {
    let fetch = async |client: &mut Client| {
        client
            .call(ListOffersRequest {}, |ch, r| async move { market(ch).list_offers(r).await })
            .await
    };
    let colour = session.out.colour;
    session.list(args.watch, fetch, |listed| output::offers(&listed.offers, colour)).await
}
