//! `rowen demo-filler` (hidden): one instance of the demo's inference fillers.
//!
//! The instance is a small HTTP server on the port assigned by the agent. `/health` serves the readiness probe, and
//! every other path returns a greeting. On SIGTERM, the server stops accepting requests, finishes those in flight, and
//! exits.
//!
//! With `--token-ms`, the instance runs the engine of `rowen sim engine` instead. The engine runs in this process so
//! that the instance still records its start and exit in the journal.

use std::net::Ipv4Addr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rowen_lab::sim::engine::{self, Engine};
use rowen_terminal::note;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};

use rowen_local::journal::{Journal, What};

/// The most bytes that are read of a request.
const REQUEST_LIMIT: u64 = 8192;

/// Reads its arguments without clap, like the worker.
pub(crate) fn run() -> ExitCode {
    match Filler::parse(std::env::args().skip(2)).and_then(Filler::run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            note(&format!("demo-filler: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

struct Filler {
    /// How long it pretends to load its model.
    warm: Duration,
    /// How long it finishes requests once it was told to stop.
    drain: Duration,
    /// The time per output token, if the instance runs the simulated engine.
    token_ms: Option<u32>,
}

impl Filler {
    fn parse(mut args: impl Iterator<Item = String>) -> Result<Filler> {
        let mut filler =
            Filler { warm: Duration::ZERO, drain: Duration::from_millis(150), token_ms: None };
        while let Some(flag) = args.next() {
            let value = args.next().with_context(|| format!("{flag} requires a value"))?;
            match flag.as_str() {
                "--warm-ms" => filler.warm = Duration::from_millis(value.parse()?),
                "--drain-ms" => filler.drain = Duration::from_millis(value.parse()?),
                "--token-ms" => filler.token_ms = Some(value.parse()?),
                _ => bail!("unknown option {flag}"),
            }
        }
        Ok(filler)
    }

    fn run(self) -> Result<()> {
        let mut journal = Journal::begin()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        match self.token_ms {
            Some(token_ms) => runtime.block_on(self.serve_model(&mut journal, token_ms))?,
            None => runtime.block_on(self.serve(&mut journal))?,
        }
        journal.as_mut().map_or(Ok(()), |journal| journal.write(What::End, ""))
    }

    async fn serve(&self, journal: &mut Option<Journal>) -> Result<()> {
        let mut term = signal(SignalKind::terminate())?;
        tokio::select! {
            _ = term.recv() => {}
            failed = self.accept() => return failed,
        }
        // The listener is closed now; requests that are under way go on until the drain ends.
        if let Some(journal) = journal {
            journal.write(What::Term, "")?;
        }
        tokio::time::sleep(self.drain).await;
        Ok(())
    }

    async fn serve_model(&self, journal: &mut Option<Journal>, token_ms: u32) -> Result<()> {
        let mut term = signal(SignalKind::terminate())?;
        let key = std::env::var("ROWEN_API_KEY").context("ROWEN_API_KEY is not set")?;
        let engine = Engine::new("sim", Some(&key), self.warm, token_ms);
        let mut recorded = Ok(());
        let stopped = async {
            term.recv().await;
            if let Some(journal) = journal {
                recorded = journal.write(What::Term, "");
            }
        };
        engine::serve(engine, listen().await?, stopped, self.drain).await;
        recorded
    }

    async fn accept(&self) -> Result<()> {
        tokio::time::sleep(self.warm).await;
        let listener = listen().await?;
        loop {
            let (stream, _) = listener.accept().await?;
            // A client that says nothing is not waited for.
            tokio::spawn(tokio::time::timeout(Duration::from_secs(5), answer(stream)));
        }
    }
}

async fn listen() -> Result<TcpListener> {
    let port = std::env::var("ROWEN_PORT").context("ROWEN_PORT is not set")?;
    let port: u16 = port.parse().context("ROWEN_PORT is not a port number")?;
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await;
    listener.with_context(|| format!("cannot listen on port {port}"))
}

/// Answers one request.
pub(super) async fn answer(stream: TcpStream) -> Result<()> {
    let mut reader = BufReader::new(tokio::io::AsyncReadExt::take(stream, REQUEST_LIMIT));
    let mut request = String::new();
    reader.read_line(&mut request).await?;
    let mut header = String::new();
    while reader.read_line(&mut header).await? > 2 {
        header.clear();
    }
    let filler = std::env::var("ROWEN_FILLER").unwrap_or_default();
    let instance = std::env::var("ROWEN_INSTANCE").unwrap_or_default();
    let (status, body) = match request.split(' ').nth(1) {
        Some("/health") => ("200 OK", "ok\n".to_string()),
        Some(_) => ("200 OK", format!("{filler} instance {instance}\n")),
        None => ("400 Bad Request", "no path\n".to_string()),
    };
    let length = body.len();
    let text =
        format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}");
    let mut stream = reader.into_inner().into_inner();
    stream.write_all(text.as_bytes()).await?;
    Ok(stream.shutdown().await?)
}
