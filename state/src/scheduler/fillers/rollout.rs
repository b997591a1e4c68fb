//! The state of a filler's rolling update: how far the current spec has been validated, and how many instances of each
//! spec may start. Requires cluster version 3.
//!
//! A new spec is first tried on a single instance, while the other instances keep running the last working spec. Once
//! that instance is serving, new instances start alongside the old ones. One old instance is stopped for each new
//! instance that is serving.

pub(crate) mod progress;

use std::{collections::BTreeMap, sync::Arc};

use rowen_derive::Deserialize;
use rowen_planted::{Bug, planted};
use serde::Serialize;

use crate::{
    Cluster,
    model::{AllocationId, Earlier, NodeId, Since},
    scheduler::{
        fillers::{Filler, FillerState},
        jobs::{FillerSpec, retry::pause_ms},
        nodes::Allocation,
    },
};

/// A rolling update replaces one in this many instances at a time. A quarter is also the default of Kubernetes.
pub(crate) const ROLLED_OF: u32 = 4;
/// The pause after a first failure.
pub(crate) const FIRST_PAUSE_MS: u64 = 1_000;
/// An instance without a probe counts as serving after its warm-up, but not before this time, because a mistyped
/// command also runs briefly.
const UNPROBED_MS: u64 = 5_000;
/// After failures on this many nodes in a row, the spec is blamed, and no node is tried for a while.
const NODES_IN_A_ROW: u32 = 3;
/// The number of nodes whose failures are remembered, and for how long.
const FAILED_NODES: (usize, u64) = (256, 3_600_000);
/// After a serving instance has failed, the update to its spec stops no other instance for this long.
const HALT_MS: u64 = 600_000;
/// Crashes within this time after a revision was proven can roll it back.
pub(crate) const PROBATION_MS: u64 = 600_000;
/// The shortest and the longest time for which the first instance of a revision must stay ready.
const SOAK_MS: (u64, u64) = (5_000, 60_000);

/// The progress of a filler's revisions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// How far the present specification is trusted.
    pub stage: Stage,
    /// The last specification that worked before the present one.
    pub worked: Option<Worked>,
    /// Where the present specification has failed.
    pub backoff: Backoff,
    /// An instance of the present specification was started, or an old one has left for it.
    pub tried: bool,
    /// The most earlier instances that ran beside the canary.
    pub tried_beside: u32,
    /// The number of instances that start before those of other fillers, because instances of this filler stopped for
    /// them.
    pub owed: u32,
    /// When an instance of the present specification last failed after it had served.
    pub crashed_ms: Option<u64>,
    /// Some instances may be on drained nodes.
    pub drains: bool,
    /// The warm-up of the present specification as it was measured, and when that was.
    pub measured: Option<(u64, u64)>,
    /// How many instances have failed or hung since the filler was created.
    pub restarts: u64,
    /// The update that is rolled back if the present specification fails.
    pub watch: Since<4, Option<Watch>>,
    /// Whether the last deployed specification failed and was rolled back automatically.
    pub rolled_back: Since<4, bool>,
    /// How often the compiled kernels were discarded, because they may have caused repeated failures.
    pub kernel_resets: Since<5, u64>,
}

/// The health of an update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// When the trial ended. `None` during the trial.
    pub proven_ms: Option<u64>,
    /// The number of instances of the new revision that failed after they were ready.
    pub crashes: u32,
    /// Whether the trial took the GPUs of an instance of the earlier revision.
    pub is_in_place: Since<6, bool>,
    /// Whether the trial has moved away from the only node on which it has failed.
    pub has_moved: Since<6, bool>,
}

/// How far the present specification of a filler is trusted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// An instance of it has served.
    #[default]
    Proven,
    /// No instance of it has served yet, and the filler has no other one that works.
    Fresh,
    /// One instance tries it. The others run the last specification that worked.
    Trial,
    /// It is on trial until an operator promotes it.
    Canary,
}

/// The last specification of a filler that worked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worked {
    /// The specification.
    pub spec: Arc<FillerSpec>,
    /// Where it has failed.
    pub backoff: Backoff,
    /// No instance of it starts before this time.
    pub until_ms: u64,
}

/// One of the two specifications with which an instance can start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Revision {
    /// The one that was deployed last.
    Present,
    /// The last one that worked, while the present one is on trial.
    Fallback,
}

/// The nodes on which instances of one specification have failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// For each node, how often in a row, and until when no instance starts there.
    pub nodes: BTreeMap<NodeId, (u32, u64)>,
    /// On how many more nodes instances have failed since the last one got ready.
    pub streak: u32,
}

impl Backoff {
    /// Counts a failure. Returns until when no instance starts on any node.
    pub(crate) fn failed(&mut self, node: NodeId, now_ms: u64) -> Option<u64> {
        self.nodes.retain(|_, (_, until_ms)| now_ms < *until_ms + FAILED_NODES.1);
        let is_new = !self.nodes.contains_key(&node);
        if is_new && self.nodes.len() >= FAILED_NODES.0 {
            let oldest = self.nodes.iter().min_by_key(|(_, (_, until_ms))| *until_ms);
            let oldest = *oldest.expect("the list is not empty").0;
            self.nodes.remove(&oldest);
        }
        let (times, until_ms) = self.nodes.entry(node).or_default();
        *times += 1;
        *until_ms = now_ms + pause_ms(FIRST_PAUSE_MS, *times);
        self.streak += u32::from(is_new);
        let beyond = self.streak.checked_sub(NODES_IN_A_ROW).filter(|_| is_new)?;
        Some(now_ms + pause_ms(FIRST_PAUSE_MS, beyond + 1))
    }

    /// Whether no instance starts on a node now.
    pub fn pauses(&self, node: NodeId, now_ms: u64) -> bool {
        let pauses = self.nodes.get(&node).is_some_and(|(_, until_ms)| now_ms < *until_ms);
        pauses && !planted(Bug::FailedNodeAgain)
    }

    /// How often instances have failed on a node lately.
    pub fn failures_on(&self, node: NodeId, now_ms: u64) -> u32 {
        let recent =
            self.nodes.get(&node).filter(|(_, until_ms)| now_ms < until_ms + FAILED_NODES.1);
        recent.map_or(0, |(times, _)| *times)
    }
}

/// The number of a filler's instances that are not stopping, not on drained nodes and not only kept warm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Headcount {
    /// Those that run the present specification.
    pub present: u32,
    /// Those that run another one.
    pub earlier: u32,
}

impl Headcount {
    /// The instances that count for a revision.
    pub fn of(self, revision: Revision) -> u32 {
        if revision == Revision::Present { self.present } else { self.earlier }
    }

    /// All of them.
    pub fn all(self) -> u32 {
        self.present + self.earlier
    }

    /// Counts one more instance.
    pub fn add(&mut self, revision: Revision) {
        match revision {
            Revision::Present => self.present += 1,
            Revision::Fallback => self.earlier += 1,
        }
    }

    /// Stops counting an instance of `filler` that stayed until now.
    pub fn remove(&mut self, filler: &Filler, instance: &Allocation) {
        match filler.is_former(instance) && self.earlier > 0 {
            true => self.earlier -= 1,
            false => self.present -= 1,
        }
    }
}

impl Allocation {
    /// Whether an instance is neither stopping nor waiting for its replacement on a drained node.
    pub fn stays(&self) -> bool {
        self.stop.is_none() && self.service.drained_ms.is_none()
    }
}

impl Filler {
    /// Whether the present specification is only tried, and the last one that worked does the serving.
    pub fn is_on_trial(&self) -> bool {
        matches!(self.rollout.stage, Stage::Trial | Stage::Canary)
    }

    /// Whether the trial of an update has ended so recently that failures can still roll the update back.
    pub fn is_on_probation(&self, now_ms: u64) -> bool {
        let proven_ms = self.rollout.watch.and_then(|watch| watch.proven_ms);
        self.state == FillerState::Active
            && self.rollout.worked.is_some()
            && proven_ms.is_some_and(|at_ms| now_ms < at_ms + PROBATION_MS)
    }

    /// Whether all instances run the present specification, and none waits for a successor.
    pub fn is_steady(&self) -> bool {
        self.former.is_empty() && !self.is_on_trial() && !self.rollout.drains
    }

    /// A spec and the nodes on which it has failed, or `None` if no instance of it may start now.
    pub fn startable(
        &self,
        revision: Revision,
        now_ms: u64,
    ) -> Option<(&Arc<FillerSpec>, &Backoff)> {
        let (spec, backoff, until_ms) = match (revision, &self.rollout.worked) {
            (Revision::Present, _) => (&self.spec, &self.rollout.backoff, self.backoff_until_ms),
            (Revision::Fallback, Some(worked)) if self.is_on_trial() => {
                (&worked.spec, &worked.backoff, worked.until_ms)
            }
            (Revision::Fallback, _) => return None,
        };
        (self.state == FillerState::Active && until_ms <= now_ms).then_some((spec, backoff))
    }

    /// The revision that an instance runs, or `None` if no more instances start with it.
    pub fn revision_of(&self, instance: &Allocation) -> Option<Revision> {
        if !self.is_former(instance) {
            return Some(Revision::Present);
        }
        let worked = self.rollout.worked.as_ref().filter(|_| self.is_on_trial())?;
        (!worked.spec.runs_differently(self.spec_of(instance))).then_some(Revision::Fallback)
    }

    /// How many more instances of a specification may start, if the filler is to have `wanted`. While instances are
    /// replaced, it may have a quarter more.
    pub fn room_for(&self, revision: Revision, has: Headcount, wanted: u32, now_ms: u64) -> u32 {
        let on_trial = self.is_on_trial() && !planted(Bug::TrialUnlimited);
        match revision {
            Revision::Present if on_trial => 1_u32.saturating_sub(has.present),
            Revision::Present => {
                let replaces = has.earlier > 0 && !self.is_halted(now_ms);
                let beside = if replaces { self.batch(has) } else { 0 };
                wanted.saturating_sub(has.present).min((wanted + beside).saturating_sub(has.all()))
            }
            Revision::Fallback if on_trial => wanted.saturating_sub(has.earlier),
            Revision::Fallback => 0,
        }
    }

    /// Whether the filler has lost instances of its minimum since the one started that tries a specification.
    pub fn has_lost_minimum(&self, has: Headcount) -> bool {
        self.is_on_trial() && has.earlier < self.min_instances().min(self.rollout.tried_beside)
    }

    /// Whether no instance of the minimum may leave for a trial. A trial that a gang has evicted leaves the minimum no
    /// fewer instances than it did the first time.
    pub fn spares_minimum(&self, has: Headcount) -> bool {
        let beside = self.rollout.tried_beside;
        self.is_on_trial() && beside > 0 && beside >= self.min_instances().min(has.earlier)
    }

    /// Whether the current spec has been tried, even if it is due for another try.
    pub fn was_ever_tried(&self) -> bool {
        self.rollout.tried || self.rollout.tried_beside > 0
    }

    /// Whether an instance tries a specification and is not ready, so that it leaves its GPUs to the minimum.
    pub fn gives_way(&self, instance: &Allocation) -> bool {
        self.is_on_trial() && !self.is_former(instance) && !self.is_ready(instance)
    }

    /// How many instances are replaced at a time.
    pub fn batch(&self, has: Headcount) -> u32 {
        has.all().min(self.max_instances()).div_ceil(ROLLED_OF)
    }

    /// Whether an instance of the present specification has lately failed after it had served.
    pub fn is_halted(&self, now_ms: u64) -> bool {
        self.rollout.crashed_ms.is_some_and(|at_ms| now_ms < at_ms + HALT_MS)
    }

    /// Whether an instance is ready, and can be relied on to take the place of another.
    pub fn serves(&self, instance: &Allocation, now_ms: u64) -> bool {
        let spec = self.spec_of(instance);
        let from_ms = match spec.readiness {
            Some(_) => 0,
            None => instance.tasks[0].since_ms + spec.warm_up_ms.max(UNPROBED_MS),
        };
        self.is_ready(instance) && from_ms <= now_ms
    }

    /// Whether an instance has shown that its specification works, so that older instances can stop. On trial, it must
    /// stay ready for as long as it took to warm up, within [`SOAK_MS`]: a slow start makes a wrong decision costlier.
    pub(crate) fn proves(&self, instance: &Allocation, now_ms: u64) -> bool {
        let soaks =
            self.is_on_trial() && self.rollout.watch.is_some() && self.spec.readiness.is_some();
        let soak_ms = if soaks { self.warm_up_ms().clamp(SOAK_MS.0, SOAK_MS.1) } else { 0 };
        self.serves(instance, now_ms) && instance.tasks[0].since_ms + soak_ms <= now_ms
    }

    /// How long an instance takes to become ready: the measured time, or else the spec's.
    pub fn warm_up_ms(&self) -> u64 {
        self.rollout.measured.map_or(self.spec.warm_up_ms, |(warm_up_ms, _)| warm_up_ms)
    }
}

impl Cluster {
    /// The live instances of a filler, oldest first.
    pub fn instances_of<'a>(&'a self, filler: &'a Filler) -> impl Iterator<Item = &'a Allocation> {
        filler.instances.iter().filter_map(|id: &AllocationId| self.allocations.get(*id))
    }

    /// Counts the instances that a filler [needs](Filler::needs). It does not visit those of a steady filler, which can have 100,000.
    pub fn headcount(&self, filler: &Filler) -> Headcount {
        if filler.is_steady() || !self.has(Earlier::Rollouts) {
            let others = self.count_leavers(filler.id) + filler.warm_instances().len();
            return Headcount { present: (filler.instances.len() - others) as u32, earlier: 0 };
        }
        let mut has = Headcount::default();
        for instance in self.instances_of(filler).filter(|one| filler.needs(one)) {
            has.add(if filler.is_former(instance) {
                Revision::Fallback
            } else {
                Revision::Present
            });
        }
        has
    }
}
