//! `calendar`, `calendar reserve` and `calendar cancel`: manage reservations.

use clap::{Args, Subcommand};
use jiff::tz::TimeZone;
use rowen_api::v1::{CancelReservationRequest, ListReservationsRequest, ReserveRequest};
use rowen_client::{CallError, Client};
use rowen_spec::requests::ReservationRequest;
use rowen_views::{CalendarView, ReservationChangedView};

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
    Reserve(ReservationRequest),
    /// Cancel a reservation; workloads on its nodes keep running.
    #[command(visible_alias = "rm", after_help = "Example:\n  rowen calendar cancel nightly")]
    Cancel {
        /// Name of the reservation.
        #[arg(value_name = "NAME")]
        name: String,
    },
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

async fn reserve(session: &mut Session, args: ReservationRequest) -> Outcome {
    let zone = args.start.clone().and_then(|start| start.0.zone).unwrap_or_else(TimeZone::system);
    let spec = args.spec().map_err(UsageError::of_flag)?;
    let name = spec.name.clone();
    let request = ReserveRequest { request: None, spec: Some(spec) };
    let index = session.client.reserve(request).await?.index;
    let view = fetch(&mut session.client).await?;
    let said = output::said_of(&view, &name, &zone).unwrap_or_default();
    session.done(&ReservationChangedView::new(&name, index), &format!("Reserved {name}{said}."))
}

async fn cancel(session: &mut Session, name: &str) -> Outcome {
    let request = CancelReservationRequest { request: None, name: name.to_owned() };
    let index = session.client.cancel_reservation(request).await?.index;
    let text = format!("Cancelled reservation {name}.");
    session.done(&ReservationChangedView::new(name, index), &text)
}
