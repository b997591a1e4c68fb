//! `calendar`, `calendar reserve` and `calendar cancel`: manage reservations.

use std::time::Duration;

use clap::{Args, Subcommand};
use jiff::tz::TimeZone;
use rowen_api::v1::{
    CancelReservationRequest, ListReservationsRequest, ReservationSpec, ReserveRequest,
};
use rowen_client::{CallError, Client};
use rowen_spec::Moment;
use rowen_topology::hostlist;
use rowen_views::{CalendarView, ReservationChangedView};

use super::queue::ShapeArg;
use super::session::{Session, WatchArgs};
use crate::exit::{Outcome, UsageError};
use crate::output::calendar as output;

/// `calendar`: shows all reservations, or runs a subcommand.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct CalendarArgs {
    #[command(subcommand)]
    verb: Option<CalendarVerb>,
    #[command(flatten)]
    watch: WatchArgs,
}

/// Subcommands of `rowen calendar`.
#[derive(Debug, Subcommand)]
pub(crate) enum CalendarVerb {
    /// Reserve nodes for a queue, or take them out of service for maintenance.
    #[command(
        after_help = "Example:\n  rowen calendar reserve nightly --queue lab --shape 1xblock --start 22:00 --for 8h"
    )]
    Reserve(ReserveArgs),
    /// Cancel a reservation; workloads on its nodes keep running.
    #[command(visible_alias = "rm", after_help = "Example:\n  rowen calendar cancel nightly")]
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
    /// Queue to reserve the nodes for.
    ///
    /// Without --queue or --tenant, the nodes are taken out of service for maintenance.
    #[arg(long, value_name = "QUEUE")]
    queue: Option<String>,
    /// Reserve the nodes for this tenant's queue, instead of naming it with --queue.
    #[arg(long, value_name = "TENANT", conflicts_with = "queue")]
    tenant: Option<String>,
    /// Topology domains to reserve, for example 2xnvlink or 1xblock.
    ///
    /// Add :NODES to reserve part of each domain. For example, 2xblock:32 reserves 32 nodes in each of two blocks.
    #[arg(long, value_name = "COUNTxLEVEL[:NODES]", required_unless_present = "nodes")]
    shape: Option<ShapeArg>,
    /// Reserve exactly these nodes, for example n[1-4],n9.
    #[arg(long, value_name = "NODES", conflicts_with = "shape")]
    nodes: Option<String>,
    /// Start time [default: as soon as possible]
    ///
    /// For example: 22:00, 2026-12-24 08:00 (both UTC), 22:00[Europe/Berlin] or +2h. By default, the reservation starts
    /// after the grace periods of all jobs and fillers on the nodes.
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::moment)]
    start: Option<Moment>,
    /// Duration of the reservation.
    #[arg(long = "for", value_name = "TIME", value_parser = rowen_spec::duration)]
    length: Duration,
    /// Repeat at this interval, measured from start to start, for example 1d or 7d.
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
    every: Option<Duration>,
    /// For this long after the start, keep fillers off reserved nodes that the queue is not using yet.
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
    keep_empty: Option<Duration>,
    /// Allow jobs without a time limit on the nodes until the reservation starts.
    ///
    /// These jobs are then stopped with their grace period and requeued. Maintenance reservations always behave this
    /// way.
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
    Ok(CalendarView::new(&client.list_reservations(ListReservationsRequest {}).await?))
}

async fn reserve(session: &mut Session, args: ReserveArgs) -> Outcome {
    let nodes = args.nodes.as_deref().map_or(Ok(Vec::new()), hostlist::expand);
    let nodes = nodes.map_err(|error| {
        UsageError(format!("--nodes: {error}; use a host list such as n[1-4],n9"))
    })?;
    let ms = |time: Duration| time.as_millis() as u64;
    let shape = args.shape.and_then(|shape| shape.0);
    let spec = ReservationSpec {
        name: args.name,
        queue: args.queue.unwrap_or_default(),
        tenant: args.tenant.unwrap_or_default(),
        shape,
        nodes,
        start_unix_ms: args.start.as_ref().map_or(0, |start| start.unix_ms),
        duration_ms: ms(args.length),
        every_ms: args.every.map_or(0, ms),
        keep_empty_ms: args.keep_empty.map_or(0, ms),
        evicts: args.evict,
    };
    let name = spec.name.clone();
    let request = ReserveRequest { request: None, spec: Some(spec) };
    let index = session.client.reserve(request).await?.index;
    let view = fetch(&mut session.client).await?;
    let zone = args.start.and_then(|start| start.zone).unwrap_or_else(TimeZone::system);
    let said = output::said_of(&view, &name, &zone).unwrap_or_default();
    session.done(&ReservationChangedView::new(&name, index), &format!("Reserved {name}{said}."))
}

async fn cancel(session: &mut Session, name: &str) -> Outcome {
    let request = CancelReservationRequest { request: None, name: name.to_owned() };
    let index = session.client.cancel_reservation(request).await?.index;
    let text = format!("Cancelled reservation {name}.");
    session.done(&ReservationChangedView::new(name, index), &text)
}
