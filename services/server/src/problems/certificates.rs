//! Detects nodes and replicas that are unreachable because of their certificates, and finds the certificates
//! that operators and gateways use.
//!
//! It relies on this replica's own handshakes. A rejected agent keeps trying all replicas, so even a replica that has
//! just started learns of the certificate.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use rowen_state::{
    Cluster,
    scheduler::nodes::{Liveness, Node},
};
use rowen_tls::{Certificate, Failure, Presented, Role};
use rowen_topology::hostlist;
use rowen_views::words;

use crate::{
    consensus::log::Log,
    problem_kind::{Kind, LIST_CHARS, Problem, listed},
    system_time::unix_s,
};

/// A certificate is in use for this long after a connection with it was opened.
const IN_USE_S: u64 = 86_400;
/// An agent that has not been rejected for this long is no longer running.
const REJECTED_S: u64 = 60;
/// The advice for nodes with the wrong CA.
const REJOIN: &str = "delete their ca.crt and tls.crt, and join them with a new token";

/// The certificates that operators and gateways have recently presented to this replica.
pub(crate) fn in_use(log: &Log, view: &Cluster) -> Vec<Arc<Certificate>> {
    still_used(presented(log), view, unix_s())
}

fn still_used(presented: Vec<Presented>, view: &Cluster, now_s: u64) -> Vec<Arc<Certificate>> {
    let is_used = |Presented { certificate, at_s, .. }: &Presented| {
        // A certificate that has not been presented since it expired was probably replaced.
        let is_retired = (*at_s..now_s).contains(&certificate.expires_s);
        certificate.identity.role != Role::Agent
            && !is_retired
            && !view.is_revoked(&certificate.identity.to_string(), certificate.issued_s)
    };
    presented.into_iter().filter(is_used).map(|one| one.certificate).collect()
}

/// The names of the nodes that are not connected because their agents present expired certificates.
pub(super) fn expired_nodes(log: &Log, view: &Cluster) -> BTreeSet<String> {
    let since_s = unix_s().saturating_sub(REJECTED_S);
    let rejected = presented(log).into_iter().filter(|one| one.at_s >= since_s);
    let agents = rejected.filter(|one| one.certificate.identity.role == Role::Agent);
    let is_away =
        |name: &String| view.node_named(name).is_some_and(|node| node.liveness != Liveness::Up);
    agents.map(|one| one.certificate.identity.name.clone()).filter(is_away).collect()
}

/// The problem of the nodes that [`expired_nodes`] has found.
pub(super) fn of_nodes(names: &BTreeSet<String>, list_chars: usize) -> Option<Problem> {
    let list = words::shortened(&hostlist::compress(&Vec::from_iter(names.clone())), list_chars);
    (!names.is_empty()).then(|| {
        Kind::CertificateExpired.problem(format!(
            "{} cannot connect because the agent's certificate has expired: {list}; restart the agent with a join \
             token, or replace the certificate with `rowen cert issue`",
            words::count(names.len() as u64, "node")
        ))
    })
}

/// The problem of a replica that has just failed to answer, if its certificate is the cause.
pub(super) fn of_replica(log: &Log, name: &str, addr: &str) -> Option<Problem> {
    let own = log.peers.credentials()?.certificate()?;
    Some(match log.peers.connector()?.failure(addr)? {
        Failure::Expired => Kind::CertificateExpired.problem(format!(
            "the certificate of {name} has expired; restart the replica if it uses join tokens, or replace the \
             certificate with `rowen cert issue`"
        )),
        Failure::RejectsTime if own.expires_s < unix_s() => return None,
        Failure::RejectsTime => Kind::ClockAhead.advising(
            format!("{name} rejects valid certificates, because its system clock is far ahead or behind"),
            "correct it, for example by repairing NTP on that machine",
        ),
        Failure::OtherCa => Kind::CertificateUntrusted.problem(format!(
            "{name} uses another CA; give it the current ca.crt and a new certificate, or replace the replica"
        )),
    })
}

/// The nodes whose certificates are from a CA that was removed from `ca.crt`. Only the leader has seen each node's
/// latest certificate.
pub(super) fn untrusted_nodes(log: &Log, view: &Cluster) -> Option<Problem> {
    let own = log.peers.credentials()?;
    let trust = Some(own.trust()).filter(|trust| !trust.dropped.is_empty())?;
    let old = own.callers(&|one| {
        one.certificate.identity.role == Role::Agent && trust.dropped.contains(&one.issuer)
    });
    let names = old.iter().map(|one| one.certificate.identity.name.clone());
    let names: Vec<String> = names.filter(|name| view.node_named(name).is_some()).collect();
    (!names.is_empty()).then(|| {
        let fact = format!(
            "{} cannot reconnect, because ca.crt no longer contains the CA of their certificates",
            listed(&names)
        );
        Kind::CertificateUntrusted.advising(fact, REJOIN).on_nodes(hostlist::compress(&names))
    })
}

/// The nodes that are down because their agents and this replica do not trust each other's CA. Such an agent ends the
/// handshake before it presents its name, so only its address identifies it.
pub(super) fn other_ca(log: &Log, view: &Cluster) -> Option<Problem> {
    let addrs =
        Some(log.peers.credentials()?.callers_with_other_ca()).filter(|all| !all.is_empty())?;
    let down =
        || view.nodes().values().filter(|node| node.liveness != Liveness::Up && !node.is_absent());
    let addr_of = |node: &Node| node.addr.parse::<IpAddr>().ok();
    let failing =
        down().filter(|node| addr_of(node).is_some_and(|addr| addrs.binary_search(&addr).is_ok()));
    let names: Vec<String> = failing.map(|node| node.name.clone()).collect();
    let fact = match names.is_empty() {
        false => {
            format!(
                "{} cannot reconnect, because ca.crt or tls.crt there is from another CA",
                listed(&names)
            )
        }
        true => {
            down().find(|node| addr_of(node).is_none())?;
            let addrs = Vec::from_iter(addrs.iter().map(IpAddr::to_string)).join(", ");
            let addrs = words::shortened(&addrs, LIST_CHARS);
            format!(
                "the clients at {addrs} use another CA, and may be the agents of the nodes that are down"
            )
        }
    };
    Some(Kind::CertificateUntrusted.advising(fact, REJOIN).on_nodes(hostlist::compress(&names)))
}

/// A problem if a CA in this replica's `ca.crt` expires soon. Rowen ignores that date, but other clients do not.
pub(super) fn expiring_ca(log: &Log) -> Option<Problem> {
    let (trust, now_s) = (log.peers.credentials()?.trust(), unix_s());
    let ca = trust.first_to_expire.as_ref().filter(|ca| now_s >= ca.warn_from_s)?;
    let advice = "replace it with `rowen cluster replace-ca`";
    Some(match ca.expires_s.checked_sub(now_s) {
        Some(left_s) => {
            let left = if left_s < 86_400 { "less than a day".into() } else { words::count(left_s / 86_400, "day") };
            Kind::CertificateExpiring.advising(format!("the certificate of the cluster's CA expires in {left}"), advice)
        }
        None => Kind::CertificateExpired.advising(
            "the certificate of the cluster's CA has expired, so browsers and other clients reject the replicas".into(),
            advice,
        ),
    })
}

/// A problem while this replica trusts more than one CA, because the older key may have been stolen.
pub(super) fn several_cas(log: &Log) -> Option<Problem> {
    (log.peers.credentials()?.trust().roots > 1).then(|| {
        Kind::CaReplacementUnfinished.problem(format!(
            "{} trusts more than one CA; run `rowen cluster replace-ca status` on its machine",
            log.replica.id()
        ))
    })
}

/// The recent certificates of operators and gateways, and those of agents that had expired.
fn presented(log: &Log) -> Vec<Presented> {
    let since_s = unix_s().saturating_sub(IN_USE_S);
    let is_wanted = |one: &Presented| match one.certificate.identity.role {
        _ if one.at_s < since_s => false,
        Role::Operator | Role::Gateway | Role::Kube | Role::Login => true,
        Role::Agent => one.certificate.expires_s < one.at_s,
        Role::Replica | Role::Tenant => false,
    };
    log.peers.credentials().map(|own| own.callers(&is_wanted)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expired_certificate_is_in_use_only_if_it_is_still_presented() {
        let check = |identity: &str, at_s, now_s| {
            let identity = identity.parse().unwrap();
            let certificate = Arc::new(Certificate { identity, issued_s: 0, expires_s: 100 });
            still_used(vec![Presented { certificate, at_s, issuer: 0 }], &Cluster::newest(), now_s)
                .len()
                == 1
        };
        assert!(check("operator/ann", 50, 90) && check("gateway/g1", 110, 120));
        assert!(!check("operator/ann", 50, 120) && !check("agent/n1", 110, 120));
    }
}
