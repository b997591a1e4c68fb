//! The network between simulated replicas. It passes requests as values, bypassing protobuf and HTTP/2. [`Wire`]
//! decides whether and when each message is delivered.

use std::{
    collections::BTreeMap,
    fmt,
    future::Future,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::{Stream, StreamExt, stream::BoxStream};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::Process;
use crate::{Replica, ReplicaId, transport::TransportService};

/// Decides what becomes of messages.
pub trait Wire: Send + Sync + 'static {
    /// A message leaves `from` for `to`. Returns how long each copy of it takes; without a copy,
    /// the message is lost.
    fn carry(&self, from: ReplicaId, to: ReplicaId) -> Vec<Duration>;

    /// A message from `from` came to the address of `to`, where no replica listens.
    fn refused(&self, _from: ReplicaId, _to: ReplicaId) {}

    /// `voter` has answered that it votes for `candidate` in `term`: a promise, on its disk by now.
    fn voted(&self, _voter: ReplicaId, _term: u64, _candidate: ReplicaId) {}
}

/// The network that a group of simulated replicas is on.
pub struct MemoryNetwork {
    wire: Arc<dyn Wire>,
    listening: Mutex<BTreeMap<String, Listener>>,
}

#[derive(Clone)]
struct Listener {
    service: Arc<TransportService>,
    process: Process,
}

impl fmt::Debug for MemoryNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryNetwork").finish_non_exhaustive()
    }
}

impl MemoryNetwork {
    /// A network on which no replica listens yet.
    pub fn new(wire: Arc<dyn Wire>) -> Arc<MemoryNetwork> {
        Arc::new(MemoryNetwork { wire, listening: Mutex::default() })
    }

    /// From now on `replica`, which runs in `process`, answers at `addr`.
    pub fn listen(&self, addr: &str, replica: &Replica, process: &Process) {
        let service = Arc::new(replica.transport());
        self.listening().insert(addr.to_owned(), Listener { service, process: process.clone() });
    }

    /// From now on no replica answers at `addr`.
    pub fn hang_up(&self, addr: &str) {
        self.listening().remove(addr);
    }

    /// A replica has given its vote and is about to say so.
    pub(crate) fn voted(&self, voter: u64, term: u64, candidate: u64) {
        self.wire.voted(ReplicaId(voter), term, ReplicaId(candidate));
    }

    /// Carries a request to `to` at `addr` and the answer back. Where every copy of either is lost
    /// it waits for ever: the caller has a deadline.
    pub(crate) async fn call<T, F>(
        &self,
        (from, to, addr): (u64, u64, &str),
        handle: impl Fn(Arc<TransportService>) -> F,
    ) -> Result<T, Status>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Status>> + Send + 'static,
    {
        let (from, to) = (ReplicaId(from), ReplicaId(to));
        let (answers, mut answer) = mpsc::unbounded_channel();
        for delay in self.wire.carry(from, to) {
            // The request is for the replica that listens when it leaves, not when it arrives: a
            // connection does not outlive its process.
            let listener = self.listening().get(addr).cloned();
            let wire = Arc::clone(&self.wire);
            let answers = answers.clone();
            let handled = listener.map(|listener| (handle(listener.service), listener.process));
            tokio::spawn(async move {
                sleep(delay).await;
                let Some((handled, process)) = handled else {
                    return drop(answers.send(Err(refused(&*wire, from, to))));
                };
                let Ok(answer) = process.spawn(handled).await else {
                    let reset = Status::unavailable("the connection was reset");
                    return drop(answers.send(Err(reset)));
                };
                // One copy of an answer is as good as many.
                if let Some(delay) = wire.carry(to, from).into_iter().min() {
                    sleep(delay).await;
                    answers.send(answer).ok();
                }
            });
        }
        drop(answers);
        match answer.recv().await {
            Some(answer) => answer,
            None => std::future::pending().await,
        }
    }

    /// Opens a stream to `to` at `addr`, on which requests and answers keep their order, as on a connection.
    /// Where the first message is lost it waits for ever: the caller has a deadline.
    pub(crate) async fn open<Q, A>(
        &self,
        (from, to, addr): (u64, u64, &str),
        requests: impl Stream<Item = Q> + Send + 'static,
        handle: impl FnOnce(Arc<TransportService>, BoxStream<'static, Q>) -> Answers<A> + Send + 'static,
    ) -> Answers<A>
    where
        Q: Send + 'static,
        A: Send + 'static,
    {
        let (from, to) = (ReplicaId(from), ReplicaId(to));
        let listener = self.listening().get(addr).cloned();
        match self.wire.carry(from, to).into_iter().min() {
            Some(delay) => sleep(delay).await,
            None => std::future::pending().await,
        }
        let Some(Listener { service, process }) = listener else {
            return Err(refused(&*self.wire, from, to));
        };
        let requests = in_order(&self.wire, (from, to), requests);
        let (answers, answered) = mpsc::unbounded_channel();
        process.spawn(async move {
            let handled = handle(service, requests);
            let mut handled =
                handled.unwrap_or_else(|status| futures::stream::iter([Err(status)]).boxed());
            while let Some(answer) = handled.next().await {
                if answers.send(answer).is_err() {
                    return;
                }
            }
        });
        let answered = UnboundedReceiverStream::new(answered);
        Ok(in_order(&self.wire, (to, from), answered))
    }

    fn listening(&self) -> MutexGuard<'_, BTreeMap<String, Listener>> {
        self.listening.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

type Answers<A> = Result<BoxStream<'static, Result<A, Status>>, Status>;

fn refused(wire: &dyn Wire, from: ReplicaId, to: ReplicaId) -> Status {
    wire.refused(from, to);
    Status::unavailable("connection refused")
}

/// Gives `items` in their order, each when it has arrived. After a lost one none arrives: the other end waits
/// until it gives the stream up.
fn in_order<T: Send + 'static>(
    wire: &Arc<dyn Wire>,
    (from, to): (ReplicaId, ReplicaId),
    items: impl Stream<Item = T> + Send + 'static,
) -> BoxStream<'static, T> {
    let wire = Arc::clone(wire);
    let (leaving, arriving) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let (mut items, mut is_whole) = (Box::pin(items), true);
        while let Some(item) = items.next().await {
            let delay = wire.carry(from, to).into_iter().min();
            is_whole &= delay.is_some();
            if let Some(delay) = delay.filter(|_| is_whole) {
                leaving.send((Instant::now() + delay, item)).ok();
            }
        }
    });
    let arrive = |(at, item)| async move {
        sleep_until(at).await;
        item
    };
    UnboundedReceiverStream::new(arriving).then(arrive).boxed()
}
