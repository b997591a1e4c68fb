//! `calendar`, `calendar reserve`, `calendar cancel`.

use std::time::Duration;

use clap::{Args, Subcommand};
use jiff::tz::TimeZone;
use rowen_api::v1::{
    CancelReservationRequest, GuaranteedShape, ListReservationsRequest, ReservationSpec,
    ReserveRequest,
};
use rowen_client::{CallError, Client, calendar};
use rowen_topology::hostlist;

use super::queue::ShapeArg;
use super::session::{Session, WatchArgs};
use crate::exit::{Outcome, UsageError};
use crate::files;
use crate::files::Moment;
use crate::output::calendar::{self as output, CalendarView};

/// `calendar`: all of it, or a verb.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct CalendarArgs {
    #[command(subcommand)]
    verb: Option<CalendarVerb>,
    #[command(flatten)]
    watch: WatchArgs,
}

/// Verbs of the calendar.
#[derive(Debug, Subcommand)]
pub(crate) enum CalendarVerb {
    /// Promise nodes to a queue for a time, or take them out of service.
    Reserve(ReserveArgs),
    /// Take a reservation out of the calendar. What runs there goes on.
    #[command(visible_alias = "rm")]
    Cancel {
        /// Name of the reservation.
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// `calendar reserve`.
#[derive(Debug, Args)]
pub(crate) struct ReserveArgs {
    /// Name of the reservation.
    #[arg(value_name = "NAME")]
    name: String,
    /// The queue whose jobs get the nodes. Without a queue, the nodes are out of service for maintenance.
    #[arg(long, value_name = "QUEUE")]
    queue: Option<String>,
    /// Give the nodes to the queue of this tenant. Use it instead of --queue.
    #[arg(long, value_name = "TENANT", conflicts_with = "queue")]
    tenant: Option<String>,
    /// Which domains: 2xnvlink, 1xblock, or 2xblock:32 for 32 nodes inside each of two blocks.
    #[arg(long, value_name = "COUNTxLEVEL[:NODES]", required_unless_present = "nodes")]
    shape: Option<ShapeArg>,
    /// Exactly these nodes: n[1-4],n9.
    #[arg(long, value_name = "NODES", conflicts_with = "shape")]
    nodes: Option<String>,
    /// When it begins: 22:00, 2026-12-24 08:00 (both UTC), 22:00[Europe/Berlin] or +2h.
    /// Otherwise as soon as all jobs and fillers there have had their notice.
    #[arg(long, value_name = "TIME", value_parser = files::moment)]
    start: Option<Moment>,
    /// For how long.
    #[arg(long = "for", value_name = "TIME", value_parser = files::duration)]
    length: Duration,
    /// Repeat it after this time, counted from one start to the next: 1d, 7d.
    #[arg(long, value_name = "TIME", value_parser = files::duration)]
    every: Option<Duration>,
    /// For this long after the start, keep fillers off nodes that the queue does not use yet.
    #[arg(long, value_name = "TIME", value_parser = files::duration)]
    keep_empty: Option<Duration>,
    /// Let jobs without a time limit run on the nodes until the start. Then they are stopped with their notice, and
    /// queued again. Maintenance always does this.
    #[arg(long)]
    evict: bool,
}

/// `calendar …`.
pub(super) async fn run(session: &mut Session, args: CalendarArgs) -> Outcome {
    match args.verb {
        None => {
            let style = session.out.style();
            session.list(args.watch.watch, fetch, |view| output::show(view, style)).await
        }
        Some(CalendarVerb::Reserve(args)) => reserve(session, args).await,
        Some(CalendarVerb::Cancel { name }) => cancel(session, &name).await,
    }
}

async fn fetch(client: &mut Client) -> Result<CalendarView, CallError> {
    let list = |ch, r| async move { calendar(ch).list_reservations(r).await };
    Ok(CalendarView::new(&client.call(ListReservationsRequest {}, list).await?))
}

async fn reserve(session: &mut Session, args: ReserveArgs) -> Outcome {
    let nodes = args.nodes.as_deref().map_or(Ok(Vec::new()), hostlist::expand);
    let nodes = nodes.map_err(|error| UsageError(format!("--nodes: {error}; write n[1-4],n9")))?;
    let ms = |time: Duration| time.as_millis() as u64;
    let shape = args.shape.and_then(|shape| shape.0);
    let spec = ReservationSpec {
        name: args.name,
        queue: args.queue.unwrap_or_default(),
        tenant: args.tenant.unwrap_or_default(),
        shape: shape.map(|(count, level, nodes)| GuaranteedShape {
            count,
            level: level.to_string(),
            nodes,
        }),
        nodes,
        start_unix_ms: args.start.as_ref().map_or(0, |start| start.unix_ms),
        duration_ms: ms(args.length),
        every_ms: args.every.map_or(0, ms),
        keep_empty_ms: args.keep_empty.map_or(0, ms),
        evicts: args.evict,
    };
    let name = spec.name.clone();
    let request = ReserveRequest { request: session.client.request_id(), spec: Some(spec) };
    let send = |ch, r| async move { calendar(ch).reserve(r).await };
    let index = session.client.call(request, send).await?.index;
    let view = fetch(&mut session.client).await?;
    let zone = args.start.and_then(|start| start.zone).unwrap_or_else(TimeZone::system);
    let said = view.said_of(&name, &zone).unwrap_or_default();
    session.changed("reservation", &name, index, &format!("Reserved {name}{said}."))
}

async fn cancel(session: &mut Session, name: &str) -> Outcome {
    let request =
        CancelReservationRequest { request: session.client.request_id(), name: name.to_owned() };
    let send = |ch, r| async move { calendar(ch).cancel_reservation(r).await };
    let index = session.client.call(request, send).await?.index;
    let text = format!("Cancelled reservation {name}.");
    session.changed("reservation", name, index, &text)
}
