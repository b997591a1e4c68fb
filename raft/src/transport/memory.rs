//! Sends requests between replicas over the simulated network, without gRPC. The requests are openraft's own values,
//! and the peer's [`TransportService`] applies the same checks as it does over gRPC.

use std::sync::Arc;

use futures::StreamExt;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tonic::Status;

use super::{
    TransportService,
    convert::{answer_from, answer_to},
    pipeline::{Answers, Requests},
    proto,
    server::{archive_parts, stopped},
};
use crate::{
    ClusterId,
    sim::MemoryNetwork,
    types::{Snapshot, TypeConfig, Vote},
};

/// A simulated link from one replica to another.
pub(super) struct Link {
    pub(super) network: Arc<MemoryNetwork>,
    /// The sender's cluster and replica IDs.
    pub(super) from: (ClusterId, u64),
    pub(super) to: u64,
    pub(super) addr: String,
}

impl Link {
    pub(super) async fn append(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, Status> {
        self.call(rpc, |to, service, rpc| async move {
            service.check(to)?;
            service.raft.append_entries(rpc).await.map_err(stopped)
        })
        .await
    }

    pub(super) async fn append_stream(&self, requests: Requests) -> Result<Answers, Status> {
        let (to, (cluster, from)) = (self.to, self.from);
        let way = (from, to, self.addr.as_str());
        let open = self.network.open(way, requests, move |service, requests| {
            service.within.check(cluster)?;
            service.check(to)?;
            let answers = service.raft.stream_append(requests);
            // The conversion drops openraft's conflict hints, which gRPC does not carry either.
            Ok(answers.map(|answer| answer_from(answer_to(answer.map_err(stopped)?))).boxed())
        });
        open.await
    }

    pub(super) async fn vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, Status> {
        self.call(rpc, |to, service, rpc| {
            let network = Arc::clone(&self.network);
            async move {
                service.check_election(to)?;
                let answer = service.raft.vote(rpc).await.map_err(stopped)?;
                if answer.vote_granted {
                    let given = answer.vote.leader_id;
                    network.voted(to, given.term, given.voted_for);
                }
                Ok(answer)
            }
        })
        .await
    }

    pub(super) async fn pre_vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, Status> {
        self.call(rpc, |to, service, rpc| async move {
            service.check_election(to)?;
            service.raft.pre_vote(rpc).await.map_err(stopped)
        })
        .await
    }

    pub(super) async fn snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, Status> {
        self.call(snapshot, |to, service, snapshot| async move {
            service.check(to)?;
            service.raft.install_full_snapshot(vote, snapshot).await.map_err(stopped)
        })
        .await
    }

    pub(super) async fn transfer_leader(
        &self,
        rpc: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Status> {
        self.call(rpc, |to, service, rpc| async move {
            service.check_election(to)?;
            service.raft.handle_transfer_leader(rpc).await.map_err(stopped)
        })
        .await
    }

    /// Returns all parts at once, because a simulated archive is small.
    pub(super) async fn archive(
        &self,
        request: proto::ArchiveRequest,
    ) -> Result<Vec<Result<proto::ArchivePart, Status>>, Status> {
        self.call(request, |to, service, request| async move {
            service.check(to)?;
            Ok(archive_parts(&service.archive, &request).map_err(stopped)?.collect())
        })
        .await
    }

    /// Sends a request and waits for the response. `handle` may run more than once, because the network can duplicate a
    /// request.
    async fn call<Q, T, F>(
        &self,
        request: Q,
        handle: impl Fn(u64, Arc<TransportService>, Q) -> F,
    ) -> Result<T, Status>
    where
        Q: Clone,
        T: Send + 'static,
        F: Future<Output = Result<T, Status>> + Send + 'static,
    {
        let (to, (cluster, from)) = (self.to, self.from);
        let way = (from, to, self.addr.as_str());
        let handle = |service: Arc<TransportService>| {
            let same = service.within.check(cluster);
            let handled = handle(to, service, request.clone());
            async move {
                same?;
                handled.await
            }
        };
        self.network.call(way, handle).await
    }
}
