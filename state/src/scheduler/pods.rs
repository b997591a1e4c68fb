//! The records through which Kubernetes pods run in jobs and fillers.
//!
//! The tasks of such a workload start no process. Each holds resources for the one pod that is assigned to it. The pod
//! scheduler evaluates Kubernetes' constraints, and the state only stores the results.

pub(crate) mod commands;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{AllocationId, Epoch, FillerId, GpuMask, JobId, NodeId, Since},
    scheduler::{
        jobs::{Job, JobSpec},
        nodes::{Allocation, Node, Owner},
    },
};

/// A hash of the constraints that decide which nodes accept a pod.
pub type PodClass = u64;
/// The pod of each task that has one, by rank.
pub type AssignedPods = BTreeMap<u32, Pod>;

/// Identifies the pods that a job or a filler runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodGroup {
    /// The namespace of all the pods.
    pub namespace: String,
    /// The pod scheduler's name for the group.
    pub key: String,
    /// A hash of the request, with which the pod scheduler detects changes.
    pub digest: u64,
    /// Whether two roles must not share a node, for example because their pods use the same host port.
    pub separates_roles: bool,
    /// The last attempt after which the pods were complete. Pods do not outlive an attempt, so a requeued job is blocked
    /// until their controller has replaced them.
    pub complete_after: u32,
    /// Whether the waiting job is blocked because its pods would exceed a ResourceQuota.
    pub lacks_quota: Since<6, bool>,
}

/// A pod that may use a task's GPUs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pod {
    /// The pod's UID.
    pub uid: String,
    /// The name of its ResourceClaim. Empty if it has no GPUs.
    pub claim: String,
    /// The GPUs of each request of the claim.
    pub requests: BTreeMap<String, GpuMask>,
}

/// What has happened to the pods of an allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodMarks {
    /// The tasks of a gang that need no further pod, by rank, with the UID of the last one. Each releases its resources
    /// when its agent has stopped it.
    pub finished: BTreeMap<u32, String>,
    /// Whether all pods of the stopping allocation have been deleted in Kubernetes.
    pub is_deleted: bool,
    /// Whether preempting the filler instance would violate a disruption budget.
    pub is_protected: bool,
}

/// The state of a node in Kubernetes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodNode {
    /// The classes of pods that the node accepts.
    pub classes: BTreeSet<PodClass>,
    /// The cores that other schedulers' pods leave to Rowen.
    pub cpus: u32,
    /// The memory that they leave.
    pub memory_mib: u64,
    /// Whether the node is cordoned in Kubernetes.
    pub is_cordoned: bool,
}

/// Gives a task to a pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodAssignment {
    /// The task's allocation.
    pub allocation: AllocationId,
    /// The allocation's epoch.
    pub epoch: Epoch,
    /// The task's rank.
    pub rank: u32,
    /// The UID of the task's current pod. The assignment is skipped if another scheduler has changed it.
    pub replaces: Option<String>,
    /// The new pod.
    pub pod: Pod,
}

/// A command of the pod scheduler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PodCommand {
    /// Records the state of nodes. `None` means that a node is not in Kubernetes.
    SetNodes(Vec<(NodeId, Option<Arc<PodNode>>)>),
    /// Assigns pods to tasks. Outdated assignments are skipped.
    Assign(Vec<PodAssignment>),
    /// Reports that a requeued job has all its pods again.
    Complete {
        /// The job.
        job: JobId,
        /// Its last attempt.
        attempt: u32,
    },
    /// Ends a job whose pods have all exited. It is ignored unless the attempt is still running.
    Finish {
        /// The job.
        job: JobId,
        /// The attempt in which the pods ran.
        attempt: u32,
        /// 0 completes the job, and any other code fails it.
        exit_code: i32,
    },
    /// Sets a filler's maximum, and chooses the instances that stop.
    Resize {
        /// The filler.
        filler: FillerId,
        /// The number of its pods.
        max: u32,
        /// Instances that have no pod.
        stop: Vec<AllocationId>,
    },
    /// Changes a waiting job. If it grows or changes its queue, it is canceled and submitted again instead.
    Replace(JobId, Box<JobSpec>),
    /// Blocks a waiting job until [`PodCommand::Complete`], because its pods would exceed a ResourceQuota.
    Block {
        /// The job.
        job: JobId,
        /// Its last attempt.
        attempt: u32,
    },
    /// Adds finished tasks to allocations, and replaces their other marks.
    Mark(Vec<(AllocationId, PodMarks)>),
}

impl Node {
    /// Whether the node accepts pods of a class. Work without a class is always accepted.
    pub fn accepts(&self, class: Option<PodClass>) -> bool {
        class.is_none_or(|class| {
            self.pods.as_ref().is_some_and(|pods| pods.classes.contains(&class))
        })
    }
}

impl Job {
    /// Whether the next attempt must wait for new pods.
    pub fn awaits_pods(&self) -> bool {
        self.spec.run.pods.as_ref().is_some_and(|group| group.complete_after < self.attempt)
    }

    /// See [`PodGroup::lacks_quota`].
    pub fn lacks_quota(&self) -> bool {
        self.spec.run.pods.as_ref().is_some_and(|group| *group.lacks_quota)
    }
}

impl Allocation {
    /// The pod that is assigned to a task.
    pub fn pod(&self, rank: u32) -> Option<&Pod> {
        self.service.pods.as_ref()?.get(&rank)
    }

    /// See [`PodMarks::finished`].
    pub fn has_finished(&self, rank: usize) -> bool {
        self.service.pod_marks.iter().any(|marks| marks.finished.contains_key(&(rank as u32)))
    }

    /// See [`PodMarks::is_deleted`].
    pub fn has_deleted_pods(&self) -> bool {
        self.service.pod_marks.iter().any(|marks| marks.is_deleted)
    }

    /// See [`PodMarks::is_protected`].
    pub fn is_protected(&self) -> bool {
        self.service.pod_marks.iter().any(|marks| marks.is_protected)
    }
}

impl Cluster {
    /// The shortest grace period among the instances that a disruption budget protects.
    pub fn protected_notice_ms(&self) -> Option<u64> {
        self.derived.protected.get_min().map(|(notice_ms, _)| *notice_ms)
    }

    /// The active jobs that run pods, without their members.
    pub fn pod_jobs(&self) -> impl Iterator<Item = &Job> {
        self.derived.pod_jobs.iter().filter_map(|id| self.jobs.get(*id))
    }

    /// The group whose pods run in an allocation. `None` if its tasks run a command.
    pub fn pod_group(&self, allocation: &Allocation) -> Option<&PodGroup> {
        match allocation.owner {
            Owner::Gang { job, .. } => self.jobs.get(job)?.spec.run.pods.as_deref(),
            Owner::Instance { filler, .. } => {
                self.fillers.get(filler)?.spec_of(allocation).serving.pods.as_deref()
            }
        }
    }
}
