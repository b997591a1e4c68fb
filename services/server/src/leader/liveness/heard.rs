//! The leader's record of one node: its last heartbeat, and the last proposal about it.

/// If a command is lost, it is proposed again after this time, and from then on each time after twice as long.
const PROPOSE_AGAIN_MS: u64 = 500;
pub(super) const PROPOSE_AGAIN_MAX_MS: u64 = 30_000;

/// What the leader knows of a node whose agent has connected.
#[derive(Clone, Copy, Debug)]
pub(super) struct Heard {
    /// Log index of the entry that says that the agent has connected.
    pub(super) came: u64,
    /// When a heartbeat was last acknowledged, or when the agent connected.
    pub(super) at_ms: u64,
    /// When this leader last acknowledged a heartbeat. Unlike `at_ms`, it is never set without one.
    pub(super) renewed_ms: Option<u64>,
    /// When this leader first knew of this connection.
    pub(super) first_ms: u64,
    /// The witness set that the agent last confirmed.
    pub(super) saved_index: u64,
    /// When the node's timeout had expired, according to its witnesses.
    pub(super) expired_ms: Option<u64>,
    /// The last proposal about the node.
    pub(super) proposed: Option<Verdict>,
    /// The leader has proposed to count the node as lost. Until the log has decided, no heartbeat is acknowledged.
    pub(super) doomed: bool,
    /// When to propose the same again, and how long to wait after that.
    pub(super) again_at_ms: u64,
    pub(super) again_in_ms: u64,
}

impl Heard {
    pub(super) fn new(came: u64, at_ms: u64) -> Self {
        Heard {
            came,
            at_ms,
            first_ms: at_ms,
            renewed_ms: None,
            saved_index: 0,
            expired_ms: None,
            proposed: None,
            doomed: false,
            again_at_ms: 0,
            again_in_ms: PROPOSE_AGAIN_MS,
        }
    }

    /// Whether to propose a verdict now, which is the case unless it was proposed recently.
    pub(super) fn should_propose(&mut self, verdict: Verdict, now_ms: u64) -> bool {
        if self.proposed.replace(verdict) != Some(verdict) {
            (self.again_at_ms, self.again_in_ms) = (0, PROPOSE_AGAIN_MS);
        }
        if now_ms < self.again_at_ms {
            return false;
        }
        self.again_at_ms = now_ms + self.again_in_ms;
        self.again_in_ms = (self.again_in_ms * 2).min(PROPOSE_AGAIN_MAX_MS);
        self.doomed |= verdict == Verdict::Lost;
        true
    }
}

/// What is known about the tasks of a node that has missed its heartbeat timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// They may still be running.
    Unreachable,
    /// They have been told to stop, unless they have a tolerance.
    Stopping,
    /// The tolerance of some has expired, or some have exited.
    Fenced,
    /// They have exited.
    Lost,
}
