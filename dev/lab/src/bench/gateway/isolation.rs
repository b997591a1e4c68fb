//! Measures how faulty engines and clients affect a gateway's memory and the latency of its other clients.
//!
//! Each fault gets a new gateway process, so that memory that an earlier fault freed cannot hide any growth.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::future::join_all;
use rowen_experiment::{Figure, percentile};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::stage::{Stage, chat, open_streams};
use super::usage::Family;
use crate::load::{Chat, Client, Tally};
use crate::sim::engine::expected_answer;

/// The p99 latency of other clients may grow by at most this factor.
const LATENCY_BAR: f64 = 2.0;
/// A gateway that buffered the unread answers or the oversized bodies would grow by at least 300 MB.
const GROWTH_BAR_MIB: f64 = 200.0;
/// The other clients, the pause after each of their requests, and the duration of one round.
const CLIENTS: usize = 4;
const PAUSE: Duration = Duration::from_millis(4);
const ROUND: Duration = Duration::from_millis(700);
const HANGING_STREAMS: usize = 1_000;
/// Each unread answer has about 64 MB of events, which is more than the sockets buffer.
const UNREAD_STREAMS: usize = 16;
const UNREAD_TOKENS: u64 = 2_000;
const UNREAD_EVENT_BYTES: u16 = 32_000;
const UPLOADERS: usize = 4;
const UPLOAD_BYTES: usize = 100_000_000;
/// Each uploader sends about 25 MB per second. Without pauses, the uploaders themselves would saturate the cores.
const PIECE_BYTES: usize = 100_000;
const PIECE_PAUSE: Duration = Duration::from_millis(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Hang,
    HalfEvent,
    Unread,
    Oversized,
}

impl Fault {
    fn name(self) -> &'static str {
        match self {
            Fault::Hang => "hanging answers",
            Fault::HalfEvent => "half-written events",
            Fault::Unread => "clients that stop reading",
            Fault::Oversized => "100 MB bodies",
        }
    }

    /// The request that causes the fault, and the number of such streams.
    fn streams(self) -> (Chat, usize) {
        let faulty = |fault| {
            let mut chat = chat(50, true);
            chat.extra.insert("sim".into(), json!({"fault": fault, "after_tokens": 3}));
            (chat, HANGING_STREAMS)
        };
        match self {
            Fault::Hang => faulty("hang"),
            Fault::HalfEvent => faulty("half_event"),
            Fault::Unread => {
                let mut chat = chat(UNREAD_TOKENS, true);
                chat.extra.insert("sim".into(), json!({"padding_bytes": UNREAD_EVENT_BYTES}));
                (chat, UNREAD_STREAMS)
            }
            Fault::Oversized => (chat(1, true), 0),
        }
    }
}

pub(super) async fn measure(stage: &mut Stage, rounds: u32) -> Result<()> {
    let (key, other) =
        (stage.key("faulty", None).await?.secret, stage.key("other", None).await?.secret);
    for (number, fault) in
        [Fault::Hang, Fault::HalfEvent, Fault::Unread, Fault::Oversized].into_iter().enumerate()
    {
        let gateway = stage.gateway(&format!("isolation-{number}")).await?;
        let family = Family::of(gateway.pid().context("the gateway is not running")?)?;
        let (url, case) = (gateway.url(), fault.name());
        let mut tally = Tally::default();
        let quiet_ms = p99_ms(url, &other, rounds, &mut tally).await;
        let quiet_mib = family.resident_mib()?;

        let (chat, count) = fault.streams();
        let streams = open_streams(url, &key, &chat, count).await;
        let (mut uploaders, rejected) = (JoinSet::new(), Arc::new(AtomicU64::new(0)));
        for number in (0..UPLOADERS).filter(|_| fault == Fault::Oversized) {
            uploaders.spawn(upload_repeatedly(
                url.to_owned(),
                key.clone(),
                number > 0,
                rejected.clone(),
            ));
        }
        stalled(stage).await?;
        let mut peak_mib = quiet_mib;
        let faulty_ms = tokio::select! {
            p99_ms = p99_ms(url, &other, rounds, &mut tally) => p99_ms,
            Err(error) = watch_memory(&family, &mut peak_mib) => return Err(error),
        };
        let running = stage.engine_metric("num_requests_running").await?;
        let (opened, rejected) = (streams.len(), rejected.load(Relaxed));
        drop((streams, uploaders));
        let remaining = stage.drained().await?;

        let latency = Figure::new("others_p99", case, faulty_ms, "ms").beside("quiet", quiet_ms);
        let memory = Figure::new("memory", case, peak_mib, "MiB").beside("quiet", quiet_mib);
        stage.figures.push(latency.at_most((quiet_ms * LATENCY_BAR * 1e3).round() / 1e3));
        stage.figures.push(memory.at_most((quiet_mib + GROWTH_BAR_MIB).round()));
        stage.check_answers(case, &tally);
        if fault == Fault::Oversized {
            stage.check(
                "oversized bodies get status 413",
                rejected > 0,
                format!("{rejected} responses"),
            );
            continue;
        }
        let detail =
            format!("{opened} of {count} opened; the engine had {running}, and then {remaining}");
        let ok = opened == count && running == count as u64 && remaining == 0;
        stage.check(
            format!("streams stay open until their clients disconnect ({case})"),
            ok,
            detail,
        );
    }
    Ok(())
}

/// Waits until the engine stops generating, because its streams hang or the socket buffers are full.
async fn stalled(stage: &Stage) -> Result<()> {
    let mut earlier = None;
    loop {
        let generated = Some(stage.engine_metric("generation_tokens_total").await?);
        if std::mem::replace(&mut earlier, generated) == generated {
            return Ok(());
        }
        sleep(Duration::from_millis(300)).await;
    }
}

/// Returns only if the memory cannot be read.
async fn watch_memory(family: &Family, peak_mib: &mut f64) -> Result<()> {
    loop {
        *peak_mib = peak_mib.max(family.resident_mib()?);
        sleep(Duration::from_millis(50)).await;
    }
}

/// Sends requests at a steady rate, and returns the median of the rounds' p99 latencies.
async fn p99_ms(url: &str, key: &str, rounds: u32, tally: &mut Tally) -> f64 {
    let chat = chat(50, false);
    let expected = expected_answer(&chat.prompt, 50);
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| Client::new(url, key)).collect();
    let mut p99s_ms = Vec::new();
    for _ in 0..rounds {
        let until = Instant::now() + ROUND;
        let send = async |client: &mut Client| {
            let mut tally = Tally::default();
            while Instant::now() < until {
                tally.count(&client.chat(&chat).await, &expected);
                sleep(PAUSE).await;
            }
            // These clients have no limit, so a rejection is a failure.
            Tally { failed: tally.failed + tally.retried, ..tally }
        };
        let earlier = tally.latencies_ms.len();
        join_all(clients.iter_mut().map(send)).await.into_iter().for_each(|one| *tally += one);
        p99s_ms.push(percentile(&tally.latencies_ms[earlier..], 99));
    }
    percentile(&p99s_ms, 50)
}

async fn upload_repeatedly(url: String, key: String, is_chunked: bool, rejected: Arc<AtomicU64>) {
    loop {
        if upload(url.trim_start_matches("http://"), &key, is_chunked)
            .await
            .is_ok_and(|status| &status == b"HTTP/1.1 413")
        {
            rejected.fetch_add(1, Relaxed);
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Sends an oversized body until the gateway responds, and returns the start of the response. A chunked body does not
/// declare its size, so the gateway must read it up to the limit.
async fn upload(addr: &str, key: &str, is_chunked: bool) -> Result<[u8; 12]> {
    let (mut reader, mut writer) = TcpStream::connect(addr).await?.into_split();
    let spaces = " ".repeat(PIECE_BYTES);
    let (framing, piece, end) = match is_chunked {
        true => (
            "transfer-encoding: chunked".into(),
            format!("{PIECE_BYTES:x}\r\n{spaces}\r\n"),
            "0\r\n\r\n",
        ),
        false => (format!("content-length: {UPLOAD_BYTES}"), spaces, ""),
    };
    let head = format!(
        "POST /v1/chat/completions HTTP/1.1\r\nhost: {addr}\r\nauthorization: Bearer {key}\r\n\
         content-type: application/json\r\n{framing}\r\n\r\n"
    );
    let write = async {
        writer.write_all(head.as_bytes()).await?;
        for _ in 0..UPLOAD_BYTES / PIECE_BYTES {
            writer.write_all(piece.as_bytes()).await?;
            sleep(PIECE_PAUSE).await;
        }
        writer.write_all(end.as_bytes()).await
    };
    let mut status = [0; 12];
    // The response can arrive before the write fails or after it ends.
    tokio::select! {
        biased;
        read = reader.read_exact(&mut status) => read?,
        _ = async { drop(write.await); std::future::pending::<()>().await } => 0,
    };
    Ok(status)
}
