//! `quote` and `offers`: show the nodes that can be leased, and their prices.

use std::process::ExitCode;

use rowen_api::v1::ListOffersRequest;
use rowen_client::Client;
use rowen_spec::requests::QuoteRequest;

use super::session::{Session, WatchArgs};
use crate::exit::{DONE, Outcome, UsageError, WAITS};
use crate::output::quote as output;

/// `quote`. The exit code is 3 if what was asked for is not to be had.
pub(super) async fn quote(session: &mut Session, args: QuoteRequest) -> Outcome {
    let quoted = session.client.get_quote(args.message().map_err(UsageError::of_flag)?).await?;
    session.out.emit(&quoted, |quoted| output::quoted(quoted, session.out.colour))?;
    Ok(ExitCode::from(if quoted.quote.is_some() { DONE } else { WAITS }))
}

/// `offers`.
pub(super) async fn offers(session: &mut Session, args: WatchArgs) -> Outcome {
    let fetch = async |client: &mut Client| client.list_offers(ListOffersRequest {}).await;
    let colour = session.out.colour;
    session.list(args.watch, fetch, |listed| output::offers(&listed.offers, colour)).await
}
