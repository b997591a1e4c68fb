//! A blocking client of the container runtime, which finds and stops the containers of one pod.

use std::{collections::BTreeMap, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use hyper_util::rt::TokioIo;
use rowen_api::kubernetes::cri::{
    self, ContainerState, SandboxState, runtime_service_client::RuntimeServiceClient,
};
use tokio::{net::UnixStream, time::timeout};
use tonic::transport::Endpoint;

/// The kubelet puts this label on each sandbox and container.
const POD_LABEL: &str = "io.kubernetes.pod.uid";
const CALL_LIMIT: Duration = Duration::from_secs(10);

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
            client: RuntimeServiceClient::new(channel),
            labels: [(POD_LABEL.into(), uid)].into(),
        })
    }

    /// The pod's containers that have not exited.
    pub(crate) fn containers(&self) -> Result<Vec<cri::Container>> {
        let filter = Some(cri::ContainerFilter { label_selector: self.labels.clone() });
        let all =
            self.wait(self.client.clone().list_containers(cri::ListContainersRequest { filter }))??;
        Ok(all
            .into_inner()
            .containers
            .into_iter()
            .filter(|one| one.state() != ContainerState::Exited)
            .collect())
    }

    /// Asks the runtime to send the stop signal, without waiting. The requests proceed during later calls.
    pub(crate) fn terminate(&self, containers: Vec<cri::Container>, grace: Duration) {
        for container in containers {
            self.executor.spawn(self.stop(container.id, grace.as_secs() as i64 + 1));
        }
    }

    /// Kills the containers, and fails if any is left.
    pub(super) fn kill(&self) -> Result<()> {
        self.wait(join_all(self.containers()?.into_iter().map(|one| self.stop(one.id, 0))))?;
        // A container that is still being created cannot start in a stopped sandbox. The call can fail afterward, while
        // it removes the pod's network, so the state of the sandbox decides.
        let sandboxes = self.sandboxes()?;
        for id in sandboxes.clone() {
            let _ = self.wait(self.client.clone().stop_pod_sandbox(cri::Id { id }));
        }
        ensure!(
            self.sandboxes()?.iter().all(|id| !sandboxes.contains(id)),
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

    /// The IDs of the pod's running sandboxes.
    fn sandboxes(&self) -> Result<Vec<String>> {
        let filter = Some(cri::SandboxFilter { label_selector: self.labels.clone() });
        let all =
            self.wait(self.client.clone().list_pod_sandbox(cri::ListSandboxes { filter }))??;
        let running =
            all.into_inner().items.into_iter().filter(|one| one.state() == SandboxState::Ready);
        Ok(running.map(|one| one.id).collect())
    }

    fn wait<T>(&self, call: impl Future<Output = T>) -> Result<T> {
        self.executor
            .block_on(async { timeout(CALL_LIMIT, call).await })
            .context("the container runtime is not responding")
    }
}
