//! Carries messages to the simulation loop from concurrent tasks, such as replicas. Those tasks only enqueue messages,
//! and the loop handles them in arrival order.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
};

use rowen_api::v1;
use rowen_server::RunningReplica;
use rowen_state::model::NodeId;
use tokio::sync::Notify;
use tonic::Status;

use crate::{
    workload::{clients::Told, watches::Shown},
    world::message::{ReplicaAt, ToAgent},
};

/// The messages that the loop has not handled yet. All clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inbox {
    arrived: Arc<Mutex<VecDeque<Arrived>>>,
    wake: Arc<Notify>,
}

/// A message from a concurrent task to the simulation loop.
pub(crate) enum Arrived {
    /// A replica's process has started.
    Opened { replica: ReplicaAt, life: u64, shell: Arc<RunningReplica> },
    /// A replica has failed to start, because its disk is unusable.
    Refused { replica: ReplicaAt, life: u64, why: String },
    /// A replica has stopped itself.
    Ended { replica: ReplicaAt, life: u64, why: String },
    /// A replica has sent a message to an agent.
    Said { session: u64, message: ToAgent },
    /// A replica has closed an agent's stream.
    HungUp { session: u64 },
    /// A replica has responded to a client's request.
    Answered { operation: usize, replica: ReplicaAt, told: Told },
    /// A replica has granted its vote, and is about to send the response.
    Voted { voter: u64, term: u64, candidate: u64 },
    /// A leader has started the repair command.
    Repair { node: NodeId },
    /// A replica has produced a backup.
    BackedUp { bytes: Vec<u8>, coverage: rowen_server::backup::Coverage },
    /// A backup has been restored to a replica's disk. `made` contains the replica's ID or the error.
    Made { replica: ReplicaAt, life: u64, made: Result<u64, String> },
    /// A replica has sent an update to a client that watches a job.
    Watched { watch: usize, stream: u64, shown: Shown },
    /// A replica has sent a log line to a client. `None` marks the end of the log.
    LogLine { reader: usize, stream: u64, line: Option<Result<v1::LogLine, Status>> },
    /// A replica has applied a new entry, or an entry that differs from the reference log.
    Applied,
}

impl std::fmt::Debug for Arrived {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Arrived")
    }
}

impl Inbox {
    pub(crate) fn push(&self, arrived: Arrived) {
        self.arrived.lock().unwrap_or_else(PoisonError::into_inner).push_back(arrived);
        self.wake.notify_one();
    }

    pub(crate) fn take(&self) -> Option<Arrived> {
        self.arrived.lock().unwrap_or_else(PoisonError::into_inner).pop_front()
    }

    /// Waits for a notification of a new message. The inbox can still be empty afterward.
    pub(crate) async fn came(&self) {
        self.wake.notified().await;
    }
}
