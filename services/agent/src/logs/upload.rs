//! Sends one log to the replica that requested it.
//!
//! Each log uses a separate connection. All streams of an HTTP/2 connection share one flow-control window, so paused
//! readers on a shared connection would fill the window and block both heartbeats and other readers.

use rowen_api::v1::{
    AgentMessage, KeyedFile, LogChunk, agent_message::Kind,
    agent_service_client::AgentServiceClient,
};
use rowen_tls::Connector;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::{launch::cache::Cache, stream};

/// The route by which a log reaches the replica.
pub(crate) struct Way {
    /// The replica's address and connector.
    pub(crate) apart: (String, Connector),
    /// The queue for logs that are sent on the heartbeat stream.
    pub(crate) among_others: mpsc::Sender<AgentMessage>,
}

impl Way {
    /// Responds to a request for the version of a source.
    pub(crate) async fn send_version(self, read: u64, cache: Cache, source: KeyedFile) {
        let mut chunk = LogChunk { read, stream: "commit".into(), end: true, ..Default::default() };
        match Box::pin(cache.version_for_leader(&source)).await {
            Ok(None) => {}
            Ok(Some(version)) => {
                // For 0.6.0: its replicas read only these two fields.
                (chunk.data, chunk.error) = (version.commit.clone().into(), version.outage.clone());
                chunk.version = Some(Box::new(version));
            }
            Err(error) => chunk.error = format!("{error:#}"),
        }
        _ = self.among_others.send(AgentMessage { kind: Some(Kind::Log(chunk)) }).await;
    }

    /// Sends chunks until the channel closes or the replica cancels the read.
    pub(crate) async fn send(self, mut chunks: mpsc::Receiver<LogChunk>) {
        let (server, connector) = &self.apart;
        match stream::dial::connect(server, connector).await {
            Ok(channel) => {
                let chunks = ReceiverStream::new(chunks);
                if let Err(status) = AgentServiceClient::new(channel).send_log(chunks).await {
                    tracing::debug!(server, why = status.message(), "a log upload was interrupted");
                }
                return;
            }
            Err(error) => {
                tracing::debug!("sending a log over the heartbeat connection instead: {error:#}")
            }
        }
        while let Some(chunk) = chunks.recv().await {
            let message = AgentMessage { kind: Some(Kind::Log(chunk)) };
            if self.among_others.send(message).await.is_err() {
                return;
            }
        }
    }
}
