//! The reasons and errors that concern roles and replicas.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{
    FillerId,
    reasons::{DomainOf, Why},
};

/// Why a job with roles or one of its members waits, stops or has finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoleWhy {
    /// The cause concerns one member.
    Member {
        /// The name of its role.
        role: String,
        /// Its replica number, if the role has several replicas.
        replica: Option<u32>,
        /// What has happened to it.
        why: Box<Why>,
    },
    /// The required members fit.
    Placed {
        /// The smallest domain that contains them.
        at: DomainOf,
        /// Their number.
        members: u32,
        /// The number of allocations that must stop first.
        victims: u32,
    },
    /// The member starts together with the rest of its job.
    AwaitsJob,
    /// The extra replica starts when GPUs are idle.
    AwaitsIdleGpus,
    /// The role fits on its own, but not beside the job's other roles.
    NotTogether {
        /// The name of the role.
        role: String,
        /// The job would not fit even in an empty cluster.
        is_never: bool,
    },
    /// The role has had fewer replicas than its minimum for too long.
    BelowMinimum {
        /// The name of the role.
        role: String,
    },
    /// The role has more replicas than its maximum, or has finished.
    NotNeeded,
    /// The roles that must finish have finished.
    OthersFinished,
    /// Another job needs the extra replica's share of a limit.
    OverLimit,
    /// A filler with a higher value needs the extra replica's GPUs.
    Outbid(FillerId),
    /// The replica has not passed its readiness probe in time.
    NotReady {
        /// The role's readiness timeout.
        timeout_s: u64,
    },
    /// The extra replica would not start even on idle GPUs.
    Extra(Box<Why>),
    /// One more extra replica would exceed a limit of this many GPUs.
    AtLimit(u64),
    /// GPUs are idle, but only outside the job's domain of this level.
    DomainFull(rowen_topology::Level),
}

/// What is wrong with a role, or with a request about one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "`messages/roles.rs` explains each problem")]
pub enum RoleProblem {
    Count,
    TooLarge,
    InvalidName,
    RepeatedName,
    NotAnEarlierRole,
    NothingFinishes,
    FinishesWithoutMinimum,
    ExtrasNeedGpus,
    ExtrasRestartAlone,
    Fraction,
    Unsupported,
    NotInBatchJob,
    BelongsToRole,
    NoSuchRole,
    FixedReplicas,
    OnlyWholeJob,
    NeverFits,
}
