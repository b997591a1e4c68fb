//! Lists the CA of each certificate that is in use, from the handshakes that the replicas have seen since they started.

use rowen_api::v1::{self, issuers};
use rowen_state::scheduler::nodes::Liveness;
use rowen_tls::Role;
use tonic::Status;

use crate::{server::Server, system_time::unix_s};

/// The callers of this replica whose certificates are still valid.
pub(super) fn local(server: &Server) -> Result<v1::Issuers, Status> {
    let own = server
        .log
        .peers
        .credentials()
        .ok_or_else(|| Status::failed_precondition("TLS is not enabled"))?;
    let (view, trust, now_s) = (server.log.view(), own.trust(), unix_s());
    let callers =
        own.callers(&|one| now_s <= one.certificate.expires_s).into_iter().filter_map(|one| {
            let (identity, name) =
                (&one.certificate.identity, one.certificate.identity.to_string());
            let is_removed =
                identity.role == Role::Agent && view.node_named(&identity.name).is_none();
            (!is_removed && !view.is_revoked(&name, one.certificate.issued_s))
                .then_some((name, one.issuer))
        });
    let (addr, trusted) = (server.config.address(), trust.trusted.clone());
    let replica = issuers::Replica { addr, trusted, issuer: trust.issuer.unwrap_or_default() };
    Ok(v1::Issuers { replicas: vec![replica], callers: callers.collect() })
}

/// The callers of all replicas. A follower may have seen only a caller's earlier certificate, so the newest CA, which
/// is the first in `ca.crt`, takes precedence.
pub(super) async fn of_cluster(server: &Server) -> Result<v1::Issuers, Status> {
    server.log.linear().await?;
    let mut all = local(server)?;
    let newest = all.replicas[0].trusted.first().copied();
    for member in server.log.replica.members().into_iter().map(|status| status.member) {
        if member.id == server.log.replica.id() {
            continue;
        }
        let mut theirs = server.log.peers.issuers(&member.addr, false).await.unwrap_or_default();
        all.replicas.push(issuers::Replica {
            addr: member.addr,
            ..theirs.replicas.pop().unwrap_or_default()
        });
        theirs.callers.retain(|name, _| all.callers.get(name).copied() != newest);
        all.callers.extend(theirs.callers);
    }
    for node in server
        .log
        .view()
        .nodes()
        .values()
        .filter(|node| node.liveness != Liveness::Unknown && !node.is_absent())
    {
        all.callers.entry(format!("agent/{}", node.name)).or_default();
    }
    Ok(all)
}
