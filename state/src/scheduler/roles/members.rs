//! The stored progress of a job with roles, and queries about its replicas.

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{
        Earlier, JobId, NodeId, Since,
        reasons::{Note, Why},
    },
    scheduler::{
        jobs::{Hold, Job, JobState, Within},
        nodes::{Allocation, TaskPhase, Tasks},
        roles::JobRole,
    },
};

/// The index of a replica, as in [`crate::scheduler::jobs::TaskOf`], is its role's position times this number plus its replica number.
const ROLE_STRIDE: u32 = 10_000;

/// A role's position and a replica number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaIndex {
    /// The position in [`crate::scheduler::roles::Roles::all`].
    pub role: usize,
    /// The number of the replica, from 0.
    pub replica: u32,
}

impl ReplicaIndex {
    /// Splits the index of a replica.
    pub fn of(index: u32) -> ReplicaIndex {
        ReplicaIndex { role: (index / ROLE_STRIDE) as usize, replica: index % ROLE_STRIDE }
    }

    /// The index of the replica, or `None` if no replica can have these numbers.
    pub fn index(self) -> Option<u32> {
        let first = u32::try_from(self.role).ok()?.checked_mul(ROLE_STRIDE)?;
        first.checked_add(self.replica).filter(|_| self.replica < ROLE_STRIDE)
    }
}

/// The stage of a job's current attempt. The job's own row stays queued until the job has finished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "MembersPhase")]
pub enum ReplicasPhase {
    /// The job waits for a placement of all required replicas.
    #[default]
    Waiting,
    /// Each required replica has a pending placement. They are bound or released together.
    Pending,
    /// The required replicas have started.
    Active,
    /// The replicas are being stopped. The job then finishes or is requeued.
    Stopping,
}

/// What a job remembers of a replica, also after the replica's row has gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Member")]
pub struct RoleReplica {
    /// The replica's row.
    pub id: JobId,
    /// The rank in the job of the replica's first worker. It never changes.
    pub first_rank: u32,
    /// How the replica has finished in the job's current attempt.
    pub end: Option<JobState>,
    /// The replica's first attempt within the job's current attempt.
    pub first_attempt: u32,
    /// The replica's latest attempt that has ended.
    pub last_attempt: u32,
    /// The tasks of that attempt.
    pub last_tasks: Tasks,
    /// Whether the replica had failed as a required replica before an extra one took its place.
    pub(crate) failed_as_required: Since<6, bool>,
}

/// The progress of a job with roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Members")]
pub struct RoleReplicas {
    /// The stage of the current attempt.
    pub phase: ReplicasPhase,
    /// By index.
    pub all: BTreeMap<u32, RoleReplica>,
    /// The domain of the current attempt.
    pub within: Option<Within>,
    /// Since when a role has had fewer replicas than its minimum.
    pub below_min_since_ms: Option<u64>,
    /// The job's final state, once it is decided.
    pub(crate) ending: Option<(JobState, Why)>,
    /// The index of each replica, by its first rank.
    pub(crate) by_rank: BTreeMap<u32, u32>,
    pub(crate) next_rank: u32,
    /// When the next readiness timeout expires.
    pub(crate) ready_by_ms: Since<6, Option<u64>>,
}

impl RoleReplicas {
    /// The replicas of a role, each with its index.
    pub fn of_role(&self, role: usize) -> impl Iterator<Item = (u32, &RoleReplica)> {
        let first = role as u32 * ROLE_STRIDE;
        self.all.range(first..first + ROLE_STRIDE).map(|(index, member)| (*index, member))
    }

    /// The replicas with their indexes, by rank.
    pub fn ranked(&self) -> impl Iterator<Item = (u32, &RoleReplica)> {
        self.by_rank.values().map(|index| (*index, &self.all[index]))
    }

    /// The number of a role's replicas that have finished in this state.
    pub(crate) fn ended(&self, role: usize, state: JobState) -> u32 {
        self.of_role(role).filter(|(_, member)| member.end == Some(state)).count() as u32
    }
}

impl Job {
    /// Whether the row stands for other rows: the tasks of an array, or the replicas of a job with roles.
    pub fn has_parts(&self) -> bool {
        self.array.is_some() || self.members.is_some()
    }

    /// The role and number of a replica. `None` for any other job.
    pub fn replica_index(&self) -> Option<ReplicaIndex> {
        self.task_of.filter(|_| self.spec.is_replica()).map(|task| ReplicaIndex::of(task.index))
    }

    /// What follows the job's ID and `_` in the name of an array task or a replica, such as `3` or `train_3`.
    pub fn part_name(&self) -> Option<String> {
        let index = self.task_of?.index;
        Some(match self.spec.control.member_of_role.as_deref() {
            Some(role) => format!("{role}_{}", ReplicaIndex::of(index).replica),
            None => index.to_string(),
        })
    }

    /// The ID of the job that users see. It differs from the row's own ID only for a replica.
    pub fn whole(&self) -> JobId {
        if self.spec.is_replica() { self.turn() } else { self.id }
    }

    /// The stage of a job with roles.
    pub fn phase(&self) -> Option<ReplicasPhase> {
        self.members.as_ref().map(|members| members.phase)
    }
}

impl Cluster {
    /// The job of an active replica, and the replica's role.
    pub fn role_of(&self, member: &Job) -> Option<(&Job, &JobRole)> {
        let role = member.replica_index()?.role;
        let job = self.jobs.get(member.turn())?;
        Some((job, job.spec.roles()?.all.get(role)?))
    }

    /// The active replicas of a role, by number.
    pub fn replicas_of(&self, job: &Job, role: usize) -> impl Iterator<Item = &Job> {
        let members = job.members.iter().flat_map(move |members| members.of_role(role));
        members.filter_map(|(_, member)| self.jobs.get(member.id)).filter(|row| !row.state.ended())
    }

    /// Whether a replica restarts alone while another replica of its role continues, and so keeps the results of its work.
    pub(crate) fn has_surviving_peer(&self, member: &Job) -> bool {
        let Some(((job, role), index)) = self.role_of(member).zip(member.replica_index()) else {
            return false;
        };
        role.restarts_alone
            && self
                .replicas_of(job, index.role)
                .any(|peer| peer.id != member.id && peer.state == JobState::Running)
    }

    /// Whether a row is a component of a batch job, and can therefore be canceled on its own.
    pub(crate) fn is_component(&self, row: &Job) -> bool {
        row.spec.is_replica() && row.spec.runs_once() && self.has(Earlier::ComponentCancels)
    }

    /// The job of a replica that starts or stops on its own, and the event for that job's history.
    pub(crate) fn event_for_job(&self, member: JobId, note: &Note) -> Option<(JobId, Note)> {
        let is_relevant = matches!(note, Note::Bound { .. } | Note::Stops(_));
        let row = is_relevant.then(|| self.jobs.get(member))??;
        let (job, role) = self.role_of(row).filter(|_| self.has(Earlier::ReplicaSupervision))?;
        let replica = row.part_name().filter(|_| job.phase() == Some(ReplicasPhase::Active))?;
        let event = match note.clone() {
            Note::Bound { attempt, .. } if job.reason_index != self.meta.applied => {
                Note::ReplicaStarts { replica, attempt }
            }
            Note::Stops(Why::TimeLimit { .. }) => return None,
            Note::Stops(why) if role.restarts_alone || matches!(why, Why::Cancelled { .. }) => {
                Note::ReplicaStops { replica, why }
            }
            _ => return None,
        };
        Some((job.id, event))
    }

    /// Whether a replica is running, and has passed its role's probe if there is one.
    pub fn is_ready(&self, member: &Job) -> bool {
        let has_probe = self.role_of(member).is_some_and(|(_, role)| role.readiness.is_some());
        let has_passed = |own: &Allocation| own.tasks[0].phase == TaskPhase::Ready;
        member.state == JobState::Running
            && !self.has_exited(member)
            && (!has_probe
                || member
                    .allocation
                    .and_then(|id| self.allocations.get(id))
                    .is_some_and(has_passed))
    }

    /// The pending placement of a job. For a job with roles, it combines those of all required replicas.
    pub fn pending_placement(&self, job: &Job) -> Option<Hold> {
        let is_pending = job.phase() == Some(ReplicasPhase::Pending);
        let mut holds = is_pending
            .then(|| self.tasks_of(job.id))
            .into_iter()
            .flatten()
            .chain([job])
            .filter_map(|row| row.hold.as_ref());
        let mut all = holds.next()?.clone();
        for hold in holds {
            all.places.extend(&hold.places);
            all.victims.extend(&hold.victims);
        }
        all.victims.sort_unstable();
        all.victims.dedup();
        Some(all)
    }

    /// The jobs with a pending placement on a node, including those that cluster version 5 does not list there.
    pub(crate) fn pending_on(&self, node: NodeId) -> Vec<JobId> {
        let members = self.pending_jobs_with_roles().flat_map(|job| self.tasks_of(job.id));
        let without_gpus = members.filter(|member| {
            let mut places = member.hold.iter().flat_map(|hold| &hold.places);
            places.any(|place| place.node == node && place.gpus.is_empty())
        });
        let holders = self.nodes.get(node).into_iter().flat_map(|node| node.holders());
        holders.chain(without_gpus.map(|member| member.id)).collect()
    }

    /// The required replicas that wait while the rest of their job is running.
    pub fn waiting_replicas(&self) -> impl Iterator<Item = &Job> {
        self.derived.waiting_replicas.iter().filter_map(|id| self.jobs.get(*id))
    }

    /// The jobs whose replicas have pending placements together.
    pub fn pending_jobs_with_roles(&self) -> impl Iterator<Item = &Job> {
        self.derived.pending_members.iter().filter_map(|id| self.jobs.get(*id))
    }
}
