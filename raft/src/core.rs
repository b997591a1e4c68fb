//! Sends requests to openraft's core, the task that runs the Raft protocol. Every request receives a response, even if
//! the core stops in the meantime. The caller interprets the response.
//!
//! openraft alone does not guarantee this, for two reasons. First, when the core stops, the first request to notice
//! waits for its exit on behalf of all others. If that request is dropped early, because its connection closed or its
//! deadline passed, every later request panics. Second, a message that is sent while the receiver is being dropped
//! remains unread in the channel for as long as any sender exists, so its sender would wait forever.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{Stream, StreamExt, future::BoxFuture};
use openraft::{
    Raft,
    async_runtime::watch::WatchReceiver,
    errors::{Fatal, RaftError},
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use tokio::{runtime::Handle, sync::watch};

use crate::{
    apply_thread::ApplyThread,
    sim::{self, Process},
    types::{Snapshot, TypeConfig, Vote},
};

pub(crate) type OpenRaft = Raft<TypeConfig, ApplyThread>;

/// A handle to openraft's core.
#[derive(Clone)]
pub(crate) struct Core {
    pub(crate) raft: OpenRaft,
    /// The reason why the core failed. After a normal shutdown, there is no reason and the channel is closed.
    pub(crate) failed: watch::Receiver<Option<String>>,
    /// The number of open replication streams from a leader.
    pub(crate) streams: Arc<watch::Sender<usize>>,
    /// The latest term in which this replica has resigned as the leader.
    pub(crate) resigned: Arc<watch::Sender<Option<u64>>>,
}

impl Core {
    /// Sends a request to openraft. The request runs to completion even if this future is dropped.
    pub(crate) async fn ask<T, E, F>(&self, request: impl FnOnce(OpenRaft) -> F) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<Fatal<TypeConfig>> + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let answer = ToItsEnd::new(request(self.raft.clone()));
        self.unless_ended(answer).await.unwrap_or_else(|| Err(Fatal::Stopped.into()))
    }

    /// Returns the result of `work`, or `None` if the core stops first.
    pub(crate) async fn unless_ended<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut failed = self.failed.clone();
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = failed.wait_for(Option::is_some) => None,
        }
    }

    /// Stops the core and waits until it has exited.
    pub(crate) async fn end(&self) {
        let (raft, mut metrics) = (self.raft.clone(), self.raft.metrics());
        sim::spawn(async move { raft.shutdown().await });
        // Only the core writes to the metrics channel, so the channel closes when the core exits. Do not wait for
        // `shutdown` instead: it can depend on the first request that noticed the exit, and a connection that does not
        // read its response can block that request.
        while metrics.changed().await.is_ok() {}
    }

    /// The vote that this replica has saved.
    pub(crate) fn own_vote(&self) -> Vote {
        self.raft.metrics().borrow_watched().vote
    }

    pub(crate) async fn append_entries(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, RaftError<TypeConfig>> {
        self.ask(|raft| async move { raft.append_entries(rpc).await }).await
    }

    pub(crate) fn stream_append(
        &self,
        requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    ) -> impl Stream<Item = Result<AppendResult<TypeConfig>, Fatal<TypeConfig>>> + Send + 'static
    {
        let answers = self.raft.stream_append(requests).boxed();
        futures::stream::unfold(
            Some((self.clone(), answers, OpenStream::new(&self.streams))),
            |state| async {
                let (core, answers, open) = state?;
                match core.ask(|_| async { Ok(answers.into_future().await) }).await {
                    Ok((answer, answers)) => Some((answer?, Some((core, answers, open)))),
                    Err(fatal) => Some((Err(fatal), None)),
                }
            },
        )
    }

    pub(crate) async fn vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        self.ask(|raft| async move { raft.vote(rpc).await }).await
    }

    pub(crate) async fn pre_vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        self.ask(|raft| async move { raft.pre_vote(rpc).await }).await
    }

    pub(crate) async fn install_full_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, Fatal<TypeConfig>> {
        self.ask(|raft| async move { raft.install_full_snapshot(vote, snapshot).await }).await
    }

    pub(crate) async fn handle_transfer_leader(
        &self,
        rpc: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Fatal<TypeConfig>> {
        self.ask(|raft| async move { raft.handle_transfer_leader(rpc).await }).await
    }
}

/// Counts an incoming replication stream while it is open.
struct OpenStream(Arc<watch::Sender<usize>>);

impl OpenStream {
    fn new(count: &Arc<watch::Sender<usize>>) -> OpenStream {
        count.send_modify(|count| *count += 1);
        OpenStream(Arc::clone(count))
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// A request that continues in its own task if it is dropped before completion. Otherwise, later requests could panic
/// (see the module documentation).
struct ToItsEnd<T: Send + 'static> {
    /// `None` after the request has completed.
    request: Option<BoxFuture<'static, T>>,
    process: Option<Process>,
}

impl<T: Send + 'static> ToItsEnd<T> {
    fn new(request: impl Future<Output = T> + Send + 'static) -> ToItsEnd<T> {
        ToItsEnd { request: Some(Box::pin(request)), process: Process::current() }
    }
}

impl<T: Send + 'static> Future for ToItsEnd<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let mut request = self.request.take().expect("the future is not polled after completion");
        let answer = request.as_mut().poll(context);
        if answer.is_pending() {
            self.request = Some(request);
        }
        answer
    }
}

impl<T: Send + 'static> Drop for ToItsEnd<T> {
    fn drop(&mut self) {
        let (Some(request), Ok(runtime)) = (self.request.take(), Handle::try_current()) else {
            return;
        };
        match &self.process {
            Some(process) => drop(process.spawn(request)),
            None => drop(runtime.spawn(request)),
        }
    }
}
