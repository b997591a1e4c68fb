//! Engines with vLLM's completions route and a fixed number of slots, on connections in memory.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    convert::Infallible,
    future::pending,
    io,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    body::{Frame, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf},
    sync::{Semaphore, watch},
    time::sleep,
};

pub(super) const TOKEN_MS: u64 = 400;
const TOKEN: Duration = Duration::from_millis(TOKEN_MS);
const PROMPT_TOKENS: usize = 8;

thread_local! {
    /// The index is the port.
    pub(super) static ENGINES: RefCell<Vec<Arc<Engine>>> = RefCell::default();
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Mode {
    Works,
    Fails,
    Hangs,
    Crashed,
}

pub(super) struct Engine {
    pub(super) mode: watch::Sender<Mode>,
    pub(super) slots: Arc<Semaphore>,
    /// All engines share it, so that a bill does not depend on the routing.
    pub(super) cache: Arc<Mutex<BTreeSet<String>>>,
}

type Body = UnsyncBoxBody<Bytes, Infallible>;

impl Engine {
    async fn answer(self: Arc<Self>, request: http::Request<Incoming>) -> Result<Body, u16> {
        let is_known = request.uri() == "/v1/completions";
        let body = request.collect().await.map_err(|_| 400_u16)?.to_bytes();
        let body: Value = serde_json::from_slice(&body).ok().filter(|_| is_known).ok_or(404_u16)?;
        sleep(Duration::from_millis(5)).await;
        if body["prompt"] == "crash" {
            self.mode.send_replace(Mode::Crashed);
        } else if body["prompt"] == "invalid" {
            return Err(400);
        } else if *self.mode.borrow() == Mode::Fails {
            return Err(500);
        }
        let slot = self.slots.clone().acquire_owned().await;
        let prompt = body["prompt"].as_array().map_or(PROMPT_TOKENS, Vec::len);
        let is_new =
            self.cache.lock().unwrap().insert(format!("{}{}", body["cache_salt"], body["prompt"]));
        let (cached, tokens) =
            (if is_new { 0 } else { prompt - 1 }, body["max_tokens"].as_u64().unwrap());
        let usage = json!({"prompt_tokens": prompt, "completion_tokens": tokens, "prompt_tokens_details": {"cached_tokens": cached}});
        if body["stream"] != true {
            self.generate(tokens as u32).await;
            return Ok(Full::from(format!(r#"{{"usage":{usage}}}"#)).boxed_unsync());
        }
        let events = stream::iter(1..=tokens).then(move |at| {
            let (engine, _slot) = (self.clone(), &slot);
            let choice = json!({
                "text": " a", "token_ids": [1], "prompt_token_ids": (at == 1).then(|| vec![0; prompt]),
                "finish_reason": (at == tokens).then_some("length"),
            });
            async move {
                engine.generate(1).await;
                json!({"choices": [choice], "usage": {"prompt_tokens": prompt, "completion_tokens": at}}).to_string()
            }
        });
        let events = events.chain(stream::iter([
            json!({"choices": [], "usage": usage}).to_string(),
            "[DONE]".into(),
        ]));
        Ok(StreamBody::new(events.map(|data| Ok(Frame::data(format!("data: {data}\n\n").into()))))
            .boxed_unsync())
    }

    async fn generate(&self, tokens: u32) {
        sleep(TOKEN * tokens).await;
        if *self.mode.borrow() == Mode::Hangs {
            pending().await
        }
    }
}

/// Replaces `TcpStream`.
pub(crate) struct Socket(DuplexStream);

impl Socket {
    pub(crate) async fn connect((_, port): (&str, u16)) -> io::Result<Socket> {
        let engine = ENGINES.with_borrow(|all| all[usize::from(port)].clone());
        let (mut mode, (client, server)) = (engine.mode.subscribe(), tokio::io::duplex(1 << 16));
        if *mode.borrow() == Mode::Crashed {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let service = service_fn(move |request| {
            let answer = engine.clone().answer(request);
            async {
                let (status, body) = answer
                    .await
                    .map_or_else(|status| (status, Body::default()), |body| (200, body));
                http::Response::builder().status(status).body(body)
            }
        });
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = mode.wait_for(|mode| *mode == Mode::Crashed) => {}
                _ = http1::Builder::new().serve_connection(TokioIo::new(server), service) => {}
            }
        });
        Ok(Socket(client))
    }

    pub(crate) fn set_nodelay(&self, _: bool) -> io::Result<()> {
        Ok(())
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
