//! `status`: shows the control plane's status and a summary of GPU usage.

use rowen_api::v1::GetStatusRequest;
use rowen_client::Client;
use rowen_views::StatusView;

use super::session::{Session, WatchArgs};
use crate::exit::Outcome;
use crate::output::status;

/// `status`.
pub(super) async fn run(session: &mut Session, args: WatchArgs) -> Outcome {
    let colour = session.out.colour;
    let fetch = async |client: &mut Client| {
        Ok(StatusView::new(&client.get_status(GetStatusRequest::default()).await?))
    };
    session.list(args.watch, fetch, |view| status::show(view, colour)).await
}
