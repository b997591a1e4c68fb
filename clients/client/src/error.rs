//! The errors of a call, and whether each can be retried.

use std::error::Error as _;
use std::time::Duration;

use rowen_api::v1::ErrorParts;
use tonic::{Code, Status};

/// How long a call is retried while a cluster that answered before is without a leader.
pub(crate) const PATIENCE: Duration = Duration::from_secs(15);

/// Where `rowen dev` listens by default.
pub const DEFAULT_ADDR: &str = "127.0.0.1:7077";

/// The start of an address that is the path of a login node's socket.
pub const SOCKET_PREFIX: &str = "unix:";

/// Why a call has no answer.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No address of the list accepts a connection.
    #[error("cannot reach rowen at {addrs}: {why}; {}", advice(addrs))]
    Unreachable {
        /// What was tried.
        addrs: String,
        /// Why the last address failed.
        why: ConnectFailure,
    },
    /// The cluster takes only TLS, and was spoken to without.
    #[error("rowen at {addr} accepts only TLS; add --tls FOLDER, or set ROWEN_TLS")]
    WantsTls {
        /// Who was asked.
        addr: String,
    },
    /// The cluster does not accept the certificate.
    #[error("rowen at {addr} rejected this certificate: {why}")]
    CertificateRefused {
        /// Who was asked.
        addr: String,
        /// The alert of TLS.
        why: String,
    },
    /// The folder of `--tls` has no certificates that can be used.
    #[error("{0}")]
    NoCertificate(String),
    /// An address that is none.
    #[error("--addr {addr:?} is not a valid address; use HOST:PORT")]
    BadAddress {
        /// As given.
        addr: String,
    },
    /// The control plane said no.
    #[error("{}", status.message())]
    Refused {
        /// Its answer.
        status: Box<Status>,
    },
    /// Connected, but nothing came back.
    #[error("no response from rowen at {addr} within {} s", patience.as_secs())]
    Silent {
        /// Who was asked.
        addr: String,
        /// How long the call was retried.
        patience: Duration,
    },
    /// A change was sent, and then no replica responded.
    #[error("{0}")]
    Unanswered(String),
    /// The reviewer did not accept a change, so it was not sent.
    #[error("{0}")]
    Withheld(anyhow::Error),
    /// A change was added to a batch for review, and was not sent.
    #[error("the request has not been reviewed yet")]
    Collected,
}

/// Why an address did not accept a connection.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectFailure {
    /// The list of addresses is empty.
    #[error("no address given")]
    NoAddress,
    /// The address neither accepted nor refused the connection in time.
    #[error("the connection timed out")]
    TimedOut,
    /// The error of the operating system or of TLS.
    #[error("{0}")]
    Other(String),
}

fn advice(addrs: &str) -> &'static str {
    match addrs {
        DEFAULT_ADDR => "start a cluster with `rowen dev` or set ROWEN_ADDR",
        _ if addrs.starts_with(SOCKET_PREFIX) => {
            "ask an operator to start the service rowen-login, or set ROWEN_ADDR"
        }
        _ => {
            "check that the replicas are running, and that --addr, ROWEN_ADDR or the context is correct"
        }
    }
}

impl CallError {
    /// The error of a call that has been retried for `patience`. A last redirection would read like an answer.
    pub(crate) fn after(self, patience: Duration) -> CallError {
        match self {
            CallError::Refused { status } if rowen_api::leader(&status).is_some() => {
                let (seconds, last) = (patience.as_secs(), status.message());
                reworded(&status, format!("no leader responded within {seconds} s ({last})"))
            }
            error => error,
        }
    }

    /// Adds whether a change that has failed for lack of a leader may still have been executed.
    pub(crate) fn with_outcome(self, is_submission: bool, is_uncertain: bool) -> CallError {
        let outcome = match (is_submission, is_uncertain) {
            (true, true) => {
                "the job may have been accepted, so check `rowen queue` before you submit it again"
            }
            (true, false) => "the job was not submitted",
            (false, true) => "the change may have been applied, so check before you repeat it",
            (false, false) => "nothing was changed",
        };
        match self {
            CallError::Refused { status } if may_pass(&status) => {
                // The outcome replaces the replica's advice to try again.
                let sent =
                    Some(ErrorParts::of(&status).temporary_cause).filter(|cause| !cause.is_empty());
                let cause = match sent.as_deref().unwrap_or(status.message()) {
                    cause if rowen_api::leader(&status).is_some() => cause.to_owned(),
                    cause => format!("no leader completed the request ({cause})"),
                };
                reworded(&status, format!("{cause}; {outcome}"))
            }
            CallError::Unreachable { .. } | CallError::Silent { .. } if is_uncertain => {
                CallError::Unanswered(format!("no leader responded ({self}); {outcome}"))
            }
            error => error,
        }
    }

    /// Whether the cluster has no such thing as was asked for.
    pub fn is_not_found(&self) -> bool {
        matches!(self, CallError::Refused { status } if status.code() == Code::NotFound)
    }
}

fn reworded(status: &Status, message: String) -> CallError {
    Status::with_metadata(Code::Unavailable, message, status.metadata().clone()).into()
}

impl From<Status> for CallError {
    fn from(status: Status) -> CallError {
        CallError::Refused { status: Box::new(status) }
    }
}

/// Whether the same request may succeed in a moment: there is no leader just now, or the connection broke (tonic then
/// has the transport's error as the source).
pub fn may_pass(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable => true,
        Code::Unknown | Code::Cancelled | Code::Internal => status.source().is_some(),
        _ => false,
    }
}

/// Whether the server expects TLS and was spoken to without: its answer is then no frame of HTTP/2.
pub(crate) fn wants_tls(status: &Status) -> bool {
    let mut at = status.source();
    while let Some(error) = at {
        if let Some(error) = error.downcast_ref::<h2::Error>() {
            return error.reason() == Some(h2::Reason::FRAME_SIZE_ERROR);
        }
        at = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_submission_states_whether_it_may_have_been_accepted() {
        let mut redirection = Status::unavailable("the leader is replica 2 at b:1");
        redirection.metadata_mut().insert(rowen_api::LEADER_KEY, "b:1".parse().unwrap());
        let error = CallError::from(redirection).after(PATIENCE).with_outcome(true, false);
        assert_eq!(
            error.to_string(),
            "no leader responded within 15 s (the leader is replica 2 at b:1); the job was not submitted"
        );
        let silent = CallError::Silent { addr: "b:1".into(), patience: PATIENCE };
        assert!(silent.with_outcome(true, true).to_string().contains("may have been accepted"));
    }

    #[test]
    fn the_parts_of_an_error_travel_in_the_headers_unless_they_are_long() {
        let received = |status: Status| {
            let response = status.into_http::<()>();
            ErrorParts::of(&Status::from_header_map(response.headers()).unwrap())
        };
        let invalid =
            |field, problem: &str| rowen_api::field_error(Code::InvalidArgument, field, problem);
        assert_eq!(received(invalid("env.a: é", "b: c")), ErrorParts::of_field("env.a: é", "b: c"));
        assert_eq!(received(rowen_api::try_again("busy")), ErrorParts::temporary("busy"));
        assert_eq!(received(invalid("name", &"x".repeat(4_096))), ErrorParts::default());
    }

    #[test]
    fn the_outcome_replaces_the_advice_of_the_replica() {
        let status = ErrorParts::temporary("busy").attach(Status::unavailable("busy, so wait"));
        let message = CallError::from(status).with_outcome(false, true).to_string();
        assert!(message.contains("busy") && !message.contains("so wait"), "{message}");
    }

    #[test]
    fn rowen_dev_is_advised_only_for_its_address() {
        let text = |addrs: &str| {
            CallError::Unreachable { addrs: addrs.into(), why: ConnectFailure::TimedOut }
                .to_string()
        };
        assert!(
            text(DEFAULT_ADDR).contains("rowen dev") && !text("head1:7077").contains("rowen dev")
        );
    }

    #[test]
    fn what_is_tried_again() {
        let with_source = |code| {
            let mut status = Status::new(code, "broken pipe");
            status.set_source(std::sync::Arc::new(std::io::Error::other("broken pipe")));
            status
        };
        assert!(may_pass(&Status::unavailable("no leader")));
        assert!(may_pass(&with_source(Code::Unknown)));
        assert!(!may_pass(&Status::unknown("a bug")));
        assert!(!may_pass(&Status::invalid_argument("workers: 0; choose 1 to 16384")));
        assert!(!may_pass(&with_source(Code::NotFound)));
    }
}
