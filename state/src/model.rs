//! The lowest layer: the values that all others store and exchange, and their encoding. Nothing here knows the cluster.

pub(crate) mod arrays;
pub(crate) mod audit_chain;
pub(crate) mod bounds;
pub mod codec;
pub(crate) mod feature;
pub(crate) mod guard;
pub(crate) mod hardware;
pub(crate) mod ids;
pub(crate) mod job_changes;
pub(crate) mod months;
pub(crate) mod outcome;
pub(crate) mod pages;
pub(crate) mod positional;
pub(crate) mod principal;
pub(crate) mod rate_limits;
pub mod reasons;
pub(crate) mod requests;
pub(crate) mod rules;
pub(crate) mod since;
pub(crate) mod table;
pub(crate) mod tenure;
pub(crate) mod user;
pub(crate) mod work;

pub use self::arrays::{Array, ArraySpec, TaskCounts};
pub use self::audit_chain::{AuditError, AuditHead, AuditLine, check_audit};
pub use self::bounds::{
    Excess, GuaranteedShape, LimitKind, LimitPeriod, PowerDomain, PowerLimit, PowerShortage,
};
pub use self::feature::{Feature, Gate, READS_VERSION, RELEASED_VERSION, SERVED_VERSION};
pub use self::hardware::{Part, Place};
pub use self::ids::{
    AllocationId, BuyerId, Epoch, FillerId, GpuMask, JobId, KeyId, LeaseId, NodeId, PayerId,
    QueueId, ReplicaId, ReservationId,
};
pub use self::job_changes::{
    Condition, Dependency, HeldBy, JobChange, NewDependencies, NewLimit, Parent, ParentEnd,
    ReplicaRange, Settings, Signal,
};
pub use self::outcome::{Effect, Outcome, Record, Replan, Reply, SegmentFile};
pub use self::principal::{Principal, Standing, user_of};
pub use self::rate_limits::RateLimits;
pub use self::requests::RequestId;
pub use self::rules::{FieldError, Unit, Wrong};
pub use self::since::Since;
pub use self::table::Table;
pub use self::tenure::{LeaseKind, Ssh, SshEnd, Step, Tenure, TenureStage};
pub use self::user::{User, UserKind, counted_user};
pub(crate) use self::{feature::Earlier, outcome::Answer};
