//! The stored representation of a job, from submission until it finishes.

use std::sync::Arc;

use rowen_derive::Deserialize;
use rowen_planted::{Bug, planted};
use serde::Serialize;

use crate::{
    Cluster,
    model::{
        AllocationId, Array, HeldBy, JobId, NodeId, Place, Since,
        reasons::{Note, StopKind, Why},
    },
    scheduler::{
        goodput::JobGoodput,
        jobs::{
            Hang, IdleWarning, Inputs, JobSpec, MailTypes, Recovery, Retry, Signals, TaskOf, Usage,
        },
        nodes::{StopReason, Tasks},
        roles::{ReplicasPhase, RoleReplicas},
        sources::ResolvedSources,
    },
};

/// Where a job is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobState {
    /// It waits in its queue.
    Queued,
    /// GPUs are being cleared for it.
    Holding,
    /// It was given GPUs, but not all of its tasks are up yet.
    Starting,
    /// All tasks are up.
    Running,
    /// Its tasks are being ended.
    Stopping,
    /// Every task ended with exit code 0.
    Completed,
    /// It failed by itself more often than it may restart, or it ran over its time limit.
    Failed,
    /// It was cancelled.
    Cancelled,
}

impl JobState {
    /// Whether it waits for GPUs.
    pub fn waits(self) -> bool {
        matches!(self, JobState::Queued | JobState::Holding)
    }

    /// Whether an attempt of it has GPUs.
    pub fn has_gpus(self) -> bool {
        matches!(self, JobState::Starting | JobState::Running | JobState::Stopping)
    }

    /// Whether the state is final.
    pub fn ended(self) -> bool {
        matches!(self, JobState::Completed | JobState::Failed | JobState::Cancelled)
    }
}

/// A pending placement: GPUs that are being vacated for a gang. No other job can receive them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// The places that the gang is to have, by rank.
    pub places: Vec<Place>,
    /// The allocations that have to leave first. They have these GPUs, or cores and memory that the gang needs beside
    /// them. They are sorted.
    pub victims: Vec<AllocationId>,
    /// When the hold began.
    pub since_ms: u64,
    /// When the last of the victims is killed at the latest.
    pub deadline_ms: u64,
    /// Log index of the entry that made the hold.
    pub index: u64,
    /// How many workers have no place yet. This is above 0 only after a gang has lost some places of its last attempt.
    /// It keeps the others until a plan finds new ones for the rest, or gives up.
    pub lacks: u32,
    /// See [`crate::scheduler::nodes::Service::provisional_for`].
    pub provisional_for: Since<7, Option<JobId>>,
}

/// An event in a job's history, which is stored in the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEvent {
    /// Log index of the entry that caused it.
    pub index: u64,
    /// When it happened, by the state's clock.
    pub at_ms: u64,
    /// The event and its cause.
    pub what: Note,
}

/// A job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// Its id.
    pub id: JobId,
    /// The request.
    pub spec: Arc<JobSpec>,
    /// Where it is in its life.
    pub state: JobState,
    /// Why it waits, or how it ended.
    pub reason: Note,
    /// Log index of the decision behind `reason`.
    pub reason_index: u64,
    /// How many attempts were started.
    pub attempt: u32,
    /// How many attempts failed by themselves.
    pub failures: u32,
    /// The allocation of the present attempt.
    pub allocation: Option<AllocationId>,
    /// The pending placement of the next attempt. A job has one while it is [`JobState::Holding`], and can have one
    /// while its current attempt is [`JobState::Stopping`].
    pub hold: Option<Hold>,
    /// Why its attempt is being ended. The first reason stays if others follow, except that a cancel replaces it, and
    /// a requeue replaces the time limit.
    pub stopping: Option<StopReason>,
    /// When it was submitted.
    pub submitted_ms: u64,
    /// When the latest attempt's pending placement was created, if it had one.
    pub held_ms: Option<u64>,
    /// When the last attempt was bound.
    pub bound_ms: Option<u64>,
    /// When all tasks of the last attempt were up.
    pub running_ms: Option<u64>,
    /// When it ended.
    pub ended_ms: Option<u64>,
    /// The exit code of the first task that failed in the last attempt.
    pub exit_code: i32,
    /// GPU-microseconds of the attempts that are over.
    pub gpu_us: u128,
    /// The tasks of the newest attempt that has ended, by rank.
    pub last_tasks: Tasks,
    /// When it began to wait: when it was submitted, or when it was queued again after its last attempt. In version 1
    /// this is always the time when it was submitted.
    pub queued_ms: u64,
    /// The spare nodes, which replace failed nodes. Fillers can use them, but other gangs cannot.
    pub spares: Vec<NodeId>,
    /// When a task last reported that the gang has saved its work.
    pub checkpoint_ms: Option<u64>,
    /// Its number among the jobs of its tenant, from 1. In version 1 it is 0.
    pub number: u64,
    /// The ID that the job's processes see. It is `number` if the job's tenant submitted it or owns its queue, because
    /// that tenant sees no other number. Otherwise, it is `id`.
    pub own_id: u64,
    /// The submitter, as `ROLE/NAME`. Empty in version 1.
    pub user: String,
    /// The backoff and the nodes to avoid, if the job has failed on its own.
    pub retry: Option<Retry>,
    /// How far its tasks are, if it is an array.
    pub array: Option<Box<Array>>,
    /// Which task of which array it is.
    pub task_of: Option<TaskOf>,
    /// The job is queued but cannot start, regardless of capacity. `reason` explains why.
    pub blocked: bool,
    /// Whether a user or an operator has held the job, as with `scontrol hold`.
    pub on_hold: Option<HeldBy>,
    /// The number of label rules at the end of the list that its queue has added.
    pub pool_rules: u32,
    /// The signals that its present attempt was sent.
    pub signals: Option<Box<Signals>>,
    /// The usage of the finished attempts.
    pub used: Usage,
    /// The inputs of a finished job, while it can be requeued.
    pub inputs: Since<4, Option<Box<Inputs>>>,
    /// The last time that the job missed its progress deadline.
    pub hang: Since<4, Option<Hang>>,
    /// The number of steps that all attempts have requested.
    pub steps: Since<4, u32>,
    /// How its GPU time was spent, from its first attempt on. Read it with [`crate::Cluster::goodput_of`].
    pub goodput: Since<4, Option<Box<JobGoodput>>>,
    /// The events of the current attempt, or of the whole array, for which mail has been requested.
    pub mailed: Since<5, MailTypes>,
    /// The progress of a job with roles.
    pub members: Since<5, Option<Box<RoleReplicas>>>,
    /// The part of the time limit that the latest attempt does not have: what its budgets did not cover, and for a member,
    /// what had passed when it started or was running.
    pub spent_ms: Since<5, u64>,
    /// The latest warning about idle GPUs.
    pub idle_warning: Since<5, Option<Box<IdleWarning>>>,
    /// Whether its latest pending placement waited only for fillers and leases.
    pub is_held_for_sales: Since<5, bool>,
    /// The number of workers of its largest attempt so far.
    pub most_workers: Since<7, u32>,
    /// Present once the job has been interrupted by a failure or a drain.
    pub recovery: Since<7, Option<Box<Recovery>>>,
    /// How often it was moved, or its provisional attempt was preempted, because it saves a checkpoint on notice.
    pub interruptions: Since<7, u32>,
    /// The versions of its cached files, from its first start on. See [`crate::Cluster::source_owner`].
    pub sources: Since<8, ResolvedSources>,
    /// Whether release 0.6.0 has started the job, so that later attempts run under the same Unix account.
    pub keeps_account: Since<8, bool>,
    /// How long its interrupted attempts have had GPUs, since it was submitted or requeued, or reached its time limit.
    pub ran_ms: Since<8, u64>,
    /// The part of the time limit that the attempt of its pending placement will not have.
    pub next_cut_ms: Since<8, u64>,
}

/// The nodes on which the workers of an earlier attempt ran, by rank. Their logs are still there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptNodes(pub Vec<NodeId>);

impl Job {
    /// Puts the job on hold. An earlier hold stays if it is harder to release.
    pub(crate) fn hold_for(&mut self, by: HeldBy) {
        let strength = |by: &HeldBy| match by {
            HeldBy::Prolog | HeldBy::Suspension => 0,
            HeldBy::User => 1,
            HeldBy::Credit => 2,
            HeldBy::Operator => 3,
        };
        self.on_hold = self.on_hold.into_iter().chain([by]).max_by_key(strength);
    }

    /// Whether it waits for nothing but room.
    pub fn is_eligible(&self) -> bool {
        self.state.waits()
            && !self.blocked
            && self.array.is_none()
            && self.phase().is_none_or(|phase| phase == ReplicasPhase::Waiting)
    }

    /// Whether the current attempt has received the signal that precedes its time limit.
    pub(crate) fn is_warned(&self) -> bool {
        self.signals.as_ref().is_some_and(|signals| signals.warned_of_ms.is_some())
    }

    /// The hang of its running attempt, which is being diagnosed.
    pub fn current_hang(&self) -> Option<Hang> {
        self.hang.filter(|hang| hang.attempt == self.attempt && self.state == JobState::Running)
    }

    /// Whether it has hung more often than it may restart.
    pub(crate) fn has_hung_too_often(&self) -> bool {
        let both = self.hang.zip(self.spec.control.progress.as_deref());
        both.is_some_and(|(hang, deadline)| hang.number > deadline.restarts)
    }

    /// Whether the gang has fewer spare nodes than requested.
    pub(crate) fn lacks_spares(&self) -> bool {
        let stands =
            matches!(self.state, JobState::Holding | JobState::Starting | JobState::Running);
        stands && self.spares.len() < self.spec.shape.spares as usize
    }

    /// When the running attempt reaches its time limit. `None` if the job is not running or has no limit.
    pub fn limit_ms(&self) -> Option<u64> {
        Some(self.limit_from_ms()? + self.spec.time_limit_ms?)
    }

    /// The time limit of the latest attempt. That of a member is its job's.
    pub fn attempt_limit_ms(&self, cluster: &Cluster) -> Option<u64> {
        let whole = cluster.role_of(self).map_or(self, |(whole, _)| whole);
        Some(self.spec.time_limit_ms?.saturating_sub(*whole.spent_ms))
    }

    /// The cause of a stop at that limit.
    pub(crate) fn time_is_up(&self, cluster: &Cluster) -> Why {
        Why::TimeLimit { limit_s: self.attempt_limit_ms(cluster).unwrap_or(0) / 1_000 }
    }

    /// The time from which the time limit of the running attempt counts.
    pub fn limit_from_ms(&self) -> Option<u64> {
        Some(self.running_ms? - *self.spent_ms)
    }

    /// From when a tick may have to act on the job. `None` if nothing about it depends on the time.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        match self.state {
            JobState::Holding => Some(self.hold.as_ref().map_or(0, |hold| hold.deadline_ms)),
            JobState::Running => {
                let warning_ms = self.spec.control.warning.map_or(0, |warning| warning.before_ms);
                let mail_ms = self.next_limit_mail().map_or(u64::MAX, |(_, at_ms)| at_ms);
                Some(self.limit_ms()?.saturating_sub(warning_ms).min(mail_ms))
            }
            JobState::Stopping => self.decide_ms(),
            JobState::Queued if self.keeps_until_ms().is_some() => self.keeps_until_ms(),
            _ => {
                let (members, roles) = (self.members.as_ref()?, self.spec.roles()?);
                let requeue_ms = members.below_min_since_ms.map(|ms| ms + roles.below_min_ms);
                requeue_ms.into_iter().chain(*members.ready_by_ms).min()
            }
        }
    }

    /// The earliest time at which a larger attempt may replace the running one.
    pub fn grows_ms(&self) -> Option<u64> {
        self.ran(self.spec.shape.grow_after_ms?)
    }

    /// The earliest time at which an attempt elsewhere may replace the running one.
    pub fn moves_ms(&self) -> Option<u64> {
        self.ran(self.move_after_ms()?)
    }

    /// The time at which the current attempt has run for this long.
    fn ran(&self, ms: u64) -> Option<u64> {
        let ms = if planted(Bug::ReplacedAtOnce) { 0 } else { ms };
        Some(self.running_ms?.saturating_add(ms))
    }

    pub(crate) fn new(id: JobId, spec: Arc<JobSpec>, now_ms: u64, index: u64) -> Self {
        Job {
            id,
            array: spec.control.array.clone().map(|array| Box::new(Array::new(array))),
            task_of: None,
            blocked: false,
            on_hold: spec.control.held.then_some(HeldBy::User),
            pool_rules: 0,
            signals: None,
            used: Usage::default(),
            hang: None.into(),
            idle_warning: None.into(),
            is_held_for_sales: false.into(),
            most_workers: 0.into(),
            keeps_account: false.into(),
            ran_ms: 0.into(),
            next_cut_ms: 0.into(),
            recovery: None.into(),
            interruptions: 0.into(),
            sources: Default::default(),
            inputs: None.into(),
            steps: 0.into(),
            goodput: None.into(),
            mailed: Default::default(),
            members: spec.roles().map(|_| Box::default()).into(),
            spent_ms: 0.into(),
            spec,
            state: JobState::Queued,
            reason: Note::Submitted,
            reason_index: index,
            attempt: 0,
            failures: 0,
            allocation: None,
            hold: None,
            stopping: None,
            submitted_ms: now_ms,
            held_ms: None,
            bound_ms: None,
            running_ms: None,
            ended_ms: None,
            exit_code: 0,
            gpu_us: 0,
            last_tasks: Tasks::default(),
            queued_ms: now_ms,
            spares: Vec::new(),
            checkpoint_ms: None,
            number: 0,
            own_id: id.0,
            user: String::new(),
            retry: None,
        }
    }

    /// The class of the stop of the current attempt, if it is stopping.
    pub fn stop_kind(&self) -> Option<StopKind> {
        let reason = self.stopping?;
        // These two stop reasons have several causes: a move or growth, and a request or the stop of another replica.
        let is_ambiguous = matches!(reason, StopReason::Resized | StopReason::Requeued);
        let exact = self.reason.why().filter(|_| is_ambiguous).and_then(Why::stop_kind);
        Some(exact.filter(|kind| *kind != StopKind::Other).unwrap_or(reason.kind()))
    }
}
