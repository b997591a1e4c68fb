//! A blocking client of the container runtime, which finds and stops the containers of pods.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use hyper_util::rt::TokioIo;
use rowen_api::kubernetes::{
    SIDECARS_ANNOTATION,
    cri::{self, ContainerState, SandboxState, runtime_service_client::RuntimeServiceClient},
};
use tokio::{
    net::UnixStream,
    task::JoinHandle,
    time::{sleep, timeout},
};
use tonic::{Code, transport::Endpoint};

/// The kubelet puts this label on each sandbox and container.
const POD_LABEL: &str = "io.kubernetes.pod.uid";
const CALL_LIMIT: Duration = Duration::from_secs(10);
/// The same limit as the kubelet's.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// A connection to the runtime, for one pod.
pub(crate) struct Runtime {
    executor: tokio::runtime::Runtime,
    client: RuntimeServiceClient,
    labels: BTreeMap<String, String>,
}

/// Fails unless a container runtime answers at `socket`. This call blocks.
pub(crate) fn check_runtime(socket: &Path) -> Result<()> {
    Runtime::connect(socket, "none".into())?.containers().map(drop)
}

impl Runtime {
    pub(crate) fn connect(socket: &Path, uid: String) -> Result<Runtime> {
        let executor = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let socket = socket.to_owned();
        let connect = tower::service_fn(move |_| {
            let socket = socket.clone();
            async move { UnixStream::connect(socket).await.map(TokioIo::new) }
        });
        let endpoint = Endpoint::from_static("http://localhost");
        let channel = executor.block_on(async { endpoint.connect_with_connector_lazy(connect) });
        Ok(Runtime {
            executor,
            client: RuntimeServiceClient::new(channel)
                .max_decoding_message_size(MAX_RESPONSE_BYTES),
            labels: [(POD_LABEL.into(), uid)].into(),
        })
    }

    /// The pod's containers that have not exited.
    pub(crate) fn containers(&self) -> Result<Vec<cri::Container>> {
        self.list(self.labels.clone())
    }

    /// The UIDs of all pods on the node in which a container that has not exited has a mount at `path`.
    pub(super) fn pods_with_mount(&self, path: &str) -> Result<BTreeSet<String>> {
        let (quoted, mut pods) = (serde_json::to_string(path)?, BTreeSet::new());
        for cri::Container { id, mut labels, .. } in self.list(BTreeMap::new())? {
            // Only the verbose status includes the mounts that CDI devices add.
            let request = cri::ContainerStatusRequest { id, verbose: true };
            let has_mount = match self.wait(self.client.clone().container_status(request))? {
                Ok(status) => status.get_ref().info.values().any(|json| json.contains(&quoted)),
                Err(error) => match error.code() {
                    Code::NotFound => false,
                    // A spec that is too large to read must neither hide a container nor block the node's GPUs.
                    Code::ResourceExhausted | Code::OutOfRange => true,
                    _ => return Err(error.into()),
                },
            };
            pods.extend(labels.remove(POD_LABEL).filter(|_| has_mount));
        }
        Ok(pods)
    }

    fn list(&self, label_selector: BTreeMap<String, String>) -> Result<Vec<cri::Container>> {
        let filter = Some(cri::ContainerFilter { label_selector });
        let all =
            self.wait(self.client.clone().list_containers(cri::ListContainersRequest { filter }))??;
        Ok(all
            .into_inner()
            .containers
            .into_iter()
            .filter(|one| one.state() != ContainerState::Exited)
            .collect())
    }

    /// The names of the pod's sidecars, in their starting order.
    pub(super) fn sidecars(&self) -> Result<Vec<String>> {
        let sandboxes = self.sandboxes()?;
        let list = sandboxes.iter().find_map(|one| one.annotations.get(SIDECARS_ANNOTATION));
        Ok(list.iter().flat_map(|list| list.split(',')).map(str::to_owned).collect())
    }

    /// Asks the runtime to send the stop signal, without waiting.
    pub(super) fn terminate(&self, id: String, grace: Duration) {
        self.spawn(self.stop(id, grace.as_secs() as i64 + 1));
    }

    /// Starts a command in a container, and ignores its result.
    pub(super) fn exec(&self, id: String, command: Vec<String>, limit: Duration) -> JoinHandle<()> {
        let request = cri::ExecRequest { id, command, timeout_s: limit.as_secs() as i64 + 1 };
        let mut client = self.client.clone();
        self.spawn(async move { drop(client.exec_sync(request).await) })
    }

    /// The task proceeds during later calls.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.executor.spawn(task)
    }

    /// Lets the spawned tasks proceed.
    pub(crate) fn pause(&self, duration: Duration) {
        self.executor.block_on(async { sleep(duration).await });
    }

    /// Kills the containers, and fails if any is left.
    pub(super) fn kill(&self) -> Result<()> {
        self.wait(join_all(self.containers()?.into_iter().map(|one| self.stop(one.id, 0))))?;
        // A container that is still being created cannot start in a stopped sandbox. The call can fail afterward, while
        // it removes the pod's network, so the state of the sandbox decides.
        let sandboxes: Vec<_> = self.sandboxes()?.into_iter().map(|one| one.id).collect();
        for id in sandboxes.clone() {
            let _ = self.wait(self.client.clone().stop_pod_sandbox(cri::Id { id }));
        }
        ensure!(
            self.sandboxes()?.iter().all(|one| !sandboxes.contains(&one.id)),
            "the pod's sandbox is still running"
        );
        for container in self.containers()? {
            ensure!(
                container.state() == ContainerState::Created,
                "container {} is still running",
                container.id
            );
            self.wait(self.client.clone().remove_container(cri::Id { id: container.id }))??;
        }
        Ok(())
    }

    /// Ignores errors, because callers list the containers again.
    fn stop(&self, id: String, timeout_s: i64) -> impl Future<Output = ()> + use<> {
        let mut client = self.client.clone();
        async move { drop(client.stop_container(cri::StopContainerRequest { id, timeout_s }).await) }
    }

    /// The pod's running sandboxes.
    fn sandboxes(&self) -> Result<Vec<cri::Sandbox>> {
        let filter = Some(cri::SandboxFilter { label_selector: self.labels.clone() });
        let all =
            self.wait(self.client.clone().list_pod_sandbox(cri::ListSandboxes { filter }))??;
        let running =
            all.into_inner().items.into_iter().filter(|one| one.state() == SandboxState::Ready);
        Ok(running.collect())
    }

    fn wait<T>(&self, call: impl Future<Output = T>) -> Result<T> {
        self.executor
            .block_on(async { timeout(CALL_LIMIT, call).await })
            .context("the container runtime is not responding")
    }
}
