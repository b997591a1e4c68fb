//! A chat completions client with one HTTP/1.1 connection. It never retries, so its caller sees every failure.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, RETRY_AFTER};
use http::{Method, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::net::TcpStream;

type OnText<'a> = dyn FnMut(&str) + Send + 'a;

/// A chat with one user message.
#[derive(Clone, Debug)]
pub struct Chat {
    /// The name of the model.
    pub model: String,
    /// The user's message.
    pub prompt: String,
    /// The limit on output tokens.
    pub max_tokens: u64,
    /// Whether the answer is streamed.
    pub stream: bool,
    /// Additional fields of the request.
    pub extra: Map<String, Value>,
}

impl Chat {
    /// Creates a streamed chat.
    pub fn new(model: &str, prompt: &str, max_tokens: u64) -> Chat {
        Chat {
            model: model.into(),
            prompt: prompt.into(),
            max_tokens,
            stream: true,
            extra: Map::new(),
        }
    }

    /// Returns the request body.
    pub fn body(&self) -> String {
        let messages = json!([{"role": "user", "content": self.prompt}]);
        let mut body =
            json!({"model": self.model, "messages": messages, "max_tokens": self.max_tokens});
        if self.stream {
            body["stream"] = true.into();
            body["stream_options"] = json!({"include_usage": true});
        }
        for (field, value) in &self.extra {
            body[field] = value.clone();
        }
        body.to_string()
    }
}

/// A complete answer.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    /// The assistant's message.
    pub text: String,
    /// The token counts that the server reported.
    pub usage: Usage,
    /// The reason that the answer stopped.
    pub finish_reason: Option<String>,
    /// The time from sending the request to receiving the last byte.
    pub latency: Duration,
}

/// Token counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Input tokens, including the cached ones.
    pub prompt_tokens: u64,
    /// Input tokens that were served from a prompt cache.
    pub cached_tokens: u64,
    /// Output tokens.
    pub completion_tokens: u64,
}

impl std::ops::AddAssign for Usage {
    fn add_assign(&mut self, other: Usage) {
        self.prompt_tokens += other.prompt_tokens;
        self.cached_tokens += other.cached_tokens;
        self.completion_tokens += other.completion_tokens;
    }
}

/// The reason that a request has no complete answer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Failure {
    /// The server responded with an error status.
    #[error("the request was rejected with status {status}: {body}")]
    Rejected {
        /// The HTTP status.
        status: u16,
        /// The value of the `Retry-After` header.
        retry_after: Option<Duration>,
        /// The response body.
        body: String,
    },
    /// The connection failed, or the answer was incomplete or malformed.
    #[error("the answer was interrupted: {cause}")]
    Interrupted {
        /// The text that was received before the interruption.
        text: String,
        /// A description of the interruption.
        cause: String,
    },
}

fn interrupted(cause: impl ToString) -> Failure {
    Failure::Interrupted { text: String::new(), cause: cause.to_string() }
}

/// A client of a gateway or an engine. It connects on first use, and again after its connection has closed.
#[derive(Debug)]
pub struct Client {
    addr: String,
    authorization: String,
    connection: Option<SendRequest<Full<Bytes>>>,
}

impl Client {
    /// Creates a client of `base_url`, which has the form `http://HOST:PORT`.
    pub fn new(base_url: &str, key: &str) -> Client {
        let addr = base_url.trim().trim_start_matches("http://").trim_end_matches('/').to_owned();
        Client { addr, authorization: format!("Bearer {key}"), connection: None }
    }

    /// Sends a chat and reads the whole answer.
    pub async fn chat(&mut self, chat: &Chat) -> Result<Answer, Failure> {
        self.watch(chat, &mut |_| {}).await
    }

    /// Like [`Self::chat`], and passes the text so far to `on_text` whenever a part of a stream arrives.
    pub(crate) async fn watch(
        &mut self,
        chat: &Chat,
        on_text: &mut OnText<'_>,
    ) -> Result<Answer, Failure> {
        let (request, begun) = (chat.body(), Instant::now());
        let body = self.send(Method::POST, "/v1/chat/completions", request).await?;
        let mut answer = Answer::default();
        let read = match chat.stream {
            true => read_stream(body, &mut answer, on_text).await,
            false => collect(body).await.and_then(|body| answer.add(&body)),
        };
        match read {
            Ok(()) => Ok(Answer { latency: begun.elapsed(), ..answer }),
            Err(cause) => Err(Failure::Interrupted { text: answer.text, cause }),
        }
    }

    /// Sends a chat and returns its unread body. The answer stays in progress until the body is read or dropped.
    pub(crate) async fn open(&mut self, chat: &Chat) -> Result<Incoming, Failure> {
        self.send(Method::POST, "/v1/chat/completions", chat.body()).await
    }

    /// Sends any request, and returns the body of a successful response.
    pub async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<String, Failure> {
        let body = collect(self.send(method, path, body).await?).await.map_err(interrupted)?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<Incoming, Failure> {
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, &self.addr)
            .header(AUTHORIZATION, &self.authorization)
            .header(CONTENT_TYPE, "application/json")
            .body(Full::from(body))
            .map_err(interrupted)?;
        let mut connection = self.connect().await?;
        let (head, body) =
            connection.send_request(request).await.map_err(interrupted)?.into_parts();
        self.connection = Some(connection);
        if head.status == StatusCode::OK {
            return Ok(body);
        }
        let seconds =
            head.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        Err(Failure::Rejected {
            status: head.status.as_u16(),
            retry_after: seconds.map(Duration::from_secs),
            body: String::from_utf8_lossy(&collect(body).await.unwrap_or_default()).into_owned(),
        })
    }

    async fn connect(&mut self) -> Result<SendRequest<Full<Bytes>>, Failure> {
        if let Some(mut connection) = self.connection.take()
            && connection.ready().await.is_ok()
        {
            return Ok(connection);
        }
        let stream = TcpStream::connect(&self.addr).await;
        let stream = stream
            .map_err(|error| interrupted(format!("cannot connect to {}: {error}", self.addr)))?;
        stream.set_nodelay(true).map_err(interrupted)?;
        let (connection, driver) =
            http1::handshake(TokioIo::new(stream)).await.map_err(interrupted)?;
        tokio::spawn(driver);
        Ok(connection)
    }
}

async fn collect(body: Incoming) -> Result<Bytes, String> {
    Ok(body.collect().await.map_err(|error| error.to_string())?.to_bytes())
}

/// Reads server-sent events. A stream is complete only if it has a `[DONE]` event.
async fn read_stream(
    mut body: Incoming,
    answer: &mut Answer,
    on_text: &mut OnText<'_>,
) -> Result<(), String> {
    let (mut buffer, mut is_done) = (Vec::new(), false);
    while let Some(frame) = body.frame().await {
        let Ok(bytes) = frame.map_err(|error| error.to_string())?.into_data() else { continue };
        buffer.extend_from_slice(&bytes);
        let mut start = 0;
        for end in memchr::memchr_iter(b'\n', &buffer) {
            match buffer[start..end].strip_prefix(b"data:").map(<[u8]>::trim_ascii) {
                Some(b"[DONE]") => is_done = true,
                Some(chunk) => answer.add(chunk)?,
                None => {}
            }
            start = end + 1;
        }
        buffer.drain(..start);
        on_text(&answer.text);
    }
    if is_done { Ok(()) } else { Err("the stream ended without [DONE]".into()) }
}

/// A whole response or one chunk of a stream.
#[derive(Deserialize)]
struct Completion {
    #[serde(default)]
    choices: Vec<Choice>,
    usage: Option<Value>,
    error: Option<Value>,
}

#[derive(Deserialize)]
struct Choice {
    #[serde(alias = "delta")]
    message: Option<Message>,
    finish_reason: Option<String>,
}

#[derive(Deserialize)]
struct Message {
    content: Option<String>,
}

impl Answer {
    fn add(&mut self, json: &[u8]) -> Result<(), String> {
        let Completion { choices, usage, error } = serde_json::from_slice(json)
            .map_err(|error| format!("the response is malformed: {error}"))?;
        if let Some(error) = error {
            return Err(format!("the server sent the error {error}"));
        }
        for choice in choices {
            self.text.extend(choice.message.and_then(|message| message.content));
            self.finish_reason = choice.finish_reason.or(self.finish_reason.take());
        }
        if let Some(usage) = usage {
            let count = |value: &Value| value.as_u64().unwrap_or(0);
            self.usage = Usage {
                prompt_tokens: count(&usage["prompt_tokens"]),
                cached_tokens: count(&usage["prompt_tokens_details"]["cached_tokens"]),
                completion_tokens: count(&usage["completion_tokens"]),
            };
        }
        Ok(())
    }
}
