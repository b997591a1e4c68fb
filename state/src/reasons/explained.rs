//! The planner's explanation of why a job is waiting, as structured data. [`crate::Words`] formats it as messages.

use rowen_topology::Level;

use crate::{JobId, Taken, Wait, Why};

/// What a job does, and what comes next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Summary {
    /// The job's state and reason already tell.
    #[default]
    AsItIs,
    /// It runs with fewer workers than it asked for, and may begin again with more.
    MayGrow {
        /// How many workers it has.
        workers: u32,
        /// How many workers would be worth a new start.
        worth: u32,
        /// How long it has to run before that, in seconds.
        after_s: u64,
    },
    /// The next plan gives it GPUs for this reason. `None`: the plan before that has no more room for decisions.
    GoesNext(Option<Why>),
    /// It waits.
    Waits(Wait),
}

/// What mainly keeps a job from starting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Constraint {
    /// The fabric is too small or has no such nodes, so waiting does not help.
    Fabric,
    /// There is no fabric yet.
    NoNodes,
    /// It lacks GPUs, and this is why it cannot have most of them. `None`: there is no single cause.
    Gpus(Option<Taken>),
    /// GPUs that it can have are still coming free.
    ComingFree,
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
    /// It has so many workers fewer.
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
