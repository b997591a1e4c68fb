//! [`Leader`] holds the state of the leader's loops that outlasts a term, and gives access to that of the current term.

use std::sync::{Arc, Mutex, atomic::AtomicU64};

use rowen_raft::Histogram;
use rowen_state::model::NodeId;
use tonic::Status;

use super::{handover::Handover, hellos::Hellos, leading::Leading, standbys::Standbys};
use crate::{
    config::Config, consensus::log::Log, mutex::lock, questions::Questions, system_time::boot_ms,
};

/// The shortest time between a node's last contact and its next probe.
const PROBE_MS: u64 = 500;

/// Every replica has one, because any replica can become the leader.
pub(crate) struct Leader {
    pub(crate) config: Arc<Config>,
    pub(crate) log: Arc<Log>,
    pub(crate) questions: Arc<Questions>,
    /// `None` unless this replica is the leader.
    leading: Mutex<Option<Arc<Leading>>>,
    pub(crate) hellos: Mutex<Hellos>,
    pub(crate) standbys: Arc<Standbys>,
    pub(crate) handover: Mutex<Handover>,
    /// Counts decisions of this replica's planner that were refused although the state was still the one they were made
    /// for. Each is a bug.
    pub(crate) disagreements: AtomicU64,
    /// The duration of each scheduling cycle, without the commit of its plan.
    pub(crate) plans: Histogram,
    /// From the allocation of an attempt's GPUs until all its tasks are running.
    pub(crate) job_starts: Histogram,
}

impl Leader {
    pub(crate) fn new(config: Arc<Config>, log: Arc<Log>, questions: Arc<Questions>) -> Leader {
        Leader {
            config,
            log,
            questions,
            leading: Mutex::default(),
            hellos: Mutex::default(),
            standbys: Arc::default(),
            handover: Mutex::default(),
            disagreements: AtomicU64::new(0),
            plans: Histogram::default(),
            job_starts: Histogram::default(),
        }
    }

    /// The state of the current term, if this replica is the leader.
    pub(crate) fn leading(&self) -> Option<Arc<Leading>> {
        lock(&self.leading).clone()
    }

    /// The state of the current term, or the error that directs the caller to the leader.
    pub(crate) fn require_leading(&self) -> Result<Arc<Leading>, Status> {
        self.leading().ok_or_else(|| self.log.not_leading())
    }

    /// Waits until a new leader knows which nodes it can sell. On a follower, it returns at once.
    pub(crate) async fn await_roll_call(&self) {
        if let Some(mut roll_call) = self.leading().map(|leading| leading.roll_call.subscribe()) {
            let _ = roll_call.wait_for(|is_over| *is_over).await;
        }
    }

    /// Asks the agents of these nodes to contact this replica, unless they just have.
    pub(crate) fn probe(&self, nodes: impl IntoIterator<Item = NodeId>) {
        let (hellos, now_ms) = (lock(&self.hellos), boot_ms());
        let is_due = |node: &NodeId| hellos.last_ms(*node).is_none_or(|ms| now_ms > ms + PROBE_MS);
        self.standbys.probe(nodes.into_iter().filter(is_due));
    }

    /// Begins or ends a term. The lock is held for both changes, so that the log accepts commands whenever
    /// [`Leader::leading`] returns a term.
    pub(super) fn set_leading(&self, leading: Option<Arc<Leading>>) {
        let mut current = lock(&self.leading);
        self.log.set_clock(leading.as_ref().map(|leading| leading.clock.clone()));
        *current = leading;
    }
}
