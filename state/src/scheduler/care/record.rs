//! The health record of one node: its failing checks, its repair, its probation and its history.

use std::{collections::BTreeMap, sync::Arc};

use rowen_derive::Deserialize;
use serde::{Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    model::{
        Earlier, GpuMask,
        codec::{self, Row},
        rules::clip,
    },
    scheduler::{
        care::{Policy, Trigger, policy::named},
        jobs::spec::DAY_MS,
    },
};

/// How long faults and events are kept.
const HISTORY_MS: u64 = 28 * DAY_MS;
const MAX_EVENTS: usize = 100;
const BLOCK_EVENTS: usize = 10;
const MAX_FAULTS: usize = 32;
/// One fault often has several symptoms, such as eight GPUs that fail together. Those within this time count once.
const INCIDENT_MS: u64 = 600_000;

/// The health record of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCare {
    /// The checks whose last result was not OK, by name.
    pub findings: BTreeMap<String, Finding>,
    /// Set while the node is out of service for a repair or a test.
    pub repair: Option<Repair>,
    /// The reason for a planned repair that is waiting for its turn.
    pub planned: Option<String>,
    /// The repairs and recoveries since the node last completed a probation.
    pub attempts: u32,
    /// The checks that its agent must run now.
    pub run: Option<CheckRun>,
    /// When its probation ends.
    pub probation_until_ms: Option<u64>,
    /// A node that recovered without a repair is suspect until then.
    pub suspect_until_ms: Option<u64>,
    /// The times of its faults, oldest first.
    pub faults_ms: Vec<u64>,
    /// Its history, oldest first.
    pub events: NodeHistory,
    /// When it went down while it was in service.
    pub(crate) down_ms: Option<u64>,
    /// Whether it has not recovered since its last fault.
    pub(crate) has_incident: bool,
    /// When each idle check last finished.
    pub(crate) idle_ms: BTreeMap<String, u64>,
    /// When checks were last requested after a failed job.
    pub(crate) after_failure_ms: Option<u64>,
}

named! {
    /// The result of a check, in order of severity.
    CheckStatus {
        /// The check passed.
        Ok "ok",
        /// The node works, but needs attention.
        Warning "warning",
        /// The check could not test the node.
        Unknown "unknown",
        /// The node is faulty.
        Critical "critical",
    }
}

/// The last result of a check that did not pass.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The result.
    pub status: CheckStatus,
    /// The check's message when it first had this result.
    pub message: String,
    /// When that was.
    pub since_ms: u64,
}

/// A node's way from a fault back into service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repair {
    /// The current stage.
    pub stage: RepairStage,
    /// The log index at which the stage began.
    pub index: u64,
    /// Whether no operator has requested it or taken it over. The circuit breaker counts such nodes.
    pub is_automatic: bool,
    /// Whether probation follows.
    pub is_fault: bool,
    /// The node's boot ID when the repair command started.
    pub(crate) boot_id: Option<String>,
    /// When the test fails unless it has started.
    pub(crate) deadline_ms: Option<u64>,
}

named! {
    /// The stages of a repair.
    RepairStage {
        /// The node waits for its tasks to end, and for the repair command.
        Drained "awaiting repair",
        /// The repair command is running.
        Repairing "in repair",
        /// The node runs its checks as soon as it is up and empty.
        Testing "testing",
        /// The repairs have failed, or an operator has cordoned or drained the node.
        Manual "needs operator",
    }
}

/// A request for an agent to run checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckRun {
    /// The log index of the request.
    pub id: u64,
    /// Why the checks run.
    pub trigger: Trigger,
    /// The names of the checks.
    pub checks: Vec<String>,
    /// The GPUs that the checks may use.
    pub gpus: GpuMask,
    /// When the request expires.
    pub(crate) deadline_ms: u64,
}

/// An entry in a node's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEvent {
    /// When it happened.
    pub at_ms: u64,
    /// The kind of event.
    pub kind: NodeEventKind,
    /// Whether it counted as a fault.
    pub is_fault: bool,
    /// The message of a check, a driver or an operator.
    pub detail: String,
}

impl NodeEvent {
    fn hash(&self) -> u128 {
        let mut bytes = Vec::with_capacity(codec::HASHED_BYTES);
        codec::canonical(self, &mut bytes);
        xxh3_128(&bytes)
    }
}

/// A node's events, oldest first. It is stored as a plain list.
///
/// A full history has tens of kilobytes. Views therefore share the events, and a change updates a digest instead of
/// hashing all of them again.
#[derive(Clone, Default, Eq)]
pub struct NodeHistory {
    /// No block is empty. A change copies only its own block.
    blocks: Vec<Arc<Vec<Arc<NodeEvent>>>>,
    /// The sum of the events' hashes.
    digest: u128,
}

impl NodeHistory {
    /// The events, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &NodeEvent> {
        self.blocks.iter().flat_map(|block| block.iter().map(Arc::as_ref))
    }

    /// Whether there are no events.
    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    fn len(&self) -> usize {
        self.blocks.iter().map(|block| block.len()).sum()
    }

    fn push(&mut self, event: NodeEvent) {
        self.digest = self.digest.wrapping_add(event.hash());
        match self.blocks.last_mut().filter(|block| block.len() < BLOCK_EVENTS) {
            Some(block) => Arc::make_mut(block).push(Arc::new(event)),
            None => self.blocks.push(Arc::new(vec![Arc::new(event)])),
        }
    }

    fn remove(&mut self, mut at: usize) -> Arc<NodeEvent> {
        let mut block = 0;
        while at >= self.blocks[block].len() {
            (at, block) = (at - self.blocks[block].len(), block + 1);
        }
        let event = Arc::make_mut(&mut self.blocks[block]).remove(at);
        self.blocks.retain(|block| !block.is_empty());
        self.digest = self.digest.wrapping_sub(event.hash());
        event
    }
}

impl PartialEq for NodeHistory {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest && self.iter().eq(other.iter())
    }
}

impl std::fmt::Debug for NodeHistory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl Serialize for NodeHistory {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.iter().collect::<Vec<_>>().serialize(serializer)
    }
}

impl<'de> serde::Deserialize<'de> for NodeHistory {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut history = NodeHistory::default();
        let events: Vec<_> = serde::Deserialize::deserialize(deserializer)?;
        events.into_iter().for_each(|event| history.push(event));
        Ok(history)
    }
}

impl Row for NodeCare {
    fn canonical(&self, version: u32, into: &mut Vec<u8>) {
        if !Earlier::NodeHistoryDigest.is_in(version) {
            return codec::canonical_in(version, self, into);
        }
        let NodeCare {
            findings,
            repair,
            planned,
            attempts,
            run,
            probation_until_ms,
            suspect_until_ms,
            faults_ms,
            events,
            down_ms,
            has_incident,
            idle_ms,
            after_failure_ms,
        } = self;
        let service =
            (findings, repair, planned, attempts, run, probation_until_ms, suspect_until_ms);
        let past = (faults_ms, events.digest, down_ms, has_incident, idle_ms, after_failure_ms);
        codec::canonical_in(version, &(service, past), into);
    }
}

named! {
    /// The kinds of event in a node's history.
    NodeEventKind {
        /// A check has a warning, or an unknown result.
        CheckWarned "check-warning",
        /// A check is critical.
        CheckFailed "check-failed",
        /// A check passes again.
        CheckPassed "check-passed",
        /// The node was declared lost.
        Down "down",
        /// A lost node's agent has connected again.
        Up "up",
        /// The node rebooted while it ran tasks.
        Rebooted "rebooted",
        /// A GPU or a link of the node has failed.
        PartFailed "hardware-fault",
        /// The node was cordoned.
        Cordoned "cordoned",
        /// The node was drained.
        Drained "drained",
        /// The repair command started.
        RepairStarted "repair-started",
        /// The repair command failed.
        RepairFailed "repair-failed",
        /// The repair command succeeded.
        Repaired "repaired",
        /// The node did not pass its test.
        TestFailed "test-failed",
        /// The node did not come back, or did not report its test, in time.
        TestTimedOut "test-timed-out",
        /// The node passed its test.
        TestPassed "test-passed",
        /// The node returned to service.
        Returned "returned",
        /// Its probation started.
        ProbationStarted "probation-started",
        /// Its probation ended.
        ProbationEnded "probation-ended",
        /// An operator cleared its record.
        Trusted "trusted",
    }
}

/// How strongly large gangs avoid a node. They use nodes with a lower risk first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Risk(u8);

impl Risk {
    /// Nothing is known against the node.
    pub const NONE: Risk = Risk(0);
    /// The highest risk that a large gang accepts.
    pub const TOLERABLE: Risk = Risk(5);
    /// The node is on probation.
    pub const PROBATION: Risk = Risk(6);
}

impl NodeCare {
    /// Whether the node has had enough faults for large gangs to avoid it.
    pub fn is_repeat_offender(&self, policy: &Policy) -> bool {
        policy.repeat_faults > 0 && self.faults_ms.len() >= policy.repeat_faults as usize
    }

    /// The node's risk. There are few levels, because the planner tries each.
    pub fn risk(&self, policy: &Policy) -> Risk {
        if self.probation_until_ms.is_some() {
            Risk::PROBATION
        } else if self.findings.values().any(|finding| finding.status == CheckStatus::Critical) {
            Risk::TOLERABLE
        } else if self.suspect_until_ms.is_some() {
            Risk(4)
        } else if self.is_repeat_offender(policy) {
            Risk(1 + (self.faults_ms.len() - policy.repeat_faults as usize).min(2) as u8)
        } else {
            Risk((!self.findings.is_empty()).into())
        }
    }

    /// Adds an event. A full history loses other events before its faults.
    pub(crate) fn note(&mut self, at_ms: u64, kind: NodeEventKind, detail: &str) {
        if self.events.len() >= MAX_EVENTS {
            let other = self.events.iter().take(MAX_FAULTS + 1).position(|event| !event.is_fault);
            self.events.remove(other.unwrap_or(0));
        }
        self.events.push(NodeEvent {
            at_ms,
            kind,
            is_fault: false,
            detail: clip(detail.to_owned()),
        });
    }

    /// Adds an event, and counts it as a fault unless it belongs to the previous one.
    pub(crate) fn note_fault(&mut self, at_ms: u64, kind: NodeEventKind, detail: &str) {
        self.note(at_ms, kind, detail);
        let is_recent = self.faults_ms.last().is_some_and(|last_ms| at_ms < last_ms + INCIDENT_MS);
        if !(self.has_incident && is_recent) && self.down_ms.is_none() {
            self.has_incident = true;
            self.faults_ms.push(at_ms);
            self.faults_ms.drain(..self.faults_ms.len().saturating_sub(MAX_FAULTS));
            let event = Arc::unwrap_or_clone(self.events.remove(self.events.len() - 1));
            self.events.push(NodeEvent { is_fault: true, ..event });
        }
    }

    /// Replaces the last event if it is a cordon for this reason, so that a drain after a survey is a single event.
    pub(crate) fn change_cordon_to_drain(&mut self, reason: &str) -> bool {
        let is_cordon = self.events.iter().next_back().is_some_and(|last| {
            last.kind == NodeEventKind::Cordoned && last.detail == clip(reason.to_owned())
        });
        if is_cordon {
            let cordon = Arc::unwrap_or_clone(self.events.remove(self.events.len() - 1));
            self.events.push(NodeEvent { kind: NodeEventKind::Drained, ..cordon });
        }
        is_cordon
    }

    /// Whether [`NodeCare::expire`] would change the record.
    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        let oldest =
            [self.events.iter().next().map(|event| event.at_ms), self.faults_ms.first().copied()];
        let ends = oldest.map(|at_ms| Some(at_ms? + HISTORY_MS));
        let ends = ends.into_iter().chain([self.probation_until_ms, self.suspect_until_ms]);
        ends.flatten().any(|end_ms| end_ms <= now_ms)
    }

    /// Drops old history, and ends a probation that is over.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        let old = |events: &NodeHistory| {
            events.iter().position(|event| now_ms >= event.at_ms + HISTORY_MS)
        };
        while let Some(at) = old(&self.events) {
            self.events.remove(at);
        }
        self.faults_ms.retain(|at_ms| now_ms < at_ms + HISTORY_MS);
        self.suspect_until_ms.take_if(|until_ms| *until_ms <= now_ms);
        if self.probation_until_ms.take_if(|until_ms| *until_ms <= now_ms).is_some() {
            self.attempts = 0;
            self.note(now_ms, NodeEventKind::ProbationEnded, "");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hashed(row: &NodeCare, version: u32) -> Vec<u8> {
        let mut bytes = Vec::new();
        row.canonical(version, &mut bytes);
        bytes
    }

    #[test]
    fn the_hashed_bytes_follow_the_history_but_do_not_grow_with_it() {
        let version = Earlier::NodeHistoryDigest.since();
        let mut row = NodeCare::default();
        for day in 0..3 * MAX_EVENTS as u64 {
            let (before, at_ms) = (hashed(&row, version), day * DAY_MS / 5);
            match day % 50 {
                0 => row.note_fault(at_ms, NodeEventKind::CheckFailed, "xid"),
                _ => row.note(at_ms, NodeEventKind::CheckWarned, &"x".repeat(200)),
            }
            row.expire(at_ms);
            assert_ne!(hashed(&row, version), before);
            assert_eq!(
                row.events.digest,
                row.events.iter().map(|event| event.hash()).fold(0, u128::wrapping_add)
            );
        }
        assert!(hashed(&row, version).len() < 200 && hashed(&row, version - 1).len() > 20_000);
    }
}
