//! The errors of a call, and whether each can be retried.

use std::error::Error as _;
use std::time::Duration;

use tonic::{Code, Status};

/// How long a call is retried while a cluster that answered before is without a leader.
pub(crate) const PATIENCE: Duration = Duration::from_secs(15);

/// Why a call has no answer.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No address of the list accepts a connection.
    #[error(
        "cannot reach rowen at {addrs}: {why}; start a cluster with `rowen dev` or set ROWEN_ADDR"
    )]
    Unreachable {
        /// What was tried.
        addrs: String,
        /// What the last one said.
        why: String,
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
}

impl CallError {
    /// Whether the cluster has no such thing as was asked for.
    pub fn is_not_found(&self) -> bool {
        matches!(self, CallError::Refused { status } if status.code() == Code::NotFound)
    }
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
