//! Errors, in the form that the REST API returns.

use rowen_api::REASON_KEY;
use schemars::JsonSchema;
use serde::Serialize;
use tonic::{Code, Status};

/// The response to a request that failed.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ErrorView {
    /// The cause of the failure.
    pub error: ErrorDetail,
}

impl ErrorView {
    /// An error with a stable `code` and a human-readable `message`.
    pub fn new(code: &str, message: impl Into<String>) -> ErrorView {
        ErrorView { error: ErrorDetail { code: code.to_owned(), message: message.into() } }
    }
}

/// The cause of a failure.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ErrorDetail {
    /// A stable code in snake_case, for example `not_found`.
    pub code: String,
    /// A human-readable description. Its wording may change between releases.
    pub message: String,
}

impl From<&Status> for ErrorView {
    fn from(status: &Status) -> ErrorView {
        let reason = status.metadata().get(REASON_KEY).and_then(|code| code.to_str().ok());
        ErrorView::new(reason.unwrap_or(code_name(status.code())), status.message())
    }
}

fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "ok",
        Code::Cancelled => "cancelled",
        Code::Unknown => "unknown",
        Code::InvalidArgument => "invalid_argument",
        Code::DeadlineExceeded => "deadline_exceeded",
        Code::NotFound => "not_found",
        Code::AlreadyExists => "already_exists",
        Code::PermissionDenied => "permission_denied",
        Code::ResourceExhausted => "resource_exhausted",
        Code::FailedPrecondition => "failed_precondition",
        Code::Aborted => "aborted",
        Code::OutOfRange => "out_of_range",
        Code::Unimplemented => "unimplemented",
        Code::Internal => "internal",
        Code::Unavailable => "unavailable",
        Code::DataLoss => "data_loss",
        Code::Unauthenticated => "unauthenticated",
    }
}
