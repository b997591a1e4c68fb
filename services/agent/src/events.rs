//! Events for the agent's main loop, and their queue.
//!
//! A single queue carries all events from outside the loop, with these guarantees:
//!
//! - No event is dropped. If the queue is full, the sender waits for a slot.
//! - Slots are granted in request order, and each sender requests one at a time. A sender that floods the queue, for
//!   example a server that requests many logs, therefore mostly delays itself. Another sender's event waits for at most
//!   two full queues: the events already queued, and the events that take their slots.
//! - The loop only receives. It never waits for a slot, so a full queue cannot block it.
//! - Sending returns an error once the agent has stopped.

use std::{collections::BTreeMap, io, path::PathBuf};

use rowen_api::{kubernetes::dra, v1};
use tokio::sync::{mpsc, oneshot};

use crate::{
    core::{Ordinal, Phase, Request, StepKey, TaskKey},
    discover::{Load, Usage},
    fencing::fence::FenceFile,
    spec::{Order, Status},
    stream::Link,
};

/// The capacity of the queue.
const PLACES: usize = 32;

/// An event for the main loop.
#[derive(Debug)]
pub(crate) enum Event {
    /// An event on the connection to the control plane.
    Link(Link),
    /// A task has reached this phase.
    Task(TaskKey, Phase),
    /// An instance's readiness probe has passed, or has failed with this error.
    Probed(TaskKey, Result<(), String>),
    /// The driver has reported the health of the GPUs.
    GpuHealth(v1::GpuHealth),
    /// The health of the InfiniBand ports has changed.
    PortHealth(Vec<v1::PortStatus>),
    /// The driver has reported the leftovers on `gpus`, or an error. No task was running on them when the query began.
    GpuUsage { gpus: Vec<Ordinal>, found: Result<Vec<Usage>, String> },
    /// The driver has reported the load of each GPU, by ordinal.
    GpuLoad(BTreeMap<u32, Load>),
    /// Like `GpuLoad`, for simulated GPUs. A job's recorded usage has only their active and idle time.
    SimulatedLoad(BTreeMap<u32, Load>),
    /// The CPU time (ms) and the memory (MiB) that the processes of each task have used.
    Processes(Vec<(TaskKey, (u64, u64))>),
    /// The GPU memory of the tasks that have shares.
    Shares(ShareSample),
    /// A measurement of a task's script and steps.
    StepUsage(TaskKey, crate::rusage::Sample),
    /// Health checks have finished. The sender fires when the leader acknowledges their results.
    Checked(v1::CheckReport, oneshot::Sender<()>),
    /// Another node asks this agent to vouch for it.
    Asked(oneshot::Sender<bool>),
    /// The witness at this position in the set has vouched.
    Vouched { request: Request, witness: usize },
    /// All processes of a step on one worker have exited, with this code.
    StepExited(StepKey, i32),
    /// A client wants to enter a task. The answer is `None` unless the task is current.
    Enter(TaskKey, oneshot::Sender<Option<Entrance>>),
    /// The kubelet wants to start a pod with this claim.
    Claim(dra::Claim, oneshot::Sender<ClaimState>),
    /// The fence has been written to disk, or the write has failed.
    Fence(FenceFile, io::Result<()>),
    /// A shim has reported the end of its task, with the resources that the task used.
    Exited(TaskKey, Box<Status>),
    /// A task proposes versions for its cached files.
    Sources(v1::SourceReport),
    /// A task was sent SIGKILL, and has not exited yet.
    Killed(TaskKey),
}

/// The GPU memory of the tasks that share a GPU with another.
#[derive(Debug, Default)]
pub(crate) struct ShareSample {
    pub(crate) used_mib: BTreeMap<TaskKey, u64>,
    /// Why some memory counts for no task.
    pub(crate) doubt: &'static str,
}

/// Everything that is needed to start a session in a task.
#[derive(Debug)]
pub(crate) struct Entrance {
    /// The task's directory.
    pub(crate) dir: PathBuf,
    pub(crate) shim: mpsc::UnboundedSender<Order>,
    /// The node's address.
    pub(crate) addr: String,
}

/// Whether a claim's pod owns GPUs on this node.
#[derive(Debug)]
pub(crate) enum ClaimState {
    /// The devices can be used once the slot is open to the pod with this UID.
    Assigned { slot: crate::pods::Slot, uid: String, devices: Vec<dra::Device> },
    /// The assignment may not have arrived yet.
    Unknown,
    /// The pod has lost its GPUs.
    Revoked,
}

impl From<Link> for Event {
    fn from(link: Link) -> Self {
        Event::Link(link)
    }
}

/// Creates the event queue.
pub(crate) fn queue() -> (mpsc::Sender<Event>, mpsc::Receiver<Event>) {
    mpsc::channel(PLACES)
}

#[cfg(test)]
mod tests {
    use tokio::task::yield_now;

    use super::*;
    use crate::core::Epoch;

    #[tokio::test]
    async fn a_flood_does_not_starve_other_senders() {
        let (events, mut queue) = queue();
        let flood = events.clone();
        tokio::spawn(async move { while flood.send(Event::Link(Link::Down)).await.is_ok() {} });
        while events.capacity() > 0 {
            yield_now().await;
        }
        let key = TaskKey { allocation: 1, rank: 0, epoch: Epoch::default() };
        let exit = Phase::exited(0, "");
        tokio::spawn(async move { events.send(Event::Task(key, exit)).await });
        yield_now().await;
        let mut before = 0;
        while !matches!(queue.recv().await, Some(Event::Task(..))) {
            before += 1;
        }
        assert!(before <= 2 * PLACES, "{before} came before it");
    }

    #[tokio::test]
    async fn a_waiting_sender_fails_when_the_agent_stops() {
        let (events, queue) = queue();
        let flood =
            tokio::spawn(
                async move { while events.send(Event::Link(Link::Down)).await.is_ok() {} },
            );
        yield_now().await;
        drop(queue);
        flood.await.unwrap();
    }
}
