//! Pipelines replication to one peer. A request is sent without waiting for the previous one to reach the peer's disk,
//! so the peer can sync more requests at once. A single stream, HTTP/2 or simulated, keeps requests and responses in
//! order. If the stream closes for any reason, the session ends and openraft starts another. After a failure, openraft
//! backs off before it does so.

use std::{collections::VecDeque, pin::Pin, time::Duration};

use futures::{Stream, StreamExt, stream::BoxStream};
use openraft::{
    errors::{NetworkError, RPCError},
    raft::{AppendEntriesRequest, AppendResult},
};
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::client::{Deadline, rpc_error};
use crate::types::{LogId, TypeConfig};

/// The maximum number of requests in flight. Each carries up to about 2 MiB.
const DEPTH: usize = 16;
/// How long a request that only announces a commit waits for one with entries to replace it. Under load, this halves the
/// number of messages. Only reads on a follower wait for the announcement.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(2);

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
    // A session without requests needs no stream.
    if Pin::new(&mut input).peek().await.is_none() {
        return Ok(futures::stream::empty().boxed());
    }
    let (requests, queue) = mpsc::channel(DEPTH);
    let answers = deadline.run(open(ReceiverStream::new(queue))).await?;
    let session = Session {
        input,
        requests: Some(requests),
        answers,
        sent: VecDeque::new(),
        sent_upto: None,
        announcement: None,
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
    /// The last entry that this session has sent.
    sent_upto: Option<LogId>,
    /// A request without entries, and when to send it.
    announcement: Option<(AppendEntriesRequest<TypeConfig>, Instant)>,
    last_answer: Instant,
    deadline: Deadline,
}

enum Event {
    Request(Option<AppendEntriesRequest<TypeConfig>>),
    Answer(Option<Result<AppendResult<TypeConfig>, Status>>),
    Late,
    AnnouncementDue,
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
                Event::Request(Some(rpc)) => self.accept(rpc),
                Event::Request(None) => {
                    self.announce();
                    self.requests = None;
                }
                Event::AnnouncementDue => self.announce(),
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

    /// A request replaces the waiting announcement, because its commit index is at least as high. openraft matches
    /// responses by log ID, so it needs none for the replaced request.
    fn accept(&mut self, rpc: AppendEntriesRequest<TypeConfig>) {
        let due = self.announcement.take().map(|(_, due)| due);
        if rpc.entries.is_empty() && self.sent_upto.is_some() && rpc.prev_log_id == self.sent_upto {
            self.announcement =
                Some((rpc, due.unwrap_or_else(|| Instant::now() + ANNOUNCEMENT_DELAY)));
        } else {
            self.send(rpc);
        }
    }

    fn announce(&mut self) {
        if let Some((rpc, _)) = self.announcement.take() {
            self.send(rpc);
        }
    }

    fn send(&mut self, rpc: AppendEntriesRequest<TypeConfig>) {
        self.sent.push_back(Instant::now());
        self.sent_upto = rpc.entries.last().map(|entry| entry.log_id).or(self.sent_upto);
        let requests =
            self.requests.as_ref().expect("the input is polled only while requests are open");
        // The channel is never full, because at most `DEPTH` requests are in flight. If it is closed, the response stream
        // reports the reason.
        requests.try_send(rpc).ok();
    }

    async fn next_event(&mut self) -> Event {
        let may_send = self.requests.is_some() && self.sent.len() < DEPTH;
        // Restart the timeout at each response, because a responding peer is alive regardless of its backlog.
        let waits_since = self.sent.front().map(|sent| self.last_answer.max(*sent));
        let late_at = waits_since.unwrap_or_else(Instant::now) + self.deadline.timeout;
        let due = self.announcement.as_ref().map(|(_, due)| *due);
        tokio::select! {
            biased;
            answer = self.answers.next() => Event::Answer(answer),
            rpc = self.input.next(), if may_send => Event::Request(rpc),
            () = tokio::time::sleep_until(due.unwrap_or(late_at)), if due.or(waits_since).is_some() => {
                if due.is_some() { Event::AnnouncementDue } else { Event::Late }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry as _;

    use super::*;
    use crate::types::{Entry, Vote, log_id};

    /// The entries after `prev` up to `last`.
    fn request(prev: u64, last: u64, commit: u64) -> AppendEntriesRequest<TypeConfig> {
        let id = |index| log_id(1, index);
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(prev)),
            leader_commit: Some(id(commit)),
            entries: (prev + 1..=last).map(|index| Entry::new_blank(id(index))).collect(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_is_announced_alone_only_if_no_entry_follows_soon() {
        let input = [(0, 0, 0), (0, 1, 0), (1, 1, 1), (1, 3, 1), (3, 3, 2), (3, 3, 3)];
        let input =
            futures::stream::iter(input.map(|(prev, last, commit)| request(prev, last, commit)));
        let action = openraft::RPCTypes::AppendEntries;
        let deadline = Deadline { action, id: 1, target: 2, timeout: Duration::from_secs(1) };
        let echo =
            async |requests: Requests| Ok(requests.map(|rpc| Ok(Ok(rpc.leader_commit))).boxed());
        let began = Instant::now();
        let answers = run(echo, deadline, input.chain(futures::stream::pending())).await.unwrap();
        let commits = answers
            .map(|answer| (answer.unwrap().unwrap().unwrap().index(), began.elapsed().as_millis()));
        assert_eq!(commits.take(4).collect::<Vec<_>>().await, [(0, 0), (0, 0), (1, 0), (3, 2)]);
    }
}
