//! The event history of a filler and its instances, stored as archive records. Requires cluster version 3.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{Earlier, FillerId, NodeId, Outcome},
    scheduler::nodes::{Allocation, Owner, StopReason},
};

/// An event in a filler's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FillerEvent {
    /// When it happened, unix time.
    pub at_ms: u64,
    /// The instance's number and node, or `None` for an event of the whole filler.
    pub instance: Option<(u64, NodeId)>,
    /// What happened.
    pub what: Happened,
}

/// An event of a filler or an instance. `by` is the user who requested it.
#[expect(missing_docs, reason = "each variant has its sentence in `messages/filler.rs`")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Happened {
    Deployed { by: String, canary: bool },
    Promoted { by: String },
    RolledBack { by: String },
    Scaled { by: String, min: u32, max: u32 },
    Drained { by: String },
    Proven,
    Started { fallback: bool },
    Ready { after_ms: u64 },
    ProbeFails(String),
    ProbePasses,
    Told(StopReason),
    Ended { code: i32, message: String },
    Lost(String),
    Restarted { by: String },
    AutoRolledBack,
    Autoscaled { wanted: u32 },
}

impl Cluster {
    /// The archive key prefix of a filler's history. The newest event has the first key, because the history is
    /// unbounded and is read from its end.
    pub fn filler_story_prefix(id: FillerId) -> Vec<u8> {
        [b"filler/", &id.0.to_be_bytes()[..]].concat()
    }

    /// The archive's key of the node on which an instance ran. The value is [`crate::scheduler::jobs::AttemptNodes`].
    pub fn instance_key(id: FillerId, number: u64) -> Vec<u8> {
        [b"instance/", &id.0.to_be_bytes()[..], &number.to_be_bytes()].concat()
    }

    /// Adds an event of the whole filler to its history.
    pub(crate) fn tell_filler(&self, id: FillerId, what: Happened, outcome: &mut Outcome) {
        self.add_to_story(id, None, what, outcome);
    }

    /// Adds an instance's event to its filler's history. Other allocations are ignored.
    pub(crate) fn tell_instance(
        &self,
        instance: &Allocation,
        what: Happened,
        outcome: &mut Outcome,
    ) {
        if let Owner::Instance { filler, number } = instance.owner {
            self.add_to_story(filler, Some((number, instance.tasks[0].node)), what, outcome);
        }
    }

    pub(crate) fn add_to_story(
        &self,
        id: FillerId,
        instance: Option<(u64, NodeId)>,
        what: Happened,
        outcome: &mut Outcome,
    ) {
        if !self.has(Earlier::Rollouts) {
            return;
        }
        let mut key = Cluster::filler_story_prefix(id);
        key.extend_from_slice(&(!self.meta.applied).to_be_bytes());
        key.extend_from_slice(&(!(outcome.records.len() as u32)).to_be_bytes());
        let event = FillerEvent { at_ms: self.meta.now_ms, instance, what };
        outcome.records.push(self.record(key, event));
    }
}
