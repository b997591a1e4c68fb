//! Relays frames between a replica and a session's supervisor, on a connection that carries no heartbeats.

use anyhow::{Context as _, bail};
use rowen_api::v1::{
    BridgeMessage, Frame, agent_service_client::AgentServiceClient, bridge_message::Kind,
    frame::Body,
};
use rowen_tls::Connector;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use super::supervisor::Supervisor;
use crate::{events::Event, session_dir::CLIENT, stream, wire};

/// Runs until either side closes its connection. The replica then requests another bridge if it needs one.
pub(super) async fn run(
    server: String,
    connector: Connector,
    ticket: u64,
    events: mpsc::Sender<Event>,
) -> anyhow::Result<()> {
    let (sender, outgoing) = mpsc::channel(4);
    sender.send(BridgeMessage { kind: Some(Kind::Ticket(ticket)) }).await?;
    let mut client = AgentServiceClient::new(stream::dial::connect(&server, &connector).await?);
    let mut incoming = client.bridge(ReceiverStream::new(outgoing)).await?.into_inner();
    let Some(Kind::Target(target)) = incoming.message().await?.and_then(|message| message.kind)
    else {
        bail!("the client has disconnected");
    };
    let (answer, entrance) = oneshot::channel();
    let _ = events.send(Event::Enter(wire::target(&target), answer)).await;
    let entrance = entrance.await?.context("the task is not current on this node")?;
    let opened = Supervisor::open(entrance, &target.session, target.start, CLIENT).await;
    let message = |frame| BridgeMessage { kind: Some(Kind::Frame(frame)) };
    let Supervisor { mut reader, mut writer } =
        match opened.and_then(|opened| opened.context("the session has ended")) {
            Ok(supervisor) => supervisor,
            Err(error) => {
                sender
                    .send(message(Frame {
                        body: Some(Body::Gone(format!("{error:#}"))),
                        ..Frame::default()
                    }))
                    .await?;
                drop(sender);
                while incoming.message().await?.is_some() {}
                return Ok(());
            }
        };
    let upload = async move {
        while let Some(frame) = reader.next().await {
            let _ = sender.send(message(frame)).await;
        }
        // The replica closes its side after it has read the last frame.
        drop(sender);
        std::future::pending().await
    };
    let download = async {
        while let Some(Kind::Frame(frame)) =
            incoming.message().await?.and_then(|message| message.kind)
        {
            writer.send(&frame).await;
        }
        Ok(())
    };
    tokio::select! {
        done = upload => done,
        done = download => done,
    }
}
