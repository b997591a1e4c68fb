//! The requests that the streams of agents pass to `heartbeats.rs` and `reports.rs`.

use std::sync::{Arc, atomic::AtomicU64};

use rowen_state::{
    command::Command,
    model::{AllocationId, NodeId},
    scheduler::nodes::{NodeReport, TaskReport},
};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tonic::Status;

use super::{
    agents::{Connection, Item},
    testimony::Testimony,
};

/// A request that waits for the next confirmation of the leadership.
pub(crate) enum ToConfirm {
    /// The sender is dropped if the leadership is not confirmed.
    Hello(NodeId, oneshot::Sender<()>),
    Heartbeat(Heartbeat),
}

pub(crate) struct Heartbeat {
    pub(crate) connection: Arc<Connection>,
    pub(crate) seq: u64,
    pub(crate) testimony: Option<Testimony>,
    /// Limits the number of waiting heartbeats of one agent.
    pub(crate) _permit: OwnedSemaphorePermit,
}

/// A request that waits for the next log entry.
pub(crate) enum ToLog {
    Registration(Box<Registration>),
    Report(Report),
    Checkpoint(Box<Checkpoint>),
}

pub(crate) struct Registration {
    pub(crate) report: NodeReport,
    /// Receives the index of the entry. Apply may still have skipped the registration.
    pub(crate) logged: oneshot::Sender<Result<u64, Status>>,
}

/// One agent's report.
pub(crate) struct Report {
    pub(crate) node: NodeId,
    /// The number to acknowledge. It increases if the agent resends the report while it is waiting.
    pub(crate) seq: Arc<AtomicU64>,
    pub(crate) tasks: Vec<TaskReport>,
    pub(crate) outgoing: mpsc::Sender<Item>,
    /// Limits the number of waiting reports of one agent.
    pub(crate) _permit: OwnedSemaphorePermit,
}

/// A worker's report that its gang has saved a checkpoint.
pub(crate) struct Checkpoint {
    pub(crate) node: NodeId,
    pub(crate) allocation: AllocationId,
    pub(crate) command: Command,
    /// Limits the number of waiting messages of one agent.
    pub(crate) _permit: OwnedSemaphorePermit,
}
