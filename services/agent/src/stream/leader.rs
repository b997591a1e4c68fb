//! The agent's view of its connection to the leader.
//!
//! This module tracks which messages may be sent and when heartbeats are due. It does not interpret messages.

use rowen_api::v1::{AgentMessage, Welcome, agent_message::Kind};
use rowen_tls::Connector;

use crate::{logs::upload::Way, stream::Outbox};

/// The health of the GPUs is sent again after this, in case a message about it was lost.
const HEALTH_MS: u64 = 60_000;

/// The connection to the leader, if there is one.
#[derive(Default)]
pub struct Leader {
    outbox: Option<Outbox>,
    /// The leader's answer to the hello. Before it has come, nothing but the hello may be sent.
    welcome: Option<Welcome>,
    heartbeat_at_ms: u64,
    health_at_ms: u64,
}

impl Leader {
    /// There is a new connection.
    pub fn connected(&mut self, outbox: Outbox) {
        (self.outbox, self.welcome) = (Some(outbox), None);
    }

    /// The connection has ended.
    pub fn disconnected(&mut self) {
        (self.outbox, self.welcome) = (None, None);
    }

    /// It took the hello.
    pub fn welcomed(&mut self, welcome: Welcome) {
        (self.welcome, self.heartbeat_at_ms) = (Some(welcome), 0);
    }

    /// What the leader said when it took the hello.
    pub fn welcome(&self) -> Option<&Welcome> {
        self.welcome.as_ref()
    }

    /// Ends the connection.
    pub fn hang_up(&mut self) {
        self.outbox.take().into_iter().for_each(Outbox::hang_up);
    }

    /// Whether a heartbeat has to be sent now. The next one is due a period later.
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

    /// Whether the health of the GPUs has to be sent now.
    pub fn is_health_due(&mut self, now: u64) -> bool {
        let hears = self.welcome.is_some_and(|welcome| welcome.hears_gpu_health);
        let is_due = hears && now >= self.health_at_ms;
        if is_due {
            self.health_at_ms = now + HEALTH_MS;
        }
        is_due
    }

    /// The health of a GPU has changed, so it is sent at once.
    pub(crate) fn health_changed(&mut self) {
        self.health_at_ms = 0;
    }

    /// The leader's address.
    pub(crate) fn addr(&self) -> Option<&str> {
        self.outbox.as_ref().map(|outbox| outbox.server.as_str())
    }

    /// The way for a log.
    pub(crate) fn way_of_log(&self, connector: &Connector) -> Option<Way> {
        let outbox = self.outbox.as_ref()?;
        let takes_logs = self.welcome.as_ref().is_some_and(|welcome| welcome.takes_logs);
        let apart = takes_logs.then(|| (outbox.server.clone(), connector.clone()));
        Some(Way { apart, among_others: outbox.logs.clone() })
    }

    /// Never waits. If the server is so slow that its queue is full, the agent leaves it. Nothing is lost by that:
    /// the next server is told everything again that was not acknowledged.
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
    fn a_server_that_is_too_slow_is_left() {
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
        assert!(leader.is_heartbeat_due(6_000) && !leader.is_health_due(6_000));
        leader.disconnected();
        assert!(!leader.is_heartbeat_due(9_000));
    }
}
