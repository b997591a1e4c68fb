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
    pods::{Pod, Runtime, Slot},
};

/// The interval at which a stopping pod is checked, and at which a failed write is repeated.
const POLL: Duration = Duration::from_millis(100);

enum Request {
    Assign(Pod),
    Stop { kill_at_ms: u64 },
}

pub(super) struct PodSupervisor {
    requests: Sender<Request>,
    thread: JoinHandle<()>,
}

impl PodSupervisor {
    pub(super) fn start(slot: Slot) -> io::Result<Self> {
        let (requests, received) = channel();
        let thread = thread::Builder::new().spawn(move || {
            let kill_at_ms = serve(&slot, &received);
            // If the pod cannot be watched, it loses its grace period.
            let _ = await_exit(&slot, kill_at_ms, &received);
            slot.clear();
        })?;
        Ok(PodSupervisor { requests, thread })
    }

    pub(super) fn assign(&self, pod: Pod) {
        let _ = self.requests.send(Request::Assign(pod));
    }

    pub(super) fn stop(&self, kill_at_ms: u64) {
        let _ = self.requests.send(Request::Stop { kill_at_ms });
    }

    /// Whether the task was stopped, and has no containers left.
    pub(super) fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }
}

/// Passes the slot from pod to pod until the task is stopped. Returns the deadline.
fn serve(slot: &Slot, requests: &Receiver<Request>) -> u64 {
    let (mut current, mut is_pending) = (None, false);
    loop {
        match requests.recv_timeout(if is_pending { POLL } else { Duration::MAX }) {
            Ok(Request::Assign(pod)) if current.as_ref() != Some(&pod) => {
                slot.clear();
                (current, is_pending) = (Some(pod), true);
            }
            Ok(Request::Assign(_)) | Err(RecvTimeoutError::Timeout) => {}
            Ok(Request::Stop { kill_at_ms }) => return kill_at_ms,
            Err(RecvTimeoutError::Disconnected) => return 0,
        }
        is_pending = is_pending && current.as_ref().is_some_and(|pod| slot.open(pod).is_err());
    }
}

/// Waits until the containers have exited, or until the deadline. The kubelet has the first half of the time to stop
/// them, because only it runs `preStop` hooks, and because the pod must be marked as disrupted before it exits.
fn await_exit(
    slot: &Slot,
    mut kill_at_ms: u64,
    requests: &Receiver<Request>,
) -> anyhow::Result<()> {
    slot.close()?;
    let Some(uid) = slot.occupant()? else { return Ok(()) };
    let runtime = Runtime::connect(&slot.cri_socket, uid)?;
    let (since_ms, mut is_terminated) = (clock::boottime_ms(), false);
    while let Some(left_ms) = kill_at_ms.checked_sub(clock::boottime_ms()) {
        match runtime.containers() {
            Ok(containers) if containers.is_empty() => break,
            Ok(containers)
                if !is_terminated && clock::boottime_ms() >= since_ms.midpoint(kill_at_ms) =>
            {
                runtime.terminate(containers, Duration::from_millis(left_ms));
                is_terminated = true;
                continue;
            }
            _ => {}
        }
        if let Ok(Request::Stop { kill_at_ms: new_ms }) =
            requests.recv_timeout(POLL.min(Duration::from_millis(left_ms)))
        {
            kill_at_ms = kill_at_ms.min(new_ms);
        }
    }
    Ok(())
}
