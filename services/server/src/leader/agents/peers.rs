//! Records the cache entries that agents offer, and issues the tickets with which other agents read them.

use aws_lc_rs::hmac;
use rowen_api::{
    peers,
    v1::{CacheOffers, Peer, PeerAnswer, PeerQuery, PeerTicket, server_message::Kind},
};
use rowen_state::{Cluster, model::NodeId};
use rowen_topology::Level;

use super::Connection;
use crate::{convert, leader::leading::Leading, mutex::lock};

const TICKET_MS: u64 = 60_000;
const MAX_TOPIC_BYTES: usize = 128;
/// Longer lists in a message are truncated.
const MAX_CHANGES: usize = 2_048;
const MAX_AVOIDED: usize = 16;

/// Applies the changes in a node's offers.
pub(crate) fn record(leading: &Leading, view: &Cluster, from: &Connection, offers: &CacheOffers) {
    let Some(pos) = view.pos_of(from.node) else { return };
    let (is_excluded, now_ms) = (convert::is_for_buyer(view, from.node), leading.clock.now_ms());
    let mut swarms = lock(&leading.swarms);
    if is_excluded || !swarms.connect(from.node, from.number) {
        return swarms.disconnect(from.node, from.number);
    }
    offers.withdrawn.iter().take(MAX_CHANGES).for_each(|topic| swarms.withdraw(from.node, topic));
    for (topic, sequence) in offers.offered.iter().take(MAX_CHANGES) {
        if topic.len() <= MAX_TOPIC_BYTES {
            swarms.offer((from.node, pos.0), topic, *sequence, now_ms);
        }
    }
}

/// Sends the answer to a query. If the agent's queue is busy, the answer is dropped and the agent asks again.
pub(crate) fn answer(leading: &Leading, view: &Cluster, from: &Connection, query: &PeerQuery) {
    let (sequence, peer) = choose(leading, view, from, query).unwrap_or((peers::UNNUMBERED, None));
    let peer = peer.and_then(|peer| introduce(leading, view, peer, &query.topic));
    leading
        .sessions
        .offer(from.node, Kind::PeerAnswer(PeerAnswer { id: query.id, sequence, peer }));
}

/// Returns `None` unless the leader has told the node to fetch the entry, and no buyer uses the node.
fn choose(
    leading: &Leading,
    view: &Cluster,
    from: &Connection,
    query: &PeerQuery,
) -> Option<(u64, Option<NodeId>)> {
    let is_assigned = lock(&from.observed).cache_keys.contains(peers::key_of(&query.topic));
    let pos = view
        .pos_of(from.node)
        .filter(|_| is_assigned && !convert::is_for_buyer(view, from.node))?;
    let distance = |peer: NodeId| {
        let is_avoided = query.avoided.iter().take(MAX_AVOIDED).any(|id| *id == peer.0);
        let other =
            view.pos_of(peer).filter(|_| !is_avoided && !convert::is_for_buyer(view, peer))?;
        // Every task of a guest can change its cache.
        (view.rooms().is_guest(pos) || !view.rooms().is_guest(other)).then_some(())?;
        let differs = |level: &Level| {
            view.index().domain_of(pos, *level) != view.index().domain_of(other, *level)
        };
        Some(Level::ALL.into_iter().filter(differs).count())
    };
    Some(lock(&leading.swarms).choose((from.node, pos.0), &query.topic, distance))
}

fn introduce(leading: &Leading, view: &Cluster, id: NodeId, topic: &str) -> Option<Peer> {
    let (connection, node) = leading.sessions.get(id).zip(view.nodes().get(id))?;
    let access = connection.machine.peer_access.as_ref()?;
    let expires_ms = leading.clock.now_ms() + TICKET_MS;
    let key = hmac::Key::new(hmac::HMAC_SHA256, &access.secret);
    let signature =
        hmac::sign(&key, peers::signed_text(topic, expires_ms).as_bytes()).as_ref().to_vec();
    Some(Peer {
        id: id.0,
        name: node.name.clone(),
        host: node.addr.clone(),
        port: access.port,
        certificate: access.certificate.clone(),
        ticket: Some(PeerTicket { topic: topic.to_owned(), expires_ms, signature }),
    })
}
