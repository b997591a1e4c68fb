//! Decides which news about the leader is worth interrupting a connection attempt, a pause or a working stream.

use std::{future::pending, time::Duration};

use futures::future::BoxFuture;
use tokio::sync::mpsc;

use super::dial::await_route;

/// The number of hints that can wait. Each replica sends at most one for each term.
const QUEUE: usize = 8;

/// The replica at `addr` is said to lead in `term`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hint {
    pub(super) addr: String,
    pub(super) term: u64,
}

/// The hints that the agent has not followed yet.
pub(super) struct Hints {
    announced: mpsc::Receiver<Hint>,
    /// Resolves when a leader that stopped responding accepts connections again.
    route: Option<BoxFuture<'static, Hint>>,
    newest: Option<Hint>,
    /// The term of the last leader that accepted the agent.
    term: u64,
    is_served: bool,
}

impl Hints {
    pub(super) fn new() -> (mpsc::Sender<Hint>, Hints) {
        let (sender, announced) = mpsc::channel(QUEUE);
        (sender, Hints { announced, route: None, newest: None, term: 0, is_served: false })
    }

    /// A leader has accepted the agent.
    pub(super) fn welcomed(&mut self, term: u64) {
        (self.term, self.is_served, self.route) = (term, true, None);
    }

    /// The stream has ended. Returns whether a leader had accepted the agent on it.
    pub(super) fn disconnected(&mut self) -> bool {
        std::mem::take(&mut self.is_served)
    }

    /// The leader at `addr` has stopped responding. For `limit`, the return of the network counts as a hint.
    pub(super) fn watch_route(&mut self, addr: String, limit: Duration) {
        let term = self.term;
        self.route = Some(Box::pin(async move {
            match await_route(&addr, limit).await {
                true => Hint { addr, term },
                false => pending().await,
            }
        }));
    }

    /// Waits for the address of a replica that the agent should try at once. A hint for `trying` is kept for later,
    /// because that replica may already have rejected the hello.
    pub(super) async fn next(&mut self, trying: Option<&str>) -> String {
        loop {
            // A working stream is never left for a restored cluster, which may be a drill.
            let (term, is_served) = (self.term, self.is_served);
            self.newest.take_if(|hint| match is_served {
                true => hint.term <= term || hint.term >> 32 != term >> 32,
                false => hint.term < term,
            });
            if let Some(hint) = self.newest.take_if(|hint| is_served || Some(&*hint.addr) != trying)
            {
                return hint.addr;
            }
            let route = async {
                let Some(route) = &mut self.route else { return pending().await };
                let hint = route.await;
                self.route = None;
                hint
            };
            let hint = tokio::select! {
                Some(hint) = self.announced.recv() => hint,
                hint = route => hint,
            };
            if self.newest.as_ref().is_none_or(|known| known.term <= hint.term) {
                self.newest = Some(hint);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    /// The agent's last leader was `a` in term 5.
    #[track_caller]
    fn check(is_served: bool, trying: Option<&str>, sent: &[(&str, u64)], expect: Option<&str>) {
        let (sender, mut hints) = Hints::new();
        hints.welcomed(5);
        hints.is_served = is_served;
        for &(addr, term) in sent {
            sender.try_send(Hint { addr: addr.into(), term }).unwrap();
        }
        assert_eq!(hints.next(trying).now_or_never().as_deref(), expect);
    }

    #[test]
    fn only_a_newer_leader_of_the_same_cluster_ends_a_working_stream() {
        check(true, Some("a"), &[("b", 4), ("a", 5), ("b", 9 << 32)], None);
        check(true, Some("a"), &[("b", 6)], Some("b"));
    }

    #[test]
    fn an_agent_without_a_leader_follows_any_hint_that_is_not_outdated() {
        check(false, None, &[("b", 4)], None);
        check(false, Some("b"), &[("a", 5)], Some("a"));
        check(false, None, &[("b", 9 << 32)], Some("b"));
        check(false, Some("b"), &[("b", 7), ("c", 6)], None);
    }

    #[tokio::test]
    async fn a_hint_outlasts_a_failed_attempt_and_a_route_becomes_a_hint() {
        let (sender, mut hints) = Hints::new();
        sender.try_send(Hint { addr: "b".into(), term: 1 }).unwrap();
        assert_eq!(hints.next(Some("b")).now_or_never(), None);
        assert_eq!(hints.next(None).await, "b");
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        hints.watch_route(addr.clone(), Duration::from_secs(60));
        assert_eq!(hints.next(None).await, addr);
    }
}
