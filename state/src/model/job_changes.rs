//! The changes that a user can make to a submitted job. Reasons quote them, so they are below the scheduler.

use std::{collections::BTreeSet, sync::Arc};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{Array, FieldError, JobId, Since, rules::range};

/// A signal for the tasks of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signal {
    /// Its number on Linux.
    pub number: u32,
    /// Sends the signal to the command's child processes instead of the command.
    pub to_children: bool,
}

impl Signal {
    pub(crate) fn check(self) -> Result<(), FieldError> {
        range("signal", self.number.into(), 1, 31)
    }
}

/// The source of a hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HeldBy {
    /// Its user, who can release it.
    User,
    /// An operator. Only an operator can release it.
    Operator,
    /// The cluster, because the prolog of the job failed repeatedly. Its user can release it.
    Prolog,
    /// The cluster, because its prepaid buyer ran out of credit. Its user can release it after a payment.
    Credit,
    /// The suspension of its buyer. Resuming the buyer releases it.
    Suspension,
}

/// A change of a job, of an array or of one of its tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobChange {
    /// It ends.
    Cancel,
    /// It stops, and is queued again.
    Requeue,
    /// It does not start until it is released.
    Hold,
    /// It may start again.
    Release,
    /// Changes its settings.
    Set(Settings),
    /// Signals its tasks.
    Signal(Signal),
}

/// New settings of a job. What is `None` stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Its name.
    pub name: Option<String>,
    /// Its queue. This can only change while it waits.
    pub queue: Option<String>,
    /// Its priority.
    pub priority: Option<u32>,
    /// Its time limit.
    pub time_limit: Option<NewLimit>,
    /// How many tasks of an array may run at once. 0 removes the limit.
    pub throttle: Since<4, Option<u32>>,
    /// Its dependencies, which can change until its first attempt starts.
    pub after: Since<5, Option<Arc<NewDependencies>>>,
    /// Its earliest start, as a Unix time. 0 removes the start time.
    pub begin_ms: Since<5, Option<u64>>,
    /// The nodes that it must not use. The set is shared, because a change to many jobs copies the settings.
    pub exclude: Since<5, Option<Arc<BTreeSet<String>>>>,
    /// Its Slurm nice value. Unless `priority` is set, the priority changes by the difference in [`nice_penalty`].
    pub nice: Since<5, Option<u32>>,
    /// Its Slurm comment. An empty string removes the comment.
    pub comment: Since<5, Option<String>>,
    /// The number of replicas of one of its roles.
    pub replicas: Since<5, Option<Box<ReplicaRange>>>,
    /// See [`Control::any_site`].
    pub any_site: Since<6, Option<bool>>,
    /// See [`JobSpec::restarts`]. It also replaces the limit of each role whose replicas restart alone.
    pub restarts: Since<7, Option<u32>>,
    /// See [`crate::scheduler::jobs::ProgressDeadline::restarts`].
    pub hang_restarts: Since<7, Option<u32>>,
}

/// A new number of replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaRange {
    /// The name of the role.
    pub role: String,
    /// See [`crate::scheduler::roles::JobRole::min`].
    pub min: u32,
    /// See [`crate::scheduler::roles::JobRole::max`].
    pub max: u32,
}

/// The dependencies that replace those of a job. The default removes them all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewDependencies {
    /// See [`Control::after`].
    pub parents: Vec<Dependency>,
    /// See [`Control::any_dependency`].
    pub any: bool,
    /// See [`Control::singleton`].
    pub singleton: bool,
}

/// A new time limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewLimit {
    /// A new limit in milliseconds, or `None` for no limit.
    To(Option<u64>),
    /// An extension in milliseconds.
    More(u64),
    /// The current limit minus this many milliseconds.
    Less(u64),
}

/// A condition on a parent job. All tasks of an array must satisfy it, except that one failed task satisfies `NotOk`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// It completes.
    Ok,
    /// It ends in any way.
    Any,
    /// It fails or is cancelled, except for an unmet dependency of its own.
    NotOk,
    /// It starts or is cancelled, as with Slurm's `after`.
    Started,
    /// Its task with the same index completes. A parent that is no array has to complete itself.
    Same,
}

impl Condition {
    /// Each condition with its word here and in Slurm.
    pub const WORDS: [(Condition, &str, &str); 5] = [
        (Condition::Ok, "ok", "afterok"),
        (Condition::Any, "any", "afterany"),
        (Condition::NotOk, "not-ok", "afternotok"),
        (Condition::Started, "started", "after"),
        (Condition::Same, "same", "aftercorr"),
    ];

    /// Its word.
    pub fn as_str(self) -> &'static str {
        Condition::WORDS[self as usize].1
    }
}

/// A job that another one waits for, and what it has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parent {
    /// The condition.
    pub condition: Condition,
    /// The job, or the array of the task that is meant.
    pub job: JobId,
    /// The parent's number in the dependent's tenant, or `None` if the parent belongs to another tenant.
    pub number: Option<u64>,
    /// The index, if one task of an array is meant.
    pub index: Option<u32>,
}

/// One dependency of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    /// The job and the condition.
    pub parent: Parent,
    /// The parent's outcome, if it had finished when the dependent was submitted.
    pub ended: Option<ParentEnd>,
}

/// How a parent ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ParentEnd {
    /// Whether it completed. For [`Condition::NotOk`], a parent that was skipped counts as completed.
    Whole(bool),
    /// Which of its tasks did, for [`Condition::Same`].
    Tasks(Box<Array>),
}
