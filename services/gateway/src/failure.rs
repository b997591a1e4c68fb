//! The errors that the gateway itself returns to clients, in the format of OpenAI's or Anthropic's API.

use std::time::Duration;

use serde_json::json;

use crate::route::Route;

/// Why a request has no answer.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) status: u16,
    /// Programs rely on this word, so it never changes.
    pub(crate) code: &'static str,
    message: String,
    param: Option<&'static str>,
    pub(crate) retry_after: Option<Duration>,
    forbids_retry: bool,
}

impl Failure {
    pub(crate) fn new(status: u16, code: &'static str, message: impl Into<String>) -> Failure {
        Failure {
            status,
            code,
            message: message.into(),
            param: None,
            retry_after: None,
            forbids_retry: false,
        }
    }

    /// A field of the request is invalid.
    pub(crate) fn invalid(param: &'static str, message: impl Into<String>) -> Failure {
        Failure { param: Some(param), ..Failure::new(400, "invalid_value", message) }
    }

    pub(crate) fn too_large(limit: usize) -> Failure {
        let message = format!("the request body is larger than {limit} bytes; send less input");
        Failure::new(413, "request_too_large", message)
    }

    pub(crate) fn suspended() -> Failure {
        Failure::new(403, "account_suspended", "the account is suspended; contact the operator")
    }

    pub(crate) fn unknown_model(name: &str) -> Failure {
        let message = format!(
            "the model {:?} does not exist, or this API key cannot use it; see GET /v1/models",
            excerpt(name)
        );
        Failure { param: Some("model"), ..Failure::new(404, "model_not_found", message) }
    }

    pub(crate) fn unknown_url(head: &http::request::Parts) -> Failure {
        let (method, path) = (head.method.as_str(), excerpt(head.uri.path()));
        Failure::new(404, "unknown_url", format!("{method:.16} {path} does not exist"))
    }

    /// Receipts or stored Responses cannot be read. The cause is only logged, because it contains internal addresses.
    pub(crate) fn store_unavailable(cause: impl std::fmt::Display) -> Failure {
        tracing::warn!("cannot serve receipts or stored responses: {cause}");
        let message = "the stored data is unavailable; try again, or ask the operator to check the gateway's log";
        Failure::new(503, "store_unavailable", message).retry_after(Duration::from_secs(1))
    }

    /// Reports a lack of capacity as status 429, which marketplaces do not count as downtime.
    pub(crate) fn without_waiting(self) -> Failure {
        if !matches!(self.status, 503 | 529) {
            return self;
        }
        Failure {
            status: 429,
            retry_after: self.retry_after.or(Some(Duration::from_secs(1))),
            ..self
        }
    }

    pub(crate) fn overloaded(message: impl Into<String>) -> Failure {
        Failure::new(529, "overloaded_error", message).retry_after(Duration::from_secs(1))
    }

    pub(crate) fn retry_after(self, wait: Duration) -> Failure {
        Failure { retry_after: Some(wait), ..self }
    }

    /// The request may have taken effect or done harm, so a client must not simply repeat it.
    pub(crate) fn without_retry(self, message: String) -> Failure {
        Failure { message, retry_after: None, forbids_retry: true, ..self }
    }

    /// Whether the request is rejected until somebody raises a spending limit or its period ends.
    fn is_about_money(&self) -> bool {
        matches!(self.code, "budget_exceeded" | "insufficient_quota")
    }

    /// Whether sending the same request again is futile or harmful. The official clients otherwise retry every 429 and 5xx.
    pub(crate) fn is_final(&self) -> bool {
        self.is_about_money() || self.code == "answer_timeout" || self.forbids_retry
    }

    /// The JSON body of the response.
    pub(crate) fn body(&self, is_anthropic: bool) -> String {
        let Failure { message, code, param, .. } = self;
        let (openai, anthropic) = match self.status {
            _ if self.is_about_money() => (*code, "billing_error"),
            401 => ("authentication_error", "authentication_error"),
            403 => ("permission_error", "permission_error"),
            404 => ("invalid_request_error", "not_found_error"),
            413 => ("invalid_request_error", "request_too_large"),
            429 => ("rate_limit_error", "rate_limit_error"),
            529 => ("server_error", "overloaded_error"),
            500.. => ("server_error", "api_error"),
            _ => ("invalid_request_error", "invalid_request_error"),
        };
        let body = if is_anthropic {
            json!({"type": "error", "error": {"type": anthropic, "message": message, "code": code}})
        } else {
            json!({"error": {"message": message, "type": openai, "param": param, "code": code}})
        };
        body.to_string()
    }

    /// The last event of a stream that cannot be completed.
    pub(crate) fn event(&self, route: Route, sequence_number: u64) -> String {
        match route {
            Route::Messages => format!("event: error\ndata: {}\n\n", self.body(true)),
            // The schema has a flat event, but OpenAI's clients raise an exception only for a nested `error`.
            Route::Responses => {
                let Failure { message, code, .. } = self;
                let event = json!({
                    "type": "error", "code": code, "message": message, "param": null,
                    "sequence_number": sequence_number,
                    "error": {"type": "server_error", "code": code, "message": message, "param": null},
                });
                format!("event: error\ndata: {event}\n\n")
            }
            _ => format!("data: {}\n\n", self.body(false)),
        }
    }
}

/// The start of a client's text, for use in a message.
pub(crate) fn excerpt(text: &str) -> &str {
    &text[..text.floor_char_boundary(128)]
}
