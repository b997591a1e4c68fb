//! Error responses: an HTTP status and a JSON body with a stable code.

use std::fmt::Display;

use axum::{
    Json,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use rowen_api::v1::ErrorParts;
use rowen_spec::{FileError, Problem};
use rowen_views::ErrorView;
use tonic::{Code, Status};

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// A failed request.
#[derive(Debug)]
pub struct Error {
    status: StatusCode,
    pub(crate) view: ErrorView,
    parts: Parts,
}

/// The values from which the message was made. The console displays them in its own way.
#[derive(Debug)]
enum Parts {
    Unknown,
    Problems(Vec<Problem>),
    TemporaryCause(String),
}

impl From<ErrorParts> for Parts {
    fn from(parts: ErrorParts) -> Parts {
        if !parts.field.is_empty() {
            Parts::Problems(vec![Problem::new(parts.field, parts.problem)])
        } else if !parts.temporary_cause.is_empty() {
            Parts::TemporaryCause(parts.temporary_cause)
        } else {
            Parts::Unknown
        }
    }
}

impl Error {
    /// `code` is stable, and `message` is for people.
    pub fn new(status: StatusCode, code: &str, message: impl Into<String>) -> Error {
        Error { status, view: ErrorView::new(code, message), parts: Parts::Unknown }
    }

    /// The error for an invalid parameter or field.
    pub fn invalid(field: &str, problem: impl Display) -> Error {
        Error::new(StatusCode::BAD_REQUEST, "invalid_argument", format!("{field}: {problem}"))
            .with_problems(vec![Problem::new(field, problem.to_string())])
    }

    fn with_problems(self, problems: Vec<Problem>) -> Error {
        Error { parts: Parts::Problems(problems), ..self }
    }

    pub(crate) fn is_unavailable(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
    }

    /// The HTTP status.
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// The stable code.
    pub fn code(&self) -> &str {
        &self.view.error.code
    }

    /// The explanation for people.
    pub fn message(&self) -> &str {
        &self.view.error.message
    }

    /// One problem for each line of the message, with its field if the error is about fields.
    pub fn problems(&self) -> Vec<Problem> {
        match &self.parts {
            Parts::Problems(problems) => problems.clone(),
            Parts::Unknown | Parts::TemporaryCause(_) => {
                self.message().lines().map(|line| Problem::new("", line)).collect()
            }
        }
    }

    /// Why the request may succeed if it is sent again, without the server's advice.
    pub fn temporary_cause(&self) -> Option<&str> {
        match &self.parts {
            Parts::TemporaryCause(cause) => Some(cause),
            Parts::Unknown | Parts::Problems(_) => None,
        }
    }

    /// An error that the caller cannot fix.
    pub fn internal(error: impl Display) -> Error {
        Error::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", error.to_string())
    }
}

impl From<Status> for Error {
    fn from(mut status: Status) -> Error {
        // Only transport errors have a source.
        if std::error::Error::source(&status).is_some() {
            status = Status::unavailable("the connection to the leader was lost; try again");
        }
        let view = ErrorView::from(&status);
        let parts = ErrorParts::of(&status).into();
        let status = match status.code() {
            _ if view.error.code == "idempotency_key_reused" => StatusCode::UNPROCESSABLE_ENTITY,
            Code::InvalidArgument => StatusCode::BAD_REQUEST,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::Aborted | Code::AlreadyExists | Code::FailedPrecondition => StatusCode::CONFLICT,
            Code::OutOfRange => StatusCode::PAYLOAD_TOO_LARGE,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable | Code::DeadlineExceeded => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Error { status, view, parts }
    }
}

impl From<FileError> for Error {
    fn from(error: FileError) -> Error {
        let problems: Vec<String> = error.problems.iter().map(ToString::to_string).collect();
        Error::new(StatusCode::BAD_REQUEST, "invalid_file", problems.join("\n"))
            .with_problems(error.problems)
    }
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Error {
        Error::new(StatusCode::BAD_REQUEST, "invalid_argument", problem.to_string())
            .with_problems(vec![problem])
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let mut response = (self.status, Json(self.view)).into_response();
        let (name, value) = match self.status {
            StatusCode::UNAUTHORIZED => (header::WWW_AUTHENTICATE, "Bearer"),
            StatusCode::SERVICE_UNAVAILABLE => (header::RETRY_AFTER, "1"),
            _ => return response,
        };
        response.headers_mut().insert(name, HeaderValue::from_static(value));
        response
    }
}

/// Rejects an empty ID or filter, which usually comes from an unset variable. The RPCs would read an empty filter as an
/// omitted one, and select everything.
pub(crate) fn reject_empty(field: &str, value: &str) -> Result<()> {
    match value.trim().is_empty() {
        true => Err(Error::invalid(
            field,
            "has an empty value; specify a value, and check for unset variables",
        )),
        false => Ok(()),
    }
}
