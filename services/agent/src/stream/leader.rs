//! The agent's view of its connection to the leader.
//!
//! This module tracks which messages may be sent and when heartbeats are due. It does not interpret messages.

use rowen_api::v1::{AgentMessage, Welcome, agent_message::Kind};
use rowen_tls::Connector;

use crate::{logs::upload::Way, stream::Outbox};

/// GPU health is sent again at this interval, in case a message was lost.
const HEALTH_MS: u64 = 60_000;

/// The connection to the leader, if there is one.
#[derive(Default)]
pub struct Leader {
    outbox: Option<Outbox>,
    /// The leader's answer to the hello. Until it arrives, only the hello may be sent.
    welcome: Option<Welcome>,
    heartbeat_at_ms: u64,
    health_at_ms: u64,
}

impl Leader {
    /// Records a new connection.
    pub fn connected(&mut self, outbox: Outbox) {
        (self.outbox, self.welcome) = (Some(outbox), None);
    }

    /// Records that the connection has ended.
    pub fn disconnected(&mut self) {
        (self.outbox, self.welcome) = (None, None);
    }

    /// Records that the leader has accepted the agent.
    pub fn welcomed(&mut self, welcome: Welcome) {
        (self.welcome, self.heartbeat_at_ms) = (Some(welcome), 0);
    }

    /// The leader's welcome, if it has accepted the agent on this connection.
    pub fn welcome(&self) -> Option<&Welcome> {
        self.welcome.as_ref()
    }

    /// Closes the connection.
    pub fn hang_up(&mut self) {
        self.outbox.take().into_iter().for_each(Outbox::hang_up);
    }

    /// Whether a heartbeat must be sent now. If so, this schedules the next one.
    pub fn is_heartbeat_due(&mut self, now: u64) -> bool {
        let Some(welcome) = self.welcome.filter(|_| now >= self.heartbeat_at_ms) else {
            return false;
        };
        self.heartbeat_at_ms = now + welcome.heartbeat_ms.max(10);
        true
    }

    /// When the next heartbeat is due, if a leader has accepted the agent.
    pub fn next_heartbeat_ms(&self) -> Option<u64> {
        self.welcome.as_ref().map(|_| self.heartbeat_at_ms)
    }

    /// Makes the next heartbeat due immediately.
    pub fn beat_now(&mut self) {
        self.heartbeat_at_ms = 0;
    }

    /// Whether GPU health must be sent now. If so, this schedules the next report.
    pub fn is_health_due(&mut self, now: u64) -> bool {
        let is_due = self.welcome.is_some() && now >= self.health_at_ms;
        if is_due {
            self.health_at_ms = now + HEALTH_MS;
        }
        is_due
    }

    /// Makes the next health report due immediately.
    pub(crate) fn health_changed(&mut self) {
        self.health_at_ms = 0;
    }

    /// The leader's address.
    pub(crate) fn addr(&self) -> Option<&str> {
        self.outbox.as_ref().map(|outbox| outbox.server.as_str())
    }

    /// The route for sending a log to the leader.
    pub(crate) fn way_of_log(&self, connector: &Connector) -> Option<Way> {
        let outbox = self.outbox.as_ref()?;
        let apart = (outbox.server.clone(), connector.clone());
        Some(Way { apart, among_others: outbox.logs.clone() })
    }

    /// Queues a message without blocking. If the server is so slow that the queue is full, the agent disconnects.
    /// Unacknowledged changes are not lost, because they are sent again on the next connection.
    pub fn send(&mut self, kind: Kind) {
        let Some(outbox) = &self.outbox else { return };
        if outbox.control.try_send(AgentMessage { kind: Some(kind) }).is_err() {
            self.hang_up();
        }
    }
}

#[cfg(test)]
mod tests {
    use rowen_api::v1::Heartbeat;

    use super::*;

    #[test]
    fn a_full_queue_closes_the_connection() {
        let (outbox, _out) = Outbox::new(String::new());
        let mut leader = Leader::default();
        leader.connected(outbox.clone());
        while outbox.control.capacity() > 0 {
            leader.send(Kind::Heartbeat(Heartbeat::default()));
        }
        assert!(leader.outbox.is_some());
        leader.send(Kind::Heartbeat(Heartbeat::default()));
        assert!(leader.outbox.is_none());
    }

    #[test]
    fn heartbeats_begin_with_the_welcome() {
        let mut leader = Leader::default();
        assert!(!leader.is_heartbeat_due(5_000));
        leader.welcomed(Welcome { heartbeat_ms: 1_000, ..Welcome::default() });
        assert!(leader.is_heartbeat_due(5_000) && !leader.is_heartbeat_due(5_999));
        assert!(leader.is_heartbeat_due(6_000) && leader.is_health_due(6_000));
        leader.disconnected();
        assert!(!leader.is_heartbeat_due(9_000));
    }
}
