//! Pipelines replication to one peer. A request is sent without waiting for the previous one to reach the peer's disk,
//! so the peer can sync more requests at once. A single stream, HTTP/2 or simulated, keeps requests and responses in
//! order. If the stream closes for any reason, the session ends and openraft starts another. After a failure, openraft
//! backs off by delaying the first request.

use std::{collections::VecDeque, pin::Pin};

use futures::{Stream, StreamExt, stream::BoxStream};
use openraft::{
    errors::{NetworkError, RPCError},
    raft::{AppendEntriesRequest, AppendResult},
};
use rowen_planted::{Bug, planted};
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::client::{Deadline, rpc_error};
use crate::types::TypeConfig;

/// The maximum number of requests in flight. Each carries up to about 2 MiB.
const DEPTH: usize = 16;

type Answer = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// The stream of requests to the peer.
pub(super) type Requests = ReceiverStream<AppendEntriesRequest<TypeConfig>>;
/// The stream of responses, in the order of the requests.
pub(super) type Answers = BoxStream<'static, Result<AppendResult<TypeConfig>, Status>>;

/// Opens a stream with `open`, sends the requests from `input` on it, and returns the responses. The task that polls
/// the responses also polls the input, so no further request is consumed after the responses are dropped.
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
    // openraft backs off after a failure by delaying the first request. Opening the stream without waiting for that
    // request would reconnect in a tight loop.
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
    /// `None` after the input has ended.
    requests: Option<mpsc::Sender<AppendEntriesRequest<TypeConfig>>>,
    answers: Answers,
    /// The send times of the unanswered requests.
    sent: VecDeque<Instant>,
    last_answer: Instant,
    deadline: Deadline,
}

enum Event {
    Request(Option<AppendEntriesRequest<TypeConfig>>),
    Answer(Option<Result<AppendResult<TypeConfig>, Status>>),
    Late,
}

impl<S> Session<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    /// Returns the next response, or `None` when all requests have been sent and answered.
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
                    // The channel is never full, because at most `DEPTH` requests are in flight. If it is closed, the
                    // response stream reports the reason.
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
        // Restart the timeout at each response, because a responding peer is alive regardless of its backlog.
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
