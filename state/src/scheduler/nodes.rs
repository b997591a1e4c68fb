//! Nodes: their stored form, health, pools and GPU allocations.

pub(crate) mod allocation;
pub(crate) mod changes;
pub(crate) mod commands;
pub(crate) mod fabric;
pub(crate) mod health;
pub(crate) mod holds;
pub(crate) mod launch;
pub(crate) mod liveness;
pub(crate) mod node;
pub(crate) mod pools;
pub(crate) mod promises;
pub(crate) mod reports;
pub(crate) mod resume;
pub(crate) mod sharing;
pub(crate) mod tasks;
pub(crate) mod witnesses;

pub use self::allocation::{
    Allocation, Failing, Owner, Retirement, Service, Stop, StopReason, Task, TaskPhase,
};
pub use self::changes::NodeChange;
pub use self::health::{Health, PartReport, Seer, WHOLE_MILLI};
pub use self::launch::LaunchFailure;
pub use self::node::{Duty, GpuSlot, Liveness, Node, Share};
pub use self::reports::{InstanceReport, NodeReport, TaskReport};
pub use self::sharing::{Sharer, Sharers};
pub use self::tasks::{TaskIter, Tasks};
pub use self::witnesses::{Vouching, Witness, WitnessChange, WitnessSet, Witnessing};
