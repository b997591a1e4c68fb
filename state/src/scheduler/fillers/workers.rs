//! Instances with several workers. Such an instance is one allocation with a task on each of its nodes, and worker 0
//! has its endpoint and its probe.

use rowen_derive::Deserialize;
use rowen_topology::Level;
use serde::Serialize;

use crate::{
    model::{
        FieldError, NodeId,
        reasons::Problem,
        rules::{Problems, range},
    },
    scheduler::{
        jobs::FillerSpec,
        nodes::{Allocation, StopReason},
    },
};

/// The most workers of one instance. Each report about an instance scans its workers.
const MAX_WORKERS: u64 = 128;

/// The layout of instances that have several workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceGang {
    /// The number of workers, each of which runs on a different node.
    pub workers: u32,
    /// All workers of an instance are inside one domain of this level.
    pub required: Level,
}

impl InstanceGang {
    pub(crate) fn check(self, spec: &FillerSpec, found: &mut Problems) {
        found.check(range("workers", self.workers.into(), 1, MAX_WORKERS));
        if spec.resources.is_share() {
            let problem = Problem::FractionForGang { workers: self.workers };
            found.check(Err(FieldError::invalid("resources.gpu_milli", problem)));
        }
    }
}

impl FillerSpec {
    /// The number of workers of each instance.
    pub fn workers(&self) -> u32 {
        self.serving.gang.map_or(1, |gang| gang.workers)
    }

    /// The GPUs of a whole instance. A fraction of a GPU counts as one.
    pub fn instance_gpus(&self) -> u32 {
        self.workers() * self.resources.place_gpus()
    }
}

impl Allocation {
    /// Whether it is an instance with several workers.
    pub fn is_instance_gang(&self) -> bool {
        self.tasks.len() > 1 && self.owner.filler().is_some()
    }

    /// The node of each task, by rank.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.tasks.iter().map(|task| task.node)
    }

    /// Whether all workers other than worker 0 are running.
    pub fn are_peers_up(&self) -> bool {
        self.tasks.len() == 1 || self.tasks.iter().skip(1).all(|task| task.phase.up())
    }

    /// When a task of a stopping allocation receives SIGTERM. Worker 0 of an instance needs its peers to finish its
    /// requests, so they receive the signal when it has exited. An instance that lacks a worker has nothing to finish.
    pub fn sigterm_ms(&self, rank: usize) -> Option<u64> {
        let stop = self.stop?;
        let is_broken = || {
            stop.reason == StopReason::NodeLost || !self.tasks.iter().all(|task| task.phase.up())
        };
        Some(match self.is_instance_gang() {
            true if is_broken() => stop.since_ms,
            true if rank > 0 => stop.deadline_ms,
            _ => stop.since_ms + stop.withdraw_ms,
        })
    }
}
