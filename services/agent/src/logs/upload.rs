//! Sends one log to the replica that requested it.
//!
//! Each log uses a separate connection. All streams of an HTTP/2 connection share one flow-control window, so paused
//! readers on a shared connection would fill the window and block both heartbeats and other readers.

use rowen_api::v1::{
    AgentMessage, LogChunk, agent_message::Kind, agent_service_client::AgentServiceClient,
};
use rowen_tls::Connector;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::stream;

/// How a log gets to the replica.
pub(crate) struct Way {
    /// The address of the replica, and how to reach it. `None`: it is of an older build, and takes logs only between
    /// heartbeats.
    pub(crate) apart: Option<(String, Connector)>,
    /// The queue for logs between heartbeats.
    pub(crate) among_others: mpsc::Sender<AgentMessage>,
}

impl Way {
    /// Sends these chunks, until there are no more, or the replica wants no more.
    pub(crate) async fn send(self, mut chunks: mpsc::Receiver<LogChunk>) {
        if let Some((server, connector)) = &self.apart {
            match stream::connect(server, connector).await {
                Ok(channel) => {
                    let chunks = ReceiverStream::new(chunks);
                    if let Err(status) = AgentServiceClient::new(channel).send_log(chunks).await {
                        tracing::debug!(
                            server,
                            why = status.message(),
                            "a log upload was interrupted"
                        );
                    }
                    return;
                }
                Err(error) => tracing::debug!(
                    "sending a log over the heartbeat connection instead: {error:#}"
                ),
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
