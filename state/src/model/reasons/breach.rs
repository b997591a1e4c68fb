//! The ways in which a reservation can fall short of its commitment, as structured data. [`crate::messages::Words`] formats them
//! as messages.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{GuaranteedShape, JobId, NodeId, QueueId, ReservationId};

/// A reservation's shortfall.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Missing {
    /// A sentence that was stored while the cluster had version 1 or 2.
    Said(String),
    /// A node is not in the fabric any more.
    NodeGone(NodeId),

    // These are found before a window opens.
    /// A node is out of service.
    NodeOut(NodeId),
    /// A node is out of service, and there are not enough others for the shape.
    NoRoom {
        /// The shape.
        shape: GuaranteedShape,
        /// How many domains of it there are.
        found: u32,
        /// How many nodes could be reserved.
        free: u32,
        /// How many nodes there are.
        nodes: u32,
        /// Why the first of the others cannot be reserved.
        first: Option<Barred>,
    },

    // These are found when a window opens.
    /// It opened late.
    Late {
        /// How late.
        late_ms: u64,
    },
    /// A node was out of service.
    NodeWasOut(NodeId),
    /// A job was still there.
    JobStayed {
        /// The job.
        job: JobId,
        /// The node that it should have left.
        node: NodeId,
    },
    /// A filler was still on this node.
    FillerStayed(NodeId),
}

/// Why a node cannot be reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Barred {
    /// There is no such node.
    NoNode(NodeId),
    /// Another reservation has it at that time.
    Reserved {
        /// The node.
        node: NodeId,
        /// The other reservation.
        by: ReservationId,
    },
    /// The rules of the queue that it would be reserved for do not admit it.
    Closed {
        /// The node.
        node: NodeId,
        /// The queue.
        queue: QueueId,
    },
    /// A queue is guaranteed it.
    Guaranteed {
        /// The node.
        node: NodeId,
        /// The queue.
        queue: QueueId,
    },
    /// A job may still be there.
    Busy {
        /// The node.
        node: NodeId,
        /// The job.
        job: JobId,
        /// Whether the job has a time limit, which ends too late.
        ends: bool,
    },
    /// A lease has it at that time.
    Leased(NodeId),
}
