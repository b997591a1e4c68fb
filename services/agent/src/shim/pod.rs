//! Supervises the pods of a task on a thread of its own, because calls to the container runtime block.
//!
//! Only this thread opens the task's slot, so a pod never receives the GPUs before the previous one has stopped.

use std::{
    io,
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    thread::{self, JoinHandle},
    time::Duration,
};

use crate::{
    clock,
    pods::{Pod, Runtime, Slot, Termination},
    spec::Imex,
};

/// The interval at which a stopping pod is checked, and at which a failed write is repeated.
const POLL: Duration = Duration::from_millis(100);

enum Request {
    Assign(Pod),
    Deleted,
    Stop { kill_at_ms: u64 },
}

pub(super) struct PodSupervisor {
    requests: Sender<Request>,
    thread: JoinHandle<()>,
}

impl PodSupervisor {
    pub(super) fn start(slot: Slot, imex: Option<Imex>) -> io::Result<Self> {
        let (requests, received) = channel();
        let thread = thread::Builder::new().spawn(move || {
            let (kill_at_ms, is_deleted) = serve(&slot, imex, &received);
            // If the pod cannot be watched, it loses its grace period.
            let _ = await_exit(&slot, kill_at_ms, is_deleted, &received);
            slot.clear();
        })?;
        Ok(PodSupervisor { requests, thread })
    }

    pub(super) fn assign(&self, pod: Pod) {
        let _ = self.requests.send(Request::Assign(pod));
    }

    pub(super) fn mark_deleted(&self) {
        let _ = self.requests.send(Request::Deleted);
    }

    pub(super) fn stop(&self, kill_at_ms: u64) {
        let _ = self.requests.send(Request::Stop { kill_at_ms });
    }

    /// Whether the task was stopped, and has no containers left.
    pub(super) fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }
}

/// Passes the slot from pod to pod until the task is stopped. Returns the deadline, and whether the pod is deleted.
fn serve(slot: &Slot, imex: Option<Imex>, requests: &Receiver<Request>) -> (u64, bool) {
    let (mut current, mut is_pending, mut is_deleted) = (None, false, false);
    loop {
        match requests.recv_timeout(if is_pending { POLL } else { Duration::MAX }) {
            Ok(Request::Assign(pod)) if current.as_ref() != Some(&pod) => {
                slot.clear();
                (current, is_pending, is_deleted) = (Some(pod), true, false);
            }
            Ok(Request::Deleted) => is_deleted = true,
            Ok(Request::Assign(_)) | Err(RecvTimeoutError::Timeout) => {}
            Ok(Request::Stop { kill_at_ms }) => return (kill_at_ms, is_deleted),
            Err(RecvTimeoutError::Disconnected) => return (0, is_deleted),
        }
        is_pending =
            is_pending && current.as_ref().is_some_and(|pod| slot.open(pod, imex).is_err());
    }
}

/// Waits until the containers have exited, or until the deadline. The kubelet has the first half of the time to begin
/// stopping them, because the pod must be marked as disrupted before it exits.
fn await_exit(
    slot: &Slot,
    mut kill_at_ms: u64,
    mut is_deleted: bool,
    requests: &Receiver<Request>,
) -> anyhow::Result<()> {
    slot.close()?;
    let Some(uid) = slot.occupant()? else { return Ok(()) };
    let runtime = Runtime::connect(&slot.cri_socket, uid)?;
    let mut termination = Termination::new(&runtime, slot.kubelet_socket.clone());
    let since_ms = clock::boottime_ms();
    while let Some(left) = kill_at_ms.checked_sub(clock::boottime_ms()).map(Duration::from_millis) {
        match runtime.containers() {
            Ok(containers) if containers.is_empty() => break,
            Ok(containers) if clock::boottime_ms() >= since_ms.midpoint(kill_at_ms) => {
                termination.advance(containers, is_deleted, left);
            }
            _ => {}
        }
        runtime.pause(POLL.min(left));
        for request in requests.try_iter() {
            match request {
                Request::Stop { kill_at_ms: new_ms } => kill_at_ms = kill_at_ms.min(new_ms),
                Request::Deleted => is_deleted = true,
                Request::Assign(_) => {}
            }
        }
    }
    Ok(())
}
