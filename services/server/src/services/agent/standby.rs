//! Serves the `Standby` stream of one agent. Any replica does this, and it needs neither a leader nor the log.

use std::sync::Arc;

use futures::{StreamExt as _, stream::BoxStream};
use rowen_api::v1::{StandbyMessage, StandbyNotice};
use rowen_tls::Certificate;
use tokio::time::timeout;
use tonic::Status;

use super::hello::HELLO_LIMIT;
use crate::{mutex::lock, server::Server, services::shared::Answers, system_time::boot_ms};

/// With a `certificate`, the agent may stand by only for the node that it names.
pub(crate) async fn serve(
    server: Arc<Server>,
    mut incoming: BoxStream<'static, Result<StandbyMessage, Status>>,
    certificate: Option<Arc<Certificate>>,
) -> Result<Answers<StandbyNotice>, Status> {
    let first = timeout(HELLO_LIMIT, incoming.next()).await.ok().flatten();
    let name = first.ok_or_else(|| Status::invalid_argument("the stream names no node"))??.node;
    super::hello::check_identity(&server, &name, certificate.as_deref())
        .map_err(|refused| Status::permission_denied(refused.why))?;
    let node = server.log.view().node_named(&name).map(|node| node.id);
    let node =
        node.ok_or_else(|| Status::not_found(format!("the fabric has no node {name:.64}")))?;
    // The stream is listed first, so that it cannot miss the announcement of a term that begins now.
    let notices = server.leader.standbys.open(node);
    let first = current_leader(&server);
    let record = move || lock(&server.leader.hellos).record(node, boot_ms());
    record();
    let later = futures::stream::unfold((incoming, notices, record), |mut state| async move {
        loop {
            tokio::select! {
                message = state.0.next() => message?.ok().map(|_| state.2())?,
                notice = state.1.recv() => return Some((notice?, state)),
            }
        }
    });
    Ok(Box::pin(futures::stream::iter([first]).chain(later).map(Ok)))
}

fn current_leader(server: &Server) -> StandbyNotice {
    let (leader, term) = match server.leader.leading() {
        Some(leading) => (server.config.address(), leading.fence),
        None => {
            let term = server.log.replica.leadership().borrow().term;
            (super::session::not_leading(server).leader, server.log.fence(term))
        }
    };
    StandbyNotice { leader, term, is_probe: false }
}
