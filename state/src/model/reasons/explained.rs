//! The planner's explanation of why a job is waiting, as structured data. [`crate::messages::Words`] formats it as messages.

use rowen_topology::Level;

use crate::model::{
    JobId,
    reasons::{Taken, Wait, Why},
};

/// A job's current situation, and its next step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Summary {
    /// The job's state and reason are enough.
    #[default]
    AsItIs,
    /// The job has fewer workers than requested, and may restart with more.
    MayGrow {
        /// How many workers it has.
        workers: u32,
        /// How many workers would be worth a new start.
        worth: u32,
        /// How long it has to run before that, in seconds.
        after_s: u64,
    },
    /// The next plan places the job, for this reason. `None` if the plan has no room for more decisions.
    GoesNext(Option<Why>),
    /// It waits.
    Waits(Wait),
    /// Its attempt is provisional, because of this job's backfill reservation.
    Provisional(JobId),
}

/// The main constraint that keeps a job from starting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Constraint {
    /// The fabric is too small or has no such nodes, so waiting does not help.
    Fabric,
    /// There is no fabric yet.
    NoNodes,
    /// The job lacks GPUs, mostly for this cause. `None` if there is no single cause.
    Gpus(Option<Taken>),
    /// GPUs that it can have are still coming free.
    ComingFree,
    /// A power limit leaves it no watts.
    Power,
    /// It starts with the next plan.
    NextPlan,
    /// Fillers that were evicted for it are still there.
    Notice,
    /// Its last attempt has not ended yet.
    LastAttempt,
    /// It needs a node in the place of one that it has lost.
    Replacement,
    /// Its queue has reached a limit.
    Queue,
    /// It waits for the level that it prefers.
    LocalityWait,
    /// It has failed, and pauses before it is started again.
    Pause,
}

/// A change that would let a job start, now or earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It requires another level.
    Level {
        /// The coarser level that would do.
        new: Level,
        /// The level that it requires now.
        old: Level,
    },
    /// The job requests this many fewer workers.
    FewerWorkers(u32),
    /// It has a time limit of at most this.
    TimeLimit {
        /// The limit, in seconds.
        limit_s: u64,
    },
    /// Another job ends.
    EndOf {
        /// That job.
        job: JobId,
        /// When its time limit ends it, in seconds from now.
        in_s: u64,
    },
}
