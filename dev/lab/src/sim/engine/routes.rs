//! Authenticates and routes the simulated engine's HTTP requests.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Method, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::answer::Answer;
use super::request::{Api, Behavior, CONTEXT_TOKENS, Request};
use super::state::Engine;
use super::tokens::Model;

const BODY_BYTES: usize = 64 << 20;
const JSON: &str = "application/json";

type Response = http::Response<UnsyncBoxBody<Bytes, Infallible>>;

pub(super) async fn respond(engine: Arc<Engine>, request: http::Request<Incoming>) -> Response {
    if Instant::now() < engine.ready_at {
        return error(StatusCode::SERVICE_UNAVAILABLE, "the model is loading");
    }
    let (head, body) = request.into_parts();
    let sent = head.headers.get(AUTHORIZATION);
    let is_authorized =
        engine.authorization.as_ref().is_none_or(|key| sent.is_some_and(|sent| sent == key));
    let response = match (&head.method, head.uri.path()) {
        (&Method::GET, "/health") => Ok(whole("text/plain", String::new())),
        (&Method::GET, "/metrics") => Ok(whole("text/plain; version=0.0.4", engine.metrics())),
        _ if !is_authorized => {
            return error(StatusCode::UNAUTHORIZED, "the API key is missing or wrong");
        }
        (&Method::GET, "/v1/models") => Ok(models(&engine)),
        (&Method::POST, "/v1/chat/completions") => generate(engine, Api::Chat, body).await,
        (&Method::POST, "/v1/chat/completions/render") => render(body).await,
        (&Method::POST, "/v1/completions") => generate(engine, Api::Completions, body).await,
        (&Method::POST, "/v1/responses") => generate(engine, Api::Responses, body).await,
        (&Method::POST, "/v1/messages") => generate(engine, Api::Messages, body).await,
        (&Method::POST, "/v1/messages/count_tokens") => count_tokens(body).await,
        (&Method::POST, "/v1/embeddings") => embeddings(&engine, body).await,
        (&Method::POST, "/tokenize") => tokenize(body).await,
        (&Method::POST, "/sim") => set_speed(&engine, body).await,
        (method, path) => {
            return error(StatusCode::NOT_FOUND, &format!("no route for {method} {path}"));
        }
    };
    response.unwrap_or_else(|message| error(StatusCode::BAD_REQUEST, &message))
}

fn models(engine: &Engine) -> Response {
    let model = json!({
        "id": engine.model, "object": "model", "created": 0, "owned_by": "vllm", "max_model_len": CONTEXT_TOKENS,
    });
    json(&json!({"object": "list", "data": [model]}))
}

async fn generate(engine: Arc<Engine>, api: Api, body: Incoming) -> Result<Response, String> {
    let request: Request = parse(body).await?;
    let answer = Answer::new(engine, api, &request)?;
    if request.stream != Some(true) {
        return Ok(whole(JSON, answer.whole().await));
    }
    let frames = futures::stream::unfold(answer, |mut answer| async move {
        let part = answer.next().await?;
        Some((Ok(Frame::data(Bytes::from(part))), answer))
    });
    Ok(typed("text/event-stream", StreamBody::new(frames).boxed_unsync()))
}

async fn count_tokens(body: Incoming) -> Result<Response, String> {
    let prompts = parse::<Request>(body).await?.prompts(Api::Messages)?;
    Ok(json(&json!({"input_tokens": prompts[0].len()})))
}

/// vllm-router matches prefixes by these tokens. Without this route, it only balances the load.
async fn render(body: Incoming) -> Result<Response, String> {
    let prompts = parse::<Request>(body).await?.prompts(Api::Chat)?;
    Ok(json(&json!({"token_ids": prompts[0]})))
}

async fn tokenize(body: Incoming) -> Result<Response, String> {
    let tokens = parse::<Request>(body).await?.tokens()?;
    Ok(json(&json!({"count": tokens.len(), "max_model_len": CONTEXT_TOKENS, "tokens": tokens})))
}

async fn embeddings(engine: &Engine, body: Incoming) -> Result<Response, String> {
    let request: Request = parse(body).await?;
    let inputs = request.inputs()?;
    let tokens: usize = inputs.iter().map(Vec::len).sum();
    engine.prompt_tokens.fetch_add(tokens as u64, Relaxed);
    let data = inputs.iter().enumerate().map(|(index, input)| {
        json!({"object": "embedding", "index": index, "embedding": Model::after(input).embedding()})
    });
    Ok(json(&json!({
        "object": "list", "model": request.model.as_ref().unwrap_or(&engine.model),
        "data": data.collect::<Vec<_>>(), "usage": {"prompt_tokens": tokens, "total_tokens": tokens},
    })))
}

/// Changes the speed of later answers. Benchmarks need this route because some routers drop a request's `sim` field.
async fn set_speed(engine: &Engine, body: Incoming) -> Result<Response, String> {
    let interval_ms = parse::<Behavior>(body).await?.token_interval_ms;
    engine
        .token_interval_ms
        .store(interval_ms.ok_or("token_interval_ms: the field is required")?, Relaxed);
    Ok(json(&json!({})))
}

async fn parse<T: DeserializeOwned>(body: Incoming) -> Result<T, String> {
    let body = Limited::new(body, BODY_BYTES).collect().await;
    let body = body.map_err(|error| format!("cannot read the request body: {error}"))?;
    serde_json::from_slice(&body.to_bytes())
        .map_err(|error| format!("invalid request body: {error}"))
}

fn error(status: StatusCode, message: &str) -> Response {
    let kind = if status.is_server_error() { "server_error" } else { "invalid_request_error" };
    let mut response = json(
        &json!({"error": {"message": message, "type": kind, "param": null, "code": status.as_u16()}}),
    );
    *response.status_mut() = status;
    response
}

fn json(body: &Value) -> Response {
    whole(JSON, body.to_string())
}

fn whole(content_type: &'static str, body: String) -> Response {
    typed(content_type, Full::new(Bytes::from(body)).boxed_unsync())
}

fn typed(content_type: &'static str, body: UnsyncBoxBody<Bytes, Infallible>) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
