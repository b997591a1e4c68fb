//! [`Log`] is a replica's handle for the replicated log. It proposes commands and reads the cluster state;
//! `floor.rs`, `versions.rs` and `read.rs` extend these two functions.

use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use rowen_api::{LEADER_KEY, REASON_KEY, v1::ErrorParts};
use rowen_planted::{Bug, planted};
use rowen_raft::{Histogram, ProposeError, RaftMember, Replica};
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    messages::{Told, Words},
    model::{
        Reply, RequestId, codec,
        reasons::{Code, Refusal},
    },
};
use tokio::sync::watch;
use tonic::{Status, metadata::MetadataValue};
use tracing::Instrument as _;

use super::{
    clock::Clock,
    peers::{Peers, Transport},
    state_machine::Feed,
};
use crate::{
    config::Timing, core::Answer, idempotency, identity::principal::Principal, mutex::lock,
};
use rowen_state::model::{
    FieldError, Wrong,
    reasons::{Problem, TeamProblem},
};

/// One replica's access to the Raft group and to the state that it replicates.
pub(crate) struct Log {
    pub(crate) replica: Replica,
    pub(crate) feed: Feed,
    pub(crate) peers: Peers,
    timing: Timing,
    /// `None` unless this replica is the leader.
    clock: Mutex<Option<Arc<Clock>>>,
    /// From a proposal until this replica has applied it.
    pub(crate) commits: Histogram,
    /// Why this replica must stop. `None`: it need not.
    pub(crate) stopped: watch::Sender<Option<String>>,
}

/// The answer to a command that was carried out, and the log index of its entry.
#[derive(Debug)]
pub(crate) struct Done {
    pub(crate) index: u64,
    pub(crate) reply: Reply,
}

impl Log {
    pub(crate) fn new(replica: Replica, feed: Feed, transport: Transport, timing: Timing) -> Log {
        Log {
            peers: Peers::new(transport, replica.election_timeout()),
            replica,
            feed,
            timing,
            clock: Mutex::default(),
            commits: Histogram::default(),
            stopped: watch::channel(None).0,
        }
    }

    /// Makes the log accept commands with the timestamps of `clock` during a term, or reject them after the term.
    pub(crate) fn set_clock(&self, clock: Option<Arc<Clock>>) {
        *lock(&self.clock) = clock;
    }

    /// The cluster clock, or the error that directs the caller to the leader.
    pub(crate) fn clock(&self) -> Result<Arc<Clock>, Status> {
        let clock = lock(&self.clock).clone();
        clock.ok_or_else(|| self.not_leading())
    }

    /// Whether this replica is the leader, and accepts commands.
    pub(crate) fn is_leading(&self) -> bool {
        lock(&self.clock).is_some()
    }

    /// The timing in this replica's configuration.
    pub(crate) fn timing(&self) -> &Timing {
        &self.timing
    }

    /// Puts a command into the log and waits until it is applied here. The cluster version has to know the command; use
    /// [`Log::propose`] where that is not sure.
    pub(crate) async fn commit(
        &self,
        principal: &Principal,
        request: Option<RequestId>,
        command: Command,
    ) -> Result<Done, Status> {
        let at_ms = self.clock()?.now_ms();
        self.commit_at(at_ms, principal, request, command).await
    }

    /// Like [`Log::commit`], with the entry's timestamp as an argument.
    pub(crate) fn commit_at<'a>(
        &'a self,
        at_ms: u64,
        principal: &'a Principal,
        request: Option<RequestId>,
        command: Command,
    ) -> BoxFuture<'a, Result<Done, Status>> {
        Box::pin(async move {
            self.check_floor(&command)?;
            let version = self.view().meta().version;
            let request =
                request.map(|id| idempotency::scoped(&self.view(), principal, id)).transpose()?;
            let asked =
                tracing::debug_span!(target: "rowen::trace", "commit", command = command.summary());
            let entry =
                Entry { at_ms, principal: principal.in_log(&self.view()), request, command };
            let rehearsed = principal.rehearsal.as_ref().map(|copy| (copy, entry.clone()));
            let bytes = codec::encode(version, entry).map_err(|error| match error {
                codec::CodecError::Older { .. } => Status::failed_precondition(error.to_string()),
                _ => Status::invalid_argument(format!("request: {error}; make it smaller")),
            })?;
            if let Some((copy, entry)) = rehearsed {
                tokio::task::yield_now().await; // A dry run may have thousands of commands.
                let (answer, view) = (copy.apply(Entry { request: None, ..entry }), self.view());
                let words = Words::new(&view, principal.reader());
                let reply = answer.map_err(|refusal| refusal_status(&refusal, words))?;
                return Ok(Done { index: view.applied(), reply });
            }
            let started = tokio::time::Instant::now();
            let committed = self.replica.propose(bytes).instrument(asked).await;
            let committed = committed.map_err(|error| propose_status(&error))?;
            self.commits.record(started.elapsed());
            let answer: Answer = codec::decode(&committed.reply).map_err(|error| {
                Status::internal(format!("answer of entry {}: {error}", committed.index))
            })?;
            match answer {
                Ok(reply) => Ok(Done { index: committed.index, reply }),
                Err(refusal) => {
                    let view = self.view();
                    Err(refusal_status(&refusal, Words::new(&view, principal.reader())))
                }
            }
        })
    }

    /// The result of an earlier request with the same idempotency key, if there was one.
    pub(crate) fn replayed(
        &self,
        view: &Cluster,
        principal: &Principal,
        request: Option<&RequestId>,
    ) -> Result<Option<Done>, Status> {
        let answer = idempotency::replay(view, principal, request)?.transpose();
        let reply =
            answer.map_err(|why| refusal_status(&why, Words::new(view, principal.reader())))?;
        Ok(reply.map(|reply| Done { index: view.applied(), reply }))
    }

    /// The state, at least as new as everything acknowledged before this call. Only the leader can give it. It is meant
    /// for checks before a proposal; other reads go through `read.rs`, and work on any replica.
    pub(crate) fn read(&self) -> BoxFuture<'_, Result<Arc<Cluster>, Status>> {
        Box::pin(async move {
            if !planted(Bug::StaleRead) {
                self.replica.read_index().await.map_err(|error| propose_status(&error))?;
            }
            Ok(self.feed.views.borrow().clone())
        })
    }

    /// The number by which agents tell an old leader from a new one. It rises with every leader, and with every restore
    /// from a backup, after which Raft's own terms may begin lower than those that agents have seen.
    pub(crate) fn fence(&self, term: u64) -> u64 {
        (self.view().meta().incarnation << 32) | term
    }

    /// Tells a caller which replica leads. A leader that was elected a moment ago cannot take commands yet, and says
    /// "try again".
    pub(crate) fn not_leading(&self) -> Status {
        let leadership = self.replica.leadership().borrow().clone();
        let mut status = not_leader(leadership.leader.filter(|_| !leadership.is_leader).as_ref());
        status.metadata_mut().insert(rowen_api::NOT_PROPOSED_KEY, MetadataValue::from_static("1"));
        status
    }

    /// A message for callers, if the system clock is so wrong that this replica misjudges certificates and tokens.
    pub(crate) fn wrong_clock(&self) -> Option<&'static str> {
        let survey = self.peers.survey(&self.replica);
        survey
            .has_wrong_clock(&survey.own, rowen_tls::CLOCKS_APART.as_millis() as u64)
            .then_some("this replica's system clock differs from that of most replicas")
    }

    /// Makes this replica stop. The process ends with the error `why`.
    pub(crate) fn stop(&self, why: String) {
        tracing::error!(why, "stopping this replica");
        self.stopped.send_replace(Some(why));
    }

    /// The state as this replica last saw it.
    pub(crate) fn view(&self) -> Arc<Cluster> {
        self.feed.views.borrow().clone()
    }
}

/// The message is for people. Programs find the reason in the metadata, as one word that never changes.
pub(crate) fn refusal_status(refusal: &Refusal, words: Words<'_>) -> Status {
    let Told { code, sentence, .. } = words.refusal(refusal);
    let mut status = match refusal.kind() {
        _ if *refusal == Refusal::NotAdministrator || is_denial(refusal) => {
            Status::permission_denied(sentence)
        }
        Code::Invalid => Status::invalid_argument(sentence),
        Code::NotFound => Status::not_found(sentence),
        Code::Conflict => Status::failed_precondition(sentence),
        Code::Exhausted => Status::resource_exhausted(sentence),
        Code::Expired => Status::aborted(sentence),
    };
    status.metadata_mut().insert(REASON_KEY, MetadataValue::from_static(code));
    match words.invalid_field(refusal) {
        Some((field, problem)) => {
            let (limit, is_user_limit) = match problem_of(refusal) {
                Some(
                    Problem::OverJobLimit { kind, of_user, .. }
                    | Problem::Team(TeamProblem::OverLimit { kind, of_user, .. }),
                ) => (kind.as_str().to_owned(), *of_user),
                _ => Default::default(),
            };
            ErrorParts { limit, is_user_limit, ..ErrorParts::of_field(field, problem) }
                .attach(status)
        }
        None => status,
    }
}

fn problem_of(refusal: &Refusal) -> Option<&Problem> {
    let Refusal::Field(FieldError { wrong: Wrong::Invalid(problem), .. }) = refusal else {
        return None;
    };
    Some(problem)
}

/// Whether the caller lacks a membership.
fn is_denial(refusal: &Refusal) -> bool {
    use TeamProblem::{NotInQueue, NotLead, NotMember, OnlyUsers};
    matches!(
        problem_of(refusal),
        Some(Problem::Team(NotMember { .. } | NotInQueue { .. } | NotLead { .. } | OnlyUsers))
    )
}

pub(crate) fn propose_status(error: &ProposeError) -> Status {
    match error {
        ProposeError::NotLeader { leader } => not_leader(leader.as_ref()),
        ProposeError::TooLarge { .. } => Status::invalid_argument(error.to_string()),
        // None of these errors says what became of the request, not even `Busy`: an earlier try of the same request may
        // have been carried out. So the client has to ask again.
        _ => Status::unavailable(error.to_string()),
    }
}

/// Sends a client or an agent to the leader.
pub(crate) fn not_leader(leader: Option<&RaftMember>) -> Status {
    let fact = describe_leader(leader);
    let Some(leader) = leader else { return rowen_api::try_again(&fact) };
    let mut status = Status::unavailable(fact);
    if let Ok(addr) = MetadataValue::try_from(leader.addr.as_str()) {
        status.metadata_mut().insert(LEADER_KEY, addr);
    }
    status
}

pub(super) fn describe_leader(leader: Option<&RaftMember>) -> String {
    match leader {
        Some(leader) => format!("the leader is replica {} at {}", leader.id.0, leader.addr),
        None => "the cluster has no leader".into(),
    }
}

#[cfg(test)]
mod tests {
    use rowen_state::{messages::Reader, model::reasons::Counted};

    use super::*;

    /// A client takes a refusal as the final answer. But its first try may be in the log, and only the second one may
    /// have met a busy replica. In chaos seed 31 a client was told both.
    #[test]
    fn a_busy_log_is_no_answer() {
        let busy = propose_status(&ProposeError::Busy { pending_bytes: 1 });
        assert_eq!(busy.code(), tonic::Code::Unavailable, "{busy}");
        let refusal = Refusal::TooMany { what: Counted::Jobs, limit: 1 };
        let view = Cluster::newest();
        let refused = refusal_status(&refusal, Words::new(&view, Reader::Everything));
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
        assert_eq!(refused.metadata().get(REASON_KEY).unwrap(), "many_jobs");
    }
}
