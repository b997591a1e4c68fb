//! Reads a cluster through the client library, so that a test can poll without starting a process each time.
//!
//! Each method returns the JSON of the corresponding command. Use the command itself for everything but polling.

use rowen_api::v1;
use rowen_client::{CallError, Client, Options};
use rowen_views::{ClusterView, FillerView, JobView, NodeListView, NodeView};
use serde_json::{Value, json};

/// Like a command, each call opens its own connection.
pub(crate) struct Poll(pub(crate) Options);

impl Poll {
    /// `job show`. Only the leader has the usage and the progress of running tasks.
    pub(crate) fn job(&self, id: &str) -> Value {
        let request = v1::GetJobRequest { id: id.into(), at_leader: true };
        json!(JobView::new(&self.call(async |client| client.get_job(request).await).unwrap()))
    }

    /// `filler show`.
    pub(crate) fn filler(&self, name: &str) -> Value {
        let request = v1::GetFillerRequest { name: name.into() };
        json!(FillerView::new(&self.call(async |client| client.get_filler(request).await).unwrap()))
    }

    /// `node show`.
    pub(crate) fn node(&self, name: &str) -> Value {
        let request = v1::GetNodeRequest { name: name.into() };
        json!(NodeView::new(&self.call(async |client| client.get_node(request).await).unwrap()))
    }

    /// `node list`.
    pub(crate) fn nodes(&self) -> Result<Value, CallError> {
        let nodes = self.call(async |client| client.list_nodes(v1::ListNodesRequest {}).await)?;
        Ok(json!(NodeListView::new(&nodes)))
    }

    /// `cluster status`.
    pub(crate) fn replicas(&self) -> Result<Value, CallError> {
        let request = v1::GetStatusRequest {
            ask_replicas: true,
            skip_invariants: true,
            list_problems: false,
        };
        Ok(json!(ClusterView::new(&self.call(async |client| client.get_status(request).await)?)))
    }

    fn call<T>(&self, call: impl AsyncFnOnce(&mut Client) -> T) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(call(&mut Client::new(self.0.clone())))
    }
}
