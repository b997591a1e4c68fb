//! Stops a pod's containers in Kubernetes' order if the kubelet does not. It never kills a container.
//!
//! All `preStop` hooks start together. A main container is signaled after its hook. A sidecar also waits until the main
//! containers and all later sidecars have exited.
//!
//! The runtime does not reveal whether the kubelet is running a hook, so a container with a hook is left to the kubelet if
//! the pod is deleted and the kubelet responds. Other containers need no such guess, because the runtime sends the stop
//! signal only once. They are therefore signaled even if a responsive kubelet has lost the API server.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use rowen_api::kubernetes::cri::{Container, ContainerState};
use serde_json::Value;
use tokio::{
    io::AsyncReadExt as _,
    net::UnixStream,
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::runtime::Runtime;

const NAME_LABEL: &str = "io.kubernetes.container.name";
const HOOK_ANNOTATION: &str = "io.kubernetes.container.preStopHandler";
/// As in Kubernetes, a container has this long after its stop signal, even if its hook is late.
const MIN_GRACE: Duration = Duration::from_secs(2);
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_LIMIT: Duration = Duration::from_secs(3);

/// The progress of one pod's stop.
pub(crate) struct Termination<'a> {
    runtime: &'a Runtime,
    kubelet_responds: watch::Receiver<bool>,
    /// Whether the kubelet has taken the hooks. They are not repeated if it stalls afterward.
    kubelet_has_hooks: bool,
    /// The hooks that were started, by container ID.
    hooks: BTreeMap<String, JoinHandle<()>>,
    signaled: BTreeSet<String>,
}

impl<'a> Termination<'a> {
    pub(crate) fn new(runtime: &'a Runtime, kubelet_socket: PathBuf) -> Self {
        let (responds, kubelet_responds) = watch::channel(false);
        runtime.spawn(probe(kubelet_socket, responds));
        Termination {
            runtime,
            kubelet_responds,
            kubelet_has_hooks: false,
            hooks: BTreeMap::new(),
            signaled: BTreeSet::new(),
        }
    }

    /// Starts the hooks and sends the signals that are due. `left` is the time until the pod is killed.
    pub(crate) fn advance(&mut self, mut all: Vec<Container>, is_deleted: bool, left: Duration) {
        let runtime = self.runtime;
        let Ok(sidecars) = runtime.sidecars() else { return };
        let turn = |one: &Container| {
            sidecars.iter().rev().position(|name| one.labels.get(NAME_LABEL) == Some(name))
        };
        all.retain(|one| one.state() != ContainerState::Created);
        let first = all.iter().map(turn).min();
        let kubelet_acts = is_deleted && *self.kubelet_responds.borrow();
        self.kubelet_has_hooks |= kubelet_acts;
        for one in &all {
            let is_hook_done = match (one.annotations.get(HOOK_ANNOTATION), self.hooks.get(&one.id))
            {
                (None, _) => true,
                (_, Some(running)) => running.is_finished(),
                _ if self.kubelet_has_hooks => false,
                (Some(hook), None) => {
                    self.hooks.insert(one.id.clone(), start_hook(runtime, &one.id, hook, left));
                    false
                }
            };
            // A sidecar is never signaled early, because a checkpoint may need it until the end.
            let is_late = !kubelet_acts && left <= MIN_GRACE;
            if (is_hook_done || is_late)
                && Some(turn(one)) == first
                && self.signaled.insert(one.id.clone())
            {
                runtime.terminate(one.id.clone(), left);
            }
        }
    }
}

/// Skips an `httpGet` hook, so that the agent never sends a request to an address that a user has chosen.
fn start_hook(runtime: &Runtime, id: &str, hook: &str, limit: Duration) -> JoinHandle<()> {
    let hook: Value = serde_json::from_str(hook).unwrap_or_default();
    let pause = Duration::from_secs(hook["sleep"]["seconds"].as_u64().unwrap_or(0));
    match serde_json::from_value(hook["exec"]["command"].clone()) {
        Ok(command) => runtime.exec(id.into(), command, limit),
        Err(_) => runtime.spawn(async move { sleep(pause.min(limit)).await }),
    }
}

/// The kernel accepts connections for a frozen process, but only a running gRPC server sends its HTTP/2 settings.
async fn probe(socket: PathBuf, responds: watch::Sender<bool>) {
    loop {
        let greeting = async { UnixStream::connect(&socket).await?.read(&mut [0; 256]).await };
        responds.send_replace(matches!(timeout(PROBE_LIMIT, greeting).await, Ok(Ok(1..))));
        sleep(PROBE_INTERVAL).await;
    }
}
