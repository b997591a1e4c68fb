//! `AgentService`: the streams between the replicas and the agent of a node.

mod hello;
mod session;
pub(crate) mod standby;

use std::sync::Arc;

use futures::StreamExt;
use rowen_api::v1::{self, AgentMessage, ServerMessage, agent_message, server_message};
use rowen_raft::task;
use rowen_tls::Certificate;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

use self::session::Incoming;
use super::shared::{Answers, answers};
use crate::{
    accept::Caller,
    convert,
    leader::{
        agents::{Item, outgoing::Outgoing},
        bridges::Bridge,
    },
    server::Server,
};

#[derive(Clone)]
pub(crate) struct AgentApi(pub(crate) Arc<Server>);

impl AgentApi {
    /// Serves an agent's stream, and returns the messages for the agent. With a `certificate`, the agent may register
    /// only as the node that it names.
    pub(crate) fn serve(
        &self,
        mut incoming: Incoming,
        certificate: Option<Arc<Certificate>>,
    ) -> Outgoing {
        let (server, (sender, outgoing)) = (self.0.clone(), Outgoing::new(self.0.leader.clone()));
        task::spawn(async move {
            // The future is boxed, so that its memory is released for the rest of the session.
            let begun = Box::pin(async {
                let agent_message::Kind::Hello(hello) = hello::next(&mut incoming).await? else {
                    return None;
                };
                Some(hello::register(server, (*hello, certificate), &mut incoming, &sender).await)
            });
            let begun = begun.await;
            let refused = match begun {
                Some(Ok((session, first))) => session.run(first, incoming).await,
                Some(Err(refused)) => {
                    if refused.retry_after_ms == 0 {
                        tracing::info!(why = refused.why, "an agent was refused");
                    }
                    Some(refused)
                }
                None => None,
            };
            if let Some(refused) = refused {
                let _ = sender.try_send(Item::Message(server_message::Kind::Refused(refused)));
            }
        });
        outgoing
    }
}

impl v1::agent_service_server::AgentService for AgentApi {
    type AttachStream = Answers<ServerMessage>;

    async fn attach(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let certificate = certificate(&request);
        Ok(Response::new(Box::pin(self.serve(Box::pin(request.into_inner()), certificate))))
    }

    type StandbyStream = Answers<v1::StandbyNotice>;

    async fn standby(
        &self,
        request: Request<Streaming<v1::StandbyMessage>>,
    ) -> Result<Response<Self::StandbyStream>, Status> {
        let certificate = certificate(&request);
        standby::serve(self.0.clone(), Box::pin(request.into_inner()), certificate)
            .await
            .map(Response::new)
    }

    type BridgeStream = Answers<v1::BridgeMessage>;

    async fn bridge(
        &self,
        request: Request<Streaming<v1::BridgeMessage>>,
    ) -> Result<Response<Self::BridgeStream>, Status> {
        let certificate = certificate(&request);
        let (mut incoming, (outgoing, receiver)) = (request.into_inner(), mpsc::channel(4));
        if let Some(v1::bridge_message::Kind::Ticket(ticket)) =
            incoming.message().await?.and_then(|first| first.kind)
        {
            let node = certificate.as_ref().map(|own| own.identity.name.as_str());
            self.0.leader.require_leading()?.bridges.arrive(
                ticket,
                node,
                Bridge { incoming, outgoing },
            );
        }
        Ok(Response::new(answers(receiver)))
    }

    /// Takes a log that was asked for, on a connection of its own.
    async fn send_log(
        &self,
        request: Request<Streaming<v1::LogChunk>>,
    ) -> Result<Response<v1::SendLogResponse>, Status> {
        let certificate = certificate(&request);
        let mut chunks = request.into_inner();
        let done = Ok(Response::new(v1::SendLogResponse {}));
        let Some(first) = chunks.message().await? else { return done };
        let (server, read) = (&self.0, first.read);
        let Some(leading) = server.leader.leading() else { return done };
        let Some(node) = leading.sessions.node_of(read) else { return done }; // The reader has left.
        let name = convert::node_name(&server.log.view(), node);
        if let Some(own) = certificate.filter(|own| own.identity.name != name) {
            let (own, what) =
                (format!("agent/{}", own.identity.name), format!("send logs of {name}"));
            server.audit.denied(own, what);
            return Err(Status::permission_denied("this log was requested from a different node"));
        }
        let chunks = futures::stream::iter([Ok(first)]).chain(chunks);
        leading.sessions.log_chunks(node, read, chunks).await;
        done
    }
}

fn certificate<T>(request: &Request<T>) -> Option<Arc<Certificate>> {
    request.extensions().get::<Caller>()?.certificate.clone()
}
