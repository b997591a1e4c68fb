//! `status`: shows the control plane's status, its problems and a summary of GPU usage.

use rowen_api::v1::GetStatusRequest;
use rowen_client::{CallError, Client, may_pass};
use rowen_views::StatusView;

use super::session::{Session, WatchArgs};
use crate::exit::Outcome;
use crate::output::status;

/// Without a leader, prints one replica's local state and still fails, because scripts use this command as a health check.
pub(super) async fn run(session: &mut Session, args: WatchArgs) -> Outcome {
    let (colour, mut outage) = (session.out.colour, None);
    let request = GetStatusRequest { list_problems: true, ..Default::default() };
    let fetch = async |client: &mut Client| {
        let status = match client.get_status(request).await {
            Err(error) if is_outage(&error) => {
                let Ok(status) = client.stale().get_status(request).await else {
                    return Err(error);
                };
                outage = Some(error);
                status
            }
            status => status?,
        };
        Ok(StatusView::new(&status))
    };
    let code = session.list(args.watch, fetch, |view| status::show(view, colour)).await?;
    outage.map_or(Ok(code), |error| Err(error.into()))
}

fn is_outage(error: &CallError) -> bool {
    match error {
        CallError::Refused { status } => may_pass(status),
        other => matches!(other, CallError::Silent { .. }),
    }
}
