//! `rowen sim engine`: a simulated inference engine that implements vLLM's HTTP API without a model or a GPU.
//!
//! Each output token is a function of all earlier tokens. A client can therefore compute the correct answer
//! ([`expected_answer`]) and detect missing or repeated text. Unlike the other simulations, the engine runs in real
//! time. This file owns the process and its connections.
//!
//! `tests/engines/conformance.py` compares the engine with vLLM. It differs on purpose in three ways: it accepts any
//! model name, an answer with a limit ignores its natural end, and the last token of an answer has text.

mod answer;
mod cache;
mod choice;
mod dialect;
mod request;
mod routes;
mod state;
mod tokens;

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rowen_terminal::{Printable, line};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub(crate) use self::cache::Cache;
pub use self::state::Engine;
pub(crate) use self::tokens::prompt_ids;
pub use self::tokens::{expected_answer, prompt_tokens};

const DAY_MS: u64 = 86_400_000;

/// Arguments of `rowen sim engine`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Model name that /v1/models lists; requests can use any name.
    #[arg(long, value_name = "NAME", default_value = "sim")]
    model: String,
    /// IP address to listen on.
    #[arg(long, value_name = "IP", default_value_t = Ipv4Addr::LOCALHOST.into())]
    host: IpAddr,
    /// Port to listen on; 0 selects a free port.
    #[arg(long, value_name = "PORT", env = "ROWEN_PORT", default_value_t = 0)]
    port: u16,
    /// Respond with status 503 for this long after the start.
    #[arg(long, value_name = "MS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=DAY_MS))]
    warm_up_ms: u64,
    /// Time to generate each output token.
    #[arg(long, value_name = "MS", default_value_t = 10, value_parser = clap::value_parser!(u32).range(..=DAY_MS as i64))]
    token_interval_ms: u32,
    /// Time to process each uncached prompt token, in microseconds; prompts are processed one at a time.
    #[arg(long, value_name = "US", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=1_000_000))]
    prefill_us: u32,
    /// Size of the prefix cache, which then evicts its least recently used blocks [default: empty the cache at 4,194,304 tokens]
    #[arg(long, value_name = "TOKENS")]
    cache_tokens: Option<u32>,
    /// Time that answers in progress have to finish after SIGTERM.
    #[arg(long, value_name = "MS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=DAY_MS))]
    shutdown_timeout_ms: u64,
}

/// Serves until the process receives SIGTERM or Ctrl-C.
pub(super) async fn run(args: Args) -> Result<ExitCode> {
    raise_file_limit()?;
    let (mut terminate, mut interrupt) =
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let addr = SocketAddr::new(args.host, args.port);
    let listener = listen(addr)
        .with_context(|| format!("cannot listen on {addr}; check --host and --port"))?;
    line(&Printable::document(&format!("listening on http://{}", listener.local_addr()?)))?;
    let key = std::env::var("ROWEN_API_KEY").ok().filter(|key| !key.is_empty());
    let warm_up = Duration::from_millis(args.warm_up_ms);
    let engine = Engine::new(&args.model, key.as_deref(), warm_up, args.token_interval_ms)
        .with_prefill(Duration::from_micros(args.prefill_us.into()), args.cache_tokens);
    let stopped = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    serve(engine, listener, stopped, Duration::from_millis(args.shutdown_timeout_ms)).await;
    Ok(ExitCode::SUCCESS)
}

/// Serves until `stopped` completes. Answers in progress then have `shutdown_timeout` to finish, and are aborted after it.
pub async fn serve(
    engine: Engine,
    listener: TcpListener,
    stopped: impl Future<Output = ()>,
    shutdown_timeout: Duration,
) {
    let (engine, (stop, stopping)) = (Arc::new(engine), watch::channel(()));
    let (mut connections, mut stopped) = (JoinSet::new(), pin!(stopped));
    loop {
        tokio::select! {
            () = &mut stopped => break,
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    connections.spawn(connection(engine.clone(), stream, stopping.clone()));
                }
                // The process is out of file descriptors until a connection closes.
                Err(_) => sleep(Duration::from_millis(10)).await,
            },
        }
    }
    drop((listener, stop));
    let finished = async { while connections.join_next().await.is_some() {} };
    let _ = timeout(shutdown_timeout, finished).await;
}

/// Raises this process's limit on open files to its hard limit, and returns that limit.
pub(crate) fn raise_file_limit() -> Result<u64> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).context("cannot raise the open file limit")?;
    Ok(hard)
}

fn listen(addr: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(4_096)
}

async fn connection(engine: Arc<Engine>, stream: TcpStream, mut stopping: watch::Receiver<()>) {
    let _ = stream.set_nodelay(true);
    let service = service_fn(move |request| {
        let engine = engine.clone();
        async move { Ok::<_, Infallible>(routes::respond(engine, request).await) }
    });
    let mut served = pin!(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    // An error means that the client has disconnected, which also cancels its answer.
    tokio::select! {
        _ = served.as_mut() => return,
        _ = stopping.changed() => {}
    }
    served.as_mut().graceful_shutdown();
    let _ = served.await;
}
