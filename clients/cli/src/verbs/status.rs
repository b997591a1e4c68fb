//! `status`: shows the control plane's status and a summary of GPU usage.

use rowen_api::v1::GetStatusRequest;
use rowen_client::{Client, cluster};

use super::session::{Session, WatchArgs};
use crate::exit::Outcome;
use crate::output::status::{self, StatusView};

/// `status`.
pub(super) async fn run(session: &mut Session, args: WatchArgs) -> Outcome {
    let colour = session.out.colour;
    let fetch = async |client: &mut Client| {
        let get = |ch, r| async move { cluster(ch).get_status(r).await };
        Ok(StatusView::new(&client.call(GetStatusRequest::default(), get).await?))
    };
    session.list(args.watch, fetch, |view| status::show(view, colour)).await
}
