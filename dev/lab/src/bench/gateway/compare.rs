//! Compares the gateway's CPU time, added latency and memory with those of other proxies on the same engine.
//!
//! Each round measures every proxy once, so that a change in the machine's load affects all of them alike.

use std::path::Path;
use std::slice;

use anyhow::{Context, Result};
use rowen_experiment::{Figure, percentile};
use rowen_terminal::note;

use super::peers::{Kind, Peer};
use super::stage::{Stage, chat, open_streams};
use super::usage::Family;
use crate::load::{Chat, Load, Tally};

/// The gateway may use at most this many times the CPU time of nginx.
const NGINX_BAR: f64 = 1.5;
const CLIENTS: usize = 16;
const TOKENS: u64 = 50;
const TOKEN_INTERVAL_MS: u32 = 10;
/// The numbers of requests in one round. Latency is measured with one client, so that it includes no queueing.
const REQUESTS: u64 = 800;
const STREAMS: u64 = 32;
const LATENCY_REQUESTS: u64 = 200;
/// The file descriptors that a proxy needs in addition to two for each stream.
const OTHER_FILES: u64 = 400;

/// A proxy and its measurements.
struct Proxy {
    name: &'static str,
    url: String,
    key: String,
    family: Family,
    tally: Tally,
    rounds: Vec<Round>,
}

#[derive(Clone, Copy)]
struct Round {
    request_us: f64,
    stream_us: f64,
    added_p50_ms: f64,
    added_p99_ms: f64,
}

/// Reduces the number of open streams to what the limit on open files permits.
pub(super) fn streams_within(wanted: u64, open_files: u64) -> usize {
    let most = open_files.saturating_sub(OTHER_FILES) / 2;
    if most < wanted {
        note(&format!(
            "measuring {most} open streams instead of {wanted}, because a process can open only {open_files} files; \
             raise the limit with `ulimit -n {}`",
            2 * wanted + OTHER_FILES
        ));
    }
    wanted.min(most) as usize
}

pub(super) async fn measure(
    stage: &mut Stage,
    dir: Option<&Path>,
    rounds: u32,
    streams: usize,
) -> Result<()> {
    let key = stage.key("compare", None).await?;
    let gateway = stage.gateway("compare").await?;
    let pid = gateway.pid().context("the gateway is not running")?;
    let peers = start_peers(stage, dir).await?;
    let mut proxies = vec![Proxy::new("rowen", gateway.url(), &key.secret, pid)?];
    for peer in &peers {
        proxies.push(Proxy::new(peer.kind.name(), &peer.url, &stage.engine_key, peer.child.id())?);
    }
    for proxy in &mut proxies {
        proxy.send(&chat(TOKENS, false), CLIENTS, REQUESTS / 8).await; // fills connection pools and caches
    }
    let mut direct = Vec::new();
    for round in 0..rounds as usize {
        stage.set_token_interval(0).await?;
        let urls = slice::from_ref(&stage.engine_url);
        let tally =
            Load::run(urls, &stage.engine_key, &chat(TOKENS, false), 1, LATENCY_REQUESTS).await;
        let latencies_ms = [50, 99].map(|percent| percentile(&tally.latencies_ms, percent));
        direct.push(latencies_ms);
        for turn in 0..proxies.len() {
            let at = (round + turn) % proxies.len();
            proxies[at].round(stage, latencies_ms).await?;
        }
    }
    for (at, name) in ["latency_p50", "latency_p99"].into_iter().enumerate() {
        let samples: Vec<f64> = direct.iter().map(|latencies_ms| latencies_ms[at]).collect();
        stage.figures.push(Figure::new(name, "direct", percentile(&samples, 50), "ms"));
    }
    report(stage, &proxies);
    stage.check_billing("compare", &key, &proxies[0].tally).await?;
    for proxy in &proxies {
        stage.check_answers(proxy.name, &proxy.tally);
        memory(stage, proxy, streams).await?;
    }
    stage.set_token_interval(0).await
}

async fn start_peers(stage: &mut Stage, dir: Option<&Path>) -> Result<Vec<Peer>> {
    let mut peers = Vec::new();
    for kind in Kind::ALL {
        if let Some(program) = kind.find(dir) {
            peers.push(
                Peer::start(kind, &program, stage, slice::from_ref(&stage.engine_url), "").await?,
            );
        }
    }
    let names: Vec<_> = peers.iter().map(|peer| peer.kind.name()).collect();
    let found = Figure::new("peers", names.join(" "), peers.len() as f64, "programs");
    stage.figures.push(found.at_least(Kind::ALL.len() as f64));
    Ok(peers)
}

impl Proxy {
    fn new(name: &'static str, url: &str, key: &str, pid: u32) -> Result<Proxy> {
        let (url, key) = (url.to_owned(), key.to_owned());
        Ok(Proxy {
            name,
            url,
            key,
            family: Family::of(pid)?,
            tally: Tally::default(),
            rounds: Vec::new(),
        })
    }

    async fn round(
        &mut self,
        stage: &Stage,
        [direct_p50_ms, direct_p99_ms]: [f64; 2],
    ) -> Result<()> {
        stage.set_token_interval(0).await?;
        let latencies_ms = self.send(&chat(TOKENS, false), 1, LATENCY_REQUESTS).await;
        let request_us = self.cpu_us(&chat(TOKENS, false), REQUESTS).await?;
        stage.set_token_interval(TOKEN_INTERVAL_MS).await?;
        let stream_us = self.cpu_us(&chat(TOKENS, true), STREAMS).await?;
        self.rounds.push(Round {
            request_us,
            stream_us,
            added_p50_ms: percentile(&latencies_ms, 50) - direct_p50_ms,
            added_p99_ms: percentile(&latencies_ms, 99) - direct_p99_ms,
        });
        Ok(())
    }

    /// Returns the proxy's CPU time per request.
    async fn cpu_us(&mut self, chat: &Chat, requests: u64) -> Result<f64> {
        let before_us = self.family.cpu_us()?;
        self.send(chat, CLIENTS, requests).await;
        Ok((self.family.cpu_us()? - before_us) / requests as f64)
    }

    /// Returns the latencies in milliseconds.
    async fn send(&mut self, chat: &Chat, clients: usize, requests: u64) -> Vec<f64> {
        let tally = Load::run(slice::from_ref(&self.url), &self.key, chat, clients, requests).await;
        let latencies_ms = tally.latencies_ms.clone();
        self.tally += tally;
        latencies_ms
    }

    fn median(&self, of: fn(&Round) -> f64) -> f64 {
        percentile(&self.rounds.iter().map(of).collect::<Vec<_>>(), 50)
    }
}

/// The first proxy is the gateway. Its CPU time is reported once for each peer, with that peer's target.
fn report(stage: &mut Stage, proxies: &[Proxy]) {
    let Some((own, peers)) = proxies.split_first() else { return };
    let mut cpu = |name, of: fn(&Round) -> f64| {
        let figure = Figure::new(name, own.name, own.median(of), "µs");
        if peers.is_empty() {
            stage.figures.push(figure.clone());
        }
        for peer in peers {
            let times = if peer.name == Kind::Nginx.name() { NGINX_BAR } else { 1.0 };
            let bar = (peer.median(of) * times).floor();
            stage.figures.push(figure.clone().beside(peer.name, peer.median(of)).at_most(bar));
        }
    };
    cpu("cpu_per_request", |round| round.request_us);
    cpu("cpu_per_stream", |round| round.stream_us);
    let mut latency = |name, of: fn(&Round) -> f64| {
        stage.figures.extend(
            proxies.iter().map(|proxy| Figure::new(name, proxy.name, proxy.median(of), "ms")),
        );
    };
    latency("added_p50", |round| round.added_p50_ms);
    latency("added_p99", |round| round.added_p99_ms);
}

async fn memory(stage: &mut Stage, proxy: &Proxy, streams: usize) -> Result<()> {
    stage.set_token_interval(600_000).await?;
    let before_mib = proxy.family.resident_mib()?;
    let open = open_streams(&proxy.url, &proxy.key, &chat(TOKENS, true), streams).await;
    let (mib, case) =
        (proxy.family.resident_mib()?, format!("{} streams={}", proxy.name, open.len()));
    stage.figures.push(Figure::new("memory", case, mib, "MiB").beside("no streams", before_mib));
    if proxy.name == "rowen" {
        let running = stage.engine_metric("num_requests_running").await?;
        let detail = format!(
            "{} of {streams} are open at the clients, and {running} at the engine",
            open.len()
        );
        stage.check(
            "the gateway keeps all streams open",
            open.len() == streams && running == streams as u64,
            detail,
        );
    }
    drop(open);
    stage.drained().await?;
    Ok(())
}
