//! An engine that writes raw HTTP, so that it can misbehave in any way.
//!
//! By default it speaks vLLM's dialect. A prompt has the tokens 0 to 2, and each later token is its own position, so
//! every engine continues a prefix in the same way.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::Notify,
};

/// The length of the context, which an answer without a limit fills.
const CONTEXT_TOKENS: u64 = 8;

/// One step of a response.
#[derive(Clone)]
pub(crate) enum Act {
    Json(u16, String),
    /// Bytes of an event stream.
    Send(String),
    /// Sends events until the connection closes.
    Flood,
    /// Closes the socket.
    Die,
    /// Sends nothing until the gateway closes the connection.
    Hang,
    /// Sends nothing until the test gives the notification.
    Await(Arc<Notify>),
}

#[derive(Clone)]
pub(crate) struct Seen {
    pub(crate) head: String,
    pub(crate) text: String,
    pub(crate) body: Value,
}

/// Turns the normal response into the actual one.
type Script = Box<dyn FnOnce(Vec<Act>) -> Vec<Act> + Send>;

#[derive(Default)]
pub(crate) struct State {
    pub(crate) is_unprotected: bool,
    /// Whether only the routes below `/v1` require the key, as in vLLM without a middleware.
    pub(crate) guards_only_v1: bool,
    /// Whether the next connection is the last that the engine accepts.
    pub(crate) stops_listening: bool,
    /// Whether the model list omits the context length.
    pub(crate) hides_context: bool,
    pub(crate) version: &'static str,
    pub(crate) disables_radix_cache: bool,
    pub(crate) seen: Vec<Seen>,
    /// The response to the gateway's test requests, if they do not succeed.
    pub(crate) fault: Option<Act>,
    pub(crate) fails_only_chats: bool,
    /// Whether the token count in the metrics rises, and how often the metrics were read.
    pub(crate) is_generating: bool,
    pub(crate) scrapes: u64,
    /// The connections that carried a request, and those that the gateway closed during a response.
    pub(crate) connections: usize,
    pub(crate) cancelled: usize,
    /// The responses that have sent all of their events and now wait for the gateway to close the connection.
    pub(crate) hanging: usize,
    pub(crate) scripts: VecDeque<Script>,
}

#[derive(Clone)]
pub(crate) struct Engine {
    pub(crate) port: u16,
    state: Arc<Mutex<State>>,
}

impl Engine {
    pub(crate) async fn start() -> Engine {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let engine = Engine { port: listener.local_addr().unwrap().port(), state: Arc::default() };
        let copy = engine.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                socket.set_nodelay(true).unwrap();
                tokio::spawn(copy.clone().serve(BufReader::new(socket)));
                if copy.state().stops_listening {
                    break;
                }
            }
        });
        engine
    }

    pub(crate) fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Sets the next response that has no script yet.
    pub(crate) fn then(&self, acts: impl Into<Vec<Act>>) {
        let acts = acts.into();
        self.state().scripts.push_back(Box::new(|_| acts));
    }

    /// Like `then`, after the first `events` of the normal response.
    pub(crate) fn after(&self, events: usize, acts: impl Into<Vec<Act>>) {
        let acts = acts.into();
        self.state().scripts.push_back(Box::new(move |normal| [&normal[..events], &acts].concat()));
    }

    /// Interrupts the next normal response after `events`, until the test gives the notification.
    pub(crate) fn pause_after(&self, events: usize, resume: Arc<Notify>) {
        self.state().scripts.push_back(Box::new(move |mut normal| {
            normal.insert(events, Act::Await(resume));
            normal
        }));
    }

    async fn serve(self, mut socket: BufReader<TcpStream>) -> Option<()> {
        let mut is_new = true;
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                socket.read_line(&mut head).await.ok().filter(|bytes| *bytes > 0)?;
            }
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
            socket.read_exact(&mut body).await.ok()?;
            let acts = if !head.contains("authorization: Bearer engine-key\r\n") {
                let state = self.state();
                let is_open = state.is_unprotected
                    || (state.guards_only_v1 && !head.starts_with("POST /v1/"));
                vec![Act::Json(if is_open { 400 } else { 401 }, "{}".into())]
            } else if head.starts_with("GET /server_info") {
                let State { version, disables_radix_cache, .. } = *self.state();
                let info = json!({"version": version, "disable_radix_cache": disables_radix_cache});
                vec![Act::Json(200, info.to_string())]
            } else if head.starts_with("GET /v1/models") {
                let context = (!self.state().hides_context).then_some(CONTEXT_TOKENS);
                let model = json!({"id": "weights", "max_model_len": context});
                vec![Act::Json(200, json!({"data": [model]}).to_string())]
            } else if head.starts_with("GET /metrics") {
                let mut state = self.state();
                state.scrapes += 1;
                let tokens = state.scrapes * u64::from(state.is_generating);
                vec![Act::Json(200, format!("vllm:generation_tokens_total {tokens}"))]
            } else if !head.contains("x-request-id") {
                let state = self.state();
                let fault = state
                    .fault
                    .clone()
                    .filter(|_| !state.fails_only_chats || head.contains("/chat/"));
                vec![fault.unwrap_or(Act::Json(200, "{}".into()))]
            } else {
                let text = String::from_utf8(body).unwrap();
                let seen = Seen { head, body: serde_json::from_str(&text).unwrap(), text };
                let (normal, mut state) = (answer(&seen.body, self.port), self.state());
                state.seen.push(seen);
                state.connections += usize::from(std::mem::take(&mut is_new));
                state.scripts.pop_front().unwrap_or(Box::new(|normal| normal))(normal)
            };
            self.perform(&mut socket, acts).await?;
        }
    }

    async fn perform(&self, socket: &mut BufReader<TcpStream>, acts: Vec<Act>) -> Option<()> {
        let chunk = |text: &str| format!("{:x}\r\n{text}\r\n", text.len());
        let is_stream = matches!(acts[0], Act::Send(_));
        if is_stream {
            let head = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n";
            socket.write_all(head.as_bytes()).await.ok()?;
        }
        for act in acts {
            match act {
                Act::Json(status, body) => {
                    let response = format!(
                        "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}",
                        body.len()
                    );
                    socket.write_all(response.as_bytes()).await.ok()?;
                }
                Act::Send(text) => {
                    socket.write_all(chunk(&text).as_bytes()).await.ok()?;
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                Act::Await(notify) => notify.notified().await,
                Act::Die => return None,
                Act::Flood | Act::Hang => {
                    let event = chunk(&format!(": {}\n\n", "x".repeat(50_000)));
                    while matches!(act, Act::Flood)
                        && socket.write_all(event.as_bytes()).await.is_ok()
                    {}
                    self.state().hanging += 1;
                    _ = socket.read_u8().await;
                    self.state().cancelled += 1;
                    return None;
                }
            }
        }
        socket.write_all(if is_stream { b"0\r\n\r\n" } else { b"" }).await.ok()
    }
}

pub(crate) fn event(data: Value) -> Act {
    Act::Send(format!("data: {data}\n\n"))
}

pub(crate) fn done() -> Act {
    Act::Send("data: [DONE]\n\n".into())
}

fn answer(request: &Value, port: u16) -> Vec<Act> {
    let prompt = request["prompt"].as_array().map_or(3, Vec::len) as u64;
    // As in vLLM, a completion reads a null limit as 16.
    let default = request["prompt"].is_array().then_some(16);
    let limit = request["max_tokens"].as_u64().or(default);
    let end = limit.map_or(CONTEXT_TOKENS, |limit| prompt + limit);
    let usage = |at: u64| json!({"prompt_tokens": prompt, "completion_tokens": at - prompt, "total_tokens": at});
    if request["stream"] != true {
        let choices = json!([{"message": {"content": "whole"}, "finish_reason": "stop"}]);
        return vec![Act::Json(
            200,
            json!({"model": "weights", "choices": choices, "usage": usage(end)}).to_string(),
        )];
    }
    let chunk = |choices: Value, at| {
        let mut chunk = json!({"id": port.to_string(), "created": port, "model": "weights", "choices": choices});
        if request["stream_options"]["continuous_usage_stats"] == true {
            chunk["usage"] = usage(at);
        }
        chunk
    };
    let (is_chat, has_ids) = (request["messages"].is_array(), request["return_token_ids"] == true);
    let prompt_ids = json!(has_ids.then(|| Vec::from_iter(0..prompt)));
    let mut chunks = Vec::new();
    if is_chat {
        chunks.push(chunk(json!([{"delta": {"role": "assistant", "content": ""}}]), prompt));
        chunks[0]["prompt_token_ids"] = prompt_ids.clone();
    }
    for id in prompt..end {
        let text = format!("{id} ");
        let mut choice =
            if is_chat { json!({"delta": {"content": text}}) } else { json!({"text": text}) };
        choice["token_ids"] = json!(has_ids.then_some([id]));
        choice["finish_reason"] = json!((id + 1 == end).then_some("stop"));
        if chunks.is_empty() {
            choice["prompt_token_ids"] = prompt_ids.clone();
        }
        chunks.push(chunk(json!([choice]), id + 1));
    }
    chunks.push(chunk(json!([]), end));
    chunks.into_iter().map(event).chain([done()]).collect()
}
