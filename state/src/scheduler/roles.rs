//! Jobs with roles. Such a job has no allocation of its own. Each replica of each role is a *member*: an ordinary gang
//! with its own row, attempts and logs, which refers to its job as an array task does.
//!
//! The *required* members are the minimum of each role, and start together. The others are *extra replicas*, which the
//! planner treats like filler instances.

pub(crate) mod extras;
pub(crate) mod members;
pub(crate) mod peers;
pub(crate) mod replicas;
pub(crate) mod spec;
pub(crate) mod start;
pub(crate) mod supervision;

pub use self::extras::DEFAULT_REPLICA_VALUE_MICROS;
pub use self::members::{ReplicaIndex, ReplicasPhase, RoleReplica, RoleReplicas};
pub use self::spec::{JobRole, MAX_MEMBERS, MAX_ROLES, Roles};
