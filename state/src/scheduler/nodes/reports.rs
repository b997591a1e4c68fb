//! What an agent reports about its node and its tasks.

pub(crate) mod commands;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    model::{
        AllocationId, Epoch, GpuMask, NodeId, Since,
        reasons::{
            EndCause,
            old_causes::{NOT_LAUNCHED, of_exit, of_launch},
        },
    },
    scheduler::{
        jobs::Usage,
        nodes::{TaskPhase, Witness},
        steps::StepUsage,
    },
};

/// An agent's report when it connects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The agent's node.
    pub node: NodeId,
    /// The boot id of the machine.
    pub boot_id: String,
    /// Where other nodes reach its tasks.
    pub addr: String,
    /// Ports on the node that the agent has reserved, so that the workers of a gang can find each other.
    pub ports: Vec<u16>,
    /// The GPUs that the agent found to be healthy.
    pub healthy: GpuMask,
    /// Whether the agent only simulates its GPUs.
    pub simulated: bool,
    /// The version of the agent.
    pub version: String,
    /// Identifies the directory in which the agent keeps its tasks. An agent with another directory cannot find the
    /// tasks that an earlier agent started.
    pub folder: Option<String>,
    /// When the agent made this report, on the boot clock of the machine. A report that is not newer than the last one
    /// of the same boot is refused.
    pub said_ms: Option<u64>,
    /// All of the agent's tasks.
    pub tasks: Vec<TaskReport>,
    /// The agent as a witness, if it supports that.
    pub witness: Since<4, Option<Witness>>,
}

/// An agent's report about a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskReport {
    /// The agent's node.
    pub node: NodeId,
    /// The allocation of the task.
    pub allocation: AllocationId,
    /// The rank of the task.
    pub rank: u32,
    /// The allocation's epoch according to the agent. The report is ignored if the epoch differs.
    pub epoch: Epoch,
    /// How far the task is.
    pub phase: TaskPhase,
    /// The port on which an instance serves. 0: there is none.
    pub port: u16,
    /// The agent's message about the task's exit. For a starting task, it describes any leftovers that were found on
    /// the GPUs.
    pub message: String,
    /// The task's usage, from version 3.
    pub usage: Option<Box<Usage>>,
    /// Additional details of an instance, from version 3.
    pub instance: Option<Box<InstanceReport>>,
    /// When the task ended, if that was long before the report.
    pub ended_ms: Since<4, Option<u64>>,
    /// The usage of the task's active steps, by session.
    pub steps: Since<5, std::collections::BTreeMap<u128, StepUsage>>,
    /// Why the task ended. `None` while it lives, and in entries that were written for an older version.
    pub cause: Since<7, Option<EndCause>>,
}

impl TaskReport {
    /// Why the task ended. `None` while it lives.
    pub(crate) fn end_cause(&self) -> Option<EndCause> {
        let of_message = || EndCause::of_message(self.phase, &self.message);
        (!self.phase.live()).then(|| self.cause.unwrap_or_else(of_message))
    }
}

/// The details that an agent reports about an instance, in addition to its phase.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceReport {
    /// The error of its readiness probe, while the probe is failing.
    pub probe_got: Option<String>,
    /// The keys of all files that the node keeps, if the instance needs any: see [`crate::scheduler::fillers::CachedFile::key`].
    pub cached: Option<Vec<u128>>,
}

impl EndCause {
    /// The cause in a report that has only a message.
    pub fn of_message(phase: TaskPhase, message: &str) -> EndCause {
        match phase {
            TaskPhase::Lost => {
                message.strip_prefix(NOT_LAUNCHED).map_or(EndCause::Other, of_launch)
            }
            TaskPhase::Exited { .. } => of_exit(message),
            TaskPhase::Bound | TaskPhase::Running | TaskPhase::Ready => EndCause::Other,
        }
    }
}
