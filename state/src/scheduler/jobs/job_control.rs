//! Job control settings: when a job may start, what happens at its time limit, and changes after submission. Requires
//! cluster version 3.

use std::sync::Arc;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    model::{
        ArraySpec, Condition, Dependency, FieldError, ParentEnd, Signal, Since,
        reasons::Problem,
        rules::{Problems, time},
    },
    scheduler::{
        jobs::{JobSpec, ProgressDeadline, spec::MAX_DURATION_MS, tolerance::MAX_TOLERANCE_MS},
        roles::Roles,
    },
};

/// The most dependencies of one job.
pub const MAX_PARENTS: usize = 1_000;
/// The most dependencies that are evaluated for each array task.
const MAX_PAIRED: usize = 8;
/// The longest comment that a change can set.
pub const MAX_COMMENT_BYTES: usize = 1_024;

/// How much Slurm's nice value lowers a job's priority: by 1 for each 100, and at most by the default priority.
pub fn nice_penalty(nice: u64) -> u32 {
    nice.div_ceil(100).min(50) as u32
}

/// A job's start conditions, array indexes and behavior at its time limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Control {
    /// The job is an array with these indexes.
    pub array: Option<ArraySpec>,
    /// It starts only when all of these are met.
    pub after: Vec<Dependency>,
    /// It stays in the queue if a dependency can never be met. Otherwise it is cancelled.
    pub keep_waiting: bool,
    /// It starts no earlier than this, unix time.
    pub begin_ms: Option<u64>,
    /// It is put on hold when it is submitted.
    pub held: bool,
    /// At its time limit it is queued again, and does not fail.
    pub requeue_at_limit: bool,
    /// The signal that asks the job to save its work.
    pub warning: Option<Warning>,
    /// A CPU job waits for cores of its own instead of borrowing those of idle GPUs.
    pub never_preemptible: Since<4, bool>,
    /// If the job reruns some tasks of an array: all indexes of that array, which the tasks' variables describe.
    pub whole_array: Since<4, Option<Box<ArraySpec>>>,
    /// The job also waits for the end of its user's earlier jobs with the same name. Submission adds them to `after`.
    pub singleton: Since<4, bool>,
    /// One satisfied dependency is enough.
    pub any_dependency: Since<4, bool>,
    /// The job fails if it is preempted or loses a node. A user can still requeue it.
    pub no_requeue: Since<4, bool>,
    /// The job restarts if it stops making progress.
    pub progress: Since<4, Option<Box<ProgressDeadline>>>,
    /// How long its tasks keep running on a node whose heartbeat timeout has expired. If 0, the cluster's default
    /// applies, unless [`Control::no_tolerance`] is set.
    pub tolerance_ms: Since<5, u64>,
    /// The job's roles. The size and the resources of such a job are those of its largest member.
    pub roles: Since<5, Option<Arc<Roles>>>,
    /// For a member of a job with roles, the name of its role. Only apply sets this.
    pub member_of_role: Since<5, Option<Box<str>>>,
    /// The job can restart in another site than the one where it ran.
    pub any_site: Since<6, bool>,
    /// The grace period after a crash, a hang or the loss of a node. If `None`, the job's `notice` applies.
    pub failure_notice_ms: Since<7, Option<u64>>,
    /// Each new checkpoint resets the counts of failures and hangs.
    pub checkpoint_resets_restarts: Since<7, bool>,
    /// The job has declined the cluster's default tolerance.
    pub no_tolerance: Since<7, bool>,
    /// Whether the job saves a checkpoint on notice. If `None`, its queue's default applies when it is submitted.
    pub checkpoint_on_notice: Since<7, Option<bool>>,
    /// Everybody who can view the job can read its logs.
    pub shares_logs: Since<8, bool>,
    /// How long each attempt may leave its GPUs idle before the queue's idle limits begin to count.
    pub idle_start_ms: Since<8, u64>,
    /// Each worker has a port of its own.
    pub has_port: Since<8, bool>,
}

/// A signal that precedes SIGTERM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    /// The signal.
    pub signal: Signal,
    /// How long before the time limit the signal is sent.
    pub before_ms: u64,
}

/// The signals that an attempt was sent. They are a part of what its nodes should run, so none is lost with a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signals {
    /// The newest ones, each with a number that rises from 1. A node delivers each number once.
    pub sent: Vec<(u32, Signal)>,
    /// The time limit of which it was last warned.
    pub warned_of_ms: Option<u64>,
}

impl Control {
    pub(crate) fn check(&self, spec: &JobSpec, found: &mut Problems) {
        found.check(self.array.as_ref().map_or(Ok(()), ArraySpec::check));
        self.progress.iter().for_each(|deadline| deadline.check(found));
        if spec.saves_on_notice() {
            found.check(spec.check_interruptible());
        }
        found.check(time("idle_start", *self.idle_start_ms, 0, MAX_DURATION_MS));
        found.check(time("tolerance", *self.tolerance_ms, 0, MAX_TOLERANCE_MS));
        found.check(time(
            "failure_notice",
            self.failure_notice_ms.unwrap_or(0),
            0,
            MAX_DURATION_MS,
        ));
        if self.after.len() > MAX_PARENTS {
            found.check(Err(FieldError::invalid(
                "after",
                Problem::TooManyDependencies { limit: MAX_PARENTS },
            )));
        }
        if self.after.iter().filter(|one| one.parent.condition == Condition::Same).count()
            > MAX_PAIRED
        {
            found.check(Err(FieldError::invalid(
                "after",
                Problem::TooManyPairedDependencies { limit: MAX_PAIRED },
            )));
        }
        let Some(Warning { signal, before_ms }) = self.warning else { return };
        found.check(signal.check());
        found.check(time("signal", before_ms, 0, MAX_DURATION_MS));
        if spec.time_limit_ms.is_some_and(|limit_ms| before_ms >= limit_ms) {
            found.check(Err(FieldError::invalid("signal", Problem::SignalBeforeStart)));
        }
    }

    /// About how much the state keeps for it, with two bits for each task of an array.
    pub(crate) fn len_bytes(&self) -> usize {
        let bits = |array: &ArraySpec| array.count() as usize / 4;
        let parent = |one: &Dependency| match &one.ended {
            Some(ParentEnd::Tasks(array)) => 32 + bits(&array.spec),
            _ => 32,
        };
        self.array.as_ref().map_or(0, bits)
            + self.roles.as_ref().map_or(0, |roles| roles.len_bytes())
            + self.after.iter().map(parent).sum::<usize>()
            + self.progress.as_ref().map_or(0, |deadline| deadline.len_bytes())
    }
}
