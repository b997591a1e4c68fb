//! Builds the task that runs the SSH server of a leased node.

use std::net::IpAddr;

use rowen_api::v1;
use rowen_state::{Cluster, commerce::market::Lease, scheduler::nodes::Node};

use crate::market::keys::SshKey;

/// Adds the authorized keys and the lease's other nodes to the task. A task that has not started also gets the private
/// keys in its variables.
pub(super) fn add_access(
    view: &Cluster,
    lease: &Lease,
    has_started: bool,
    task: &mut v1::DesiredTask,
) {
    let nodes: Vec<&Node> = lease.nodes.iter().filter_map(|id| view.nodes().get(*id)).collect();
    let mut keys = lease.keys.clone();
    let mut peer_key = String::new();
    if let Some((host, peer)) = SshKey::host(view, lease).zip(SshKey::peer(view, lease)) {
        // sshd matches only IP addresses. The restriction makes a copy of the key useless outside the lease.
        let addrs: Option<Vec<&str>> = nodes
            .iter()
            .map(|node| node.addr.parse::<IpAddr>().ok().map(|_| &*node.addr))
            .collect();
        let from = addrs.map_or(String::new(), |addrs| format!("from=\"{}\" ", addrs.join(",")));
        keys.push(from + &peer.public());
        peer_key = peer.private();
        if !has_started {
            task.secrets = [
                ("ROWEN_HOST_KEY".into(), host.private()),
                ("ROWEN_PEER_KEY".into(), peer_key.clone()),
            ]
            .into();
        }
    }
    let peer = |node: &&Node| {
        let tenure = node.sold.as_deref().filter(|tenure| tenure.lease == lease.id);
        let port = tenure.and_then(|tenure| tenure.live_ssh()?.port).unwrap_or(0);
        v1::LeasePeer { name: node.name.clone(), addr: node.addr.clone(), ssh_port: port.into() }
    };
    task.lease_access = Some(v1::LeaseAccess {
        authorized_keys: keys,
        peers: nodes.iter().map(peer).collect(),
        peer_key,
        revocations: lease.secrets.revocations,
    });
}
