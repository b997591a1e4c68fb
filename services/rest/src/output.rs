//! Builds successful responses, and describes them for OpenAPI.

use std::convert::Infallible;

use axum::{
    body::Body,
    http::{HeaderValue, StatusCode, header, request::Parts},
    response::{
        IntoResponse, Response,
        sse::{Event, KeepAlive, Sse},
    },
};
use futures::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use rowen_views::ErrorView;
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{error::Result, input::Json};

const WARNING_HEADER: &str = "rowen-warning";
/// Proxies limit the size of response headers.
const MAX_WARNINGS: usize = 10;
const MAX_WARNING_CHARS: usize = 300;
const JSON_LINES: &str = "application/x-ndjson";
const EVENT_STREAM: &str = "text/event-stream";

/// The successful response of an operation.
pub(crate) trait Output: Send + 'static {
    fn respond(self, request: &Parts) -> Response;
    /// The OpenAPI responses, by status.
    fn describe(schemas: &mut SchemaGenerator) -> Value;
}

/// A type that can be the body of a response.
pub(crate) trait View: Serialize + JsonSchema + Send + 'static {}

impl<T: Serialize + JsonSchema + Send + 'static> View for T {}

impl<T: View> Output for Json<T> {
    fn respond(self, _: &Parts) -> Response {
        axum::Json(self.0).into_response()
    }

    fn describe(schemas: &mut SchemaGenerator) -> Value {
        let content = json!({ "application/json": { "schema": schemas.subschema_for::<T>() } });
        json!({ "200": { "description": "The request succeeded.", "content": content } })
    }
}

/// A new resource, and its path.
pub(crate) struct Created<T>(pub(crate) T, pub(crate) String);

impl<T: View> Output for Created<T> {
    fn respond(self, _: &Parts) -> Response {
        (StatusCode::CREATED, [(header::LOCATION, self.1)], axum::Json(self.0)).into_response()
    }

    fn describe(schemas: &mut SchemaGenerator) -> Value {
        let mut response = <Json<T> as Output>::describe(schemas)["200"].take();
        response["headers"]["Location"] = describe_header("The path of the new resource.");
        json!({ "201": response })
    }
}

/// A response with the warnings that the command line prints on standard error.
pub(crate) struct Warned<O>(pub(crate) O, pub(crate) Vec<String>);

impl<O: Output> Output for Warned<O> {
    fn respond(self, request: &Parts) -> Response {
        let mut response = self.0.respond(request);
        for warning in self.1.iter().take(MAX_WARNINGS) {
            let printable = warning.chars().flat_map(|c| {
                let is_plain = c == ' ' || c.is_ascii_graphic();
                is_plain
                    .then_some(c)
                    .into_iter()
                    .chain(c.escape_unicode().filter(move |_| !is_plain))
            });
            let text: String = printable.take(MAX_WARNING_CHARS).collect();
            let value = HeaderValue::try_from(text).expect("the text is printable ASCII");
            response.headers_mut().append(WARNING_HEADER, value);
        }
        response
    }

    fn describe(schemas: &mut SchemaGenerator) -> Value {
        let mut responses = O::describe(schemas);
        for response in responses.as_object_mut().into_iter().flat_map(|all| all.values_mut()) {
            response["headers"]["Rowen-Warning"] =
                describe_header("A warning about the request. The header can be repeated.");
        }
        responses
    }
}

/// A file, which a browser saves instead of showing it.
pub struct Download {
    /// The name of the file. Unusual characters are replaced.
    pub name: String,
    /// The content type.
    pub kind: &'static str,
    /// The contents. An error aborts the response, so that the file does not look complete.
    pub body: Body,
}

impl IntoResponse for Download {
    fn into_response(self) -> Response {
        let name =
            self.name.replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "_");
        let disposition = format!("attachment; filename=\"{name}\"");
        (
            [(header::CONTENT_TYPE, self.kind), (header::CONTENT_DISPOSITION, &disposition)],
            self.body,
        )
            .into_response()
    }
}

impl Output for Download {
    fn respond(self, _: &Parts) -> Response {
        self.into_response()
    }

    fn describe(_: &mut SchemaGenerator) -> Value {
        // The actual type depends on the file, but client generators ignore a wildcard.
        let file = json!({ "schema": { "type": "string", "format": "binary" } });
        let content = json!({ "application/octet-stream": file, "*/*": file });
        json!({ "200": { "description": "The file.", "content": content } })
    }
}

pub(crate) fn describe_header(description: &str) -> Value {
    json!({ "description": description, "schema": { "type": "string" } })
}

/// A stream of values, sent as JSON lines or, on request, as server-sent events. It ends after the first error.
pub(crate) struct Lines<T>(BoxStream<'static, Result<T>>);

impl<T> Lines<T> {
    pub(crate) fn new(values: impl Stream<Item = Result<T>> + Send + 'static) -> Lines<T> {
        Lines(values.boxed())
    }
}

impl<T: View> Output for Lines<T> {
    fn respond(self, request: &Parts) -> Response {
        // Each item is an event type and its JSON. `end` tells a browser not to reconnect.
        let items = stream::unfold(Some(self.0), async |values| {
            let mut values = values?;
            Some(match values.next().await {
                Some(Ok(value)) => (("message", text(&value)), Some(values)),
                Some(Err(error)) => (("error", text(&error.view)), None),
                None => (("end", "{}".to_owned()), None),
            })
        });
        let accept = request.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
        if accept.is_some_and(|accept| accept.contains(EVENT_STREAM)) {
            let events = items
                .map(|(kind, data)| Ok::<_, Infallible>(Event::default().event(kind).data(data)));
            let events = Sse::new(events).keep_alive(KeepAlive::default());
            return ([("x-accel-buffering", "no")], events).into_response();
        }
        let lines = items.filter(|(kind, _)| std::future::ready(*kind != "end"));
        let body = Body::from_stream(lines.map(|(_, data)| Ok::<_, Infallible>(data + "\n")));
        ([("content-type", JSON_LINES), ("x-accel-buffering", "no")], body).into_response()
    }

    fn describe(schemas: &mut SchemaGenerator) -> Value {
        let line = json!({ "anyOf": [schemas.subschema_for::<T>(), schemas.subschema_for::<ErrorView>()] });
        json!({ "200": {
            "description": "One JSON value per line, or per server-sent event. If the stream fails, the last value is an error.",
            "content": { JSON_LINES: { "schema": line }, EVENT_STREAM: { "schema": { "type": "string" } } },
        } })
    }
}

/// JSON on one line, also for clients that split at Unicode line separators.
pub fn text(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).expect("views have only string keys");
    json.replace('\u{85}', r"\u0085").replace('\u{2028}', r"\u2028").replace('\u{2029}', r"\u2029")
}
