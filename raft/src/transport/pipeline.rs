//! Pipelines replication to one peer. A request is sent without waiting for the previous one to reach the peer's disk,
//! so the peer can sync more requests at once. A single stream, HTTP/2 or simulated, keeps requests and responses in
//! order. If the stream closes for any reason, the session ends and openraft starts another. After a failure, openraft
//! backs off by delaying the first request.

use std::{collections::VecDeque, pin::Pin, time::Duration};

use futures::{Stream, StreamExt, stream::BoxStream};
use openraft::{
    errors::{NetworkError, RPCError},
    raft::{AppendEntriesRequest, StreamAppendResult},
};
use rowen_planted::{Bug, planted};
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::client::{Deadline, rpc_error};
use crate::types::TypeConfig;

/// How many requests may be on the way. Each carries at most about 2 MiB.
const DEPTH: usize = 16;

type Answer = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// What goes to the peer.
pub(super) type Requests = ReceiverStream<AppendEntriesRequest<TypeConfig>>;
/// What comes back, in the same order.
pub(super) type Answers = BoxStream<'static, Result<StreamAppendResult<TypeConfig>, Status>>;

/// Sends what `input` gives on the stream that `open` opens, and passes on the answers. The input is polled by
/// the task that polls the answers, so that nothing more is taken from it once they are no longer wanted.
pub(super) async fn run<'s, S, F>(
    open: impl FnOnce(Requests) -> F,
    deadline: Deadline,
    input: S,
) -> Result<BoxStream<'s, Answer>, RPCError<TypeConfig>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    F: Future<Output = Result<Answers, Status>>,
{
    let mut input = input.peekable();
    // openraft pauses after a failure by holding back the first request. If the stream were opened
    // without waiting for it, it would be opened again and again without a pause.
    if !planted(Bug::RetryWithoutPause) && Pin::new(&mut input).peek().await.is_none() {
        return Ok(futures::stream::empty().boxed());
    }
    let (requests, queue) = mpsc::channel(DEPTH);
    let answers = deadline.run(open(ReceiverStream::new(queue))).await?;
    let session = Session {
        input,
        requests: Some(requests),
        answers,
        sent: VecDeque::new(),
        last_answer: Instant::now(),
        deadline,
    };
    let step = |session: Option<Session<_>>| async move {
        let mut session = session?;
        let answer = session.next_answer().await?;
        let goes_on = matches!(&answer, Ok(Ok(_)));
        Some((answer, goes_on.then_some(session)))
    };
    Ok(futures::stream::unfold(Some(session), step).boxed())
}

struct Session<S> {
    input: S,
    /// None once the input ended.
    requests: Option<mpsc::Sender<AppendEntriesRequest<TypeConfig>>>,
    answers: Answers,
    /// When the requests that are not answered were sent.
    sent: VecDeque<Instant>,
    last_answer: Instant,
    deadline: Deadline,
}

enum Event {
    Request(Option<AppendEntriesRequest<TypeConfig>>),
    Answer(Option<Result<StreamAppendResult<TypeConfig>, Status>>),
    Late,
}

impl<S> Session<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    /// None when everything was sent and answered.
    async fn next_answer(&mut self) -> Option<Answer> {
        loop {
            if self.requests.is_none() && self.sent.is_empty() {
                return None;
            }
            match self.next_event().await {
                Event::Request(Some(rpc)) => {
                    self.sent.push_back(Instant::now());
                    let requests = self
                        .requests
                        .as_ref()
                        .expect("the input is polled only while requests are open");
                    // The channel is never full, because at most DEPTH requests are on the way. If
                    // it is closed, the answers tell why.
                    requests.try_send(rpc).ok();
                }
                Event::Request(None) => self.requests = None,
                Event::Answer(Some(answer)) => {
                    self.sent.pop_front();
                    self.last_answer = Instant::now();
                    return Some(answer.map_err(|status| rpc_error(&status)));
                }
                Event::Answer(None) => {
                    let why = Status::unavailable("the peer closed the stream");
                    return Some(Err(RPCError::Network(NetworkError::new(&why))));
                }
                Event::Late => return Some(Err(self.deadline.passed())),
            }
        }
    }

    async fn next_event(&mut self) -> Event {
        let may_send = self.requests.is_some() && self.sent.len() < DEPTH;
        // A peer that answers is alive, however much waits for it.
        let waits_since = self.sent.front().map(|sent| self.last_answer.max(*sent));
        let late_at = waits_since.unwrap_or_else(Instant::now) + self.deadline.timeout;
        tokio::select! {
            biased;
            answer = self.answers.next() => Event::Answer(answer),
            rpc = self.input.next(), if may_send => Event::Request(rpc),
            () = tokio::time::sleep_until(late_at), if waits_since.is_some() => Event::Late,
        }
    }
}

/// How long to wait for the answer to entries: ten times what openraft grants, which is the time of
/// a heartbeat. Entries also wait for the peer's disk, and sending them again would only add to
/// what it has to write.
pub(super) fn patience(soft: Duration) -> Duration {
    soft * 10
}
