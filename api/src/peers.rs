//! The conventions that the leader and the agents share for transfers between caches.

/// The sequence number of a node that has a whole entry.
pub const COMPLETE: u64 = 0;
/// The sequence number of a node to which the leader has not assigned a number yet.
pub const UNNUMBERED: u64 = u64::MAX;

/// The text that the signature of a `PeerTicket` covers.
pub fn signed_text(topic: &str, expires_ms: u64) -> String {
    format!("{expires_ms} {topic}")
}

/// The key that the leader assigned to the entry of a topic.
pub fn key_of(topic: &str) -> &str {
    topic.split(['-', '@']).next().unwrap_or_default()
}
