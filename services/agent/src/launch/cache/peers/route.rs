//! Receives verified chunks from the peer that the leader names, and replaces a peer that fails.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use rowen_api::v1::{Peer, PeerAnswer};
use tokio::{
    sync::Mutex,
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

use super::{
    throttle::Throttle,
    wire::{self, Chunk, Connection, HEADER_BYTES, Request, Response},
};
use crate::launch::cache::{
    chunks::{self, CHUNK_BYTES},
    offers::Offers,
};

const CONNECT_LIMIT: Duration = Duration::from_secs(3);
const RESPONSE_LIMIT: Duration = Duration::from_secs(60);
/// How long a peer may wait for its own source. It exceeds the longest wait for `Retry-After`.
const STALL_LIMIT: Duration = Duration::from_secs(360);
/// How long a node without a peer waits for a leader before it uses the origin.
const LEADER_LIMIT: Duration = Duration::from_secs(15);
/// A ticket is renewed after a third of its lifetime.
const RENEW_AFTER: Duration = Duration::from_secs(20);
/// The node uses the origin after this many peers in a row have failed.
const MAX_FAILURES: u32 = 6;
const MAX_AVOIDED: usize = 16;

/// The source of one entry, which the concurrent downloads of its files share.
pub(crate) struct Route<'a> {
    offers: &'a Offers,
    throttle: &'a Throttle,
    key: &'a str,
    topic: String,
    state: Mutex<State>,
}

struct State {
    peer: Option<Arc<Peer>>,
    uses_origin: bool,
    /// The peers that have failed, latest first.
    avoided: Vec<u32>,
    failures: u32,
    asked_at: Instant,
    progress_at: Instant,
}

/// The connection of one file's download.
#[derive(Default)]
pub(crate) struct Link(Option<(Arc<Peer>, Box<Connection>)>);

impl<'a> Route<'a> {
    /// Offers the entry, so that later nodes can receive it from this node.
    pub(crate) fn join(
        offers: &'a Offers,
        throttle: &'a Throttle,
        key: &'a str,
        topic: String,
    ) -> Self {
        offers.begin(key, &topic);
        let now = Instant::now();
        let state = State {
            peer: None,
            uses_origin: false,
            avoided: Vec::new(),
            failures: 0,
            asked_at: now,
            progress_at: now,
        };
        Route { offers, throttle, key, topic, state: Mutex::new(state) }
    }

    /// Returns a chunk that matches its hash, or `None` if the node must use the origin.
    pub(crate) async fn chunk(&self, link: &mut Link, file: &str, number: u64) -> Option<Chunk> {
        loop {
            let peer = self.peer().await?;
            match link.request(&peer, file, number).await {
                Ok(Some(chunk)) => {
                    self.throttle.pass(chunk.data.len()).await;
                    let mut state = self.state.lock().await;
                    (state.failures, state.progress_at) = (0, Instant::now());
                    return Some(chunk);
                }
                Ok(None) if self.state.lock().await.progress_at.elapsed() < STALL_LIMIT => {}
                Ok(None) => self.avoid(&peer, "the peer's own download has stalled").await,
                Err(error) => self.avoid(&peer, &format!("{error:#}")).await,
            }
        }
    }

    /// Replaces the peer that sent the link's last chunk.
    pub(crate) async fn reject(&self, link: &mut Link, error: &anyhow::Error) {
        if let Some((peer, _)) = link.0.take() {
            self.avoid(&peer, &format!("{error:#}")).await;
        }
    }

    async fn avoid(&self, peer: &Peer, error: &str) {
        let mut state = self.state.lock().await;
        if state.peer.take_if(|current| current.id == peer.id).is_some() {
            tracing::warn!(key = self.key, peer = peer.name, error, "cannot fetch from a peer");
            state.avoided.insert(0, peer.id);
            state.avoided.truncate(MAX_AVOIDED);
            state.failures += 1;
            (state.uses_origin, state.progress_at) =
                (state.failures >= MAX_FAILURES, Instant::now());
        }
    }

    async fn peer(&self) -> Option<Arc<Peer>> {
        let mut state = self.state.lock().await;
        if state.uses_origin || !self.offers.is_open() {
            return None;
        }
        if state.peer.is_none() || state.asked_at.elapsed() >= RENEW_AFTER {
            let patience = if state.peer.is_none() { LEADER_LIMIT } else { Duration::ZERO };
            // A working peer is kept if none is named, because a new leader may not have its offer yet.
            if let Some(peer) =
                self.ask(&state.avoided, patience).await.and_then(|answer| answer.peer)
            {
                if state.peer.as_ref().is_none_or(|former| former.id != peer.id) {
                    tracing::info!(key = self.key, peer = peer.name, "fetching from a peer");
                }
                state.peer = Some(Arc::new(peer));
            }
            (state.uses_origin, state.asked_at) = (state.peer.is_none(), Instant::now());
        }
        state.peer.clone()
    }

    async fn ask(&self, avoided: &[u32], patience: Duration) -> Option<PeerAnswer> {
        let started = Instant::now();
        loop {
            let answer = self.offers.ask(self.key, &self.topic, avoided).await;
            if answer.is_some() || started.elapsed() >= patience {
                return answer;
            }
            sleep(Duration::from_millis(250)).await;
        }
    }
}

impl Link {
    /// Returns `None` if the peer is still waiting for the chunk.
    pub(crate) async fn request(
        &mut self,
        peer: &Arc<Peer>,
        file: &str,
        chunk: u64,
    ) -> anyhow::Result<Option<Chunk>> {
        let mut stream =
            match self.0.take() {
                Some((known, stream)) if known.certificate == peer.certificate => stream,
                _ => {
                    let connected = timeout(CONNECT_LIMIT, Box::pin(wire::connect(peer))).await;
                    Box::new(connected.context(
                        "the connection timed out; check the firewall and --peer-port",
                    )??)
                }
            };
        let request =
            Request { ticket: peer.ticket.clone().unwrap_or_default(), file: file.into(), chunk };
        let exchange = async {
            wire::send(&mut stream, &request).await?;
            wire::receive(&mut stream, HEADER_BYTES + CHUNK_BYTES).await
        };
        let Response { chunk, error } =
            timeout(RESPONSE_LIMIT, exchange).await.context("the peer is not responding")??;
        ensure!(error.is_empty(), "{error:.200}");
        if let Some(Chunk { identity, hash, data }) = &chunk {
            let left = identity
                .size_bytes
                .map_or(Some(CHUNK_BYTES), |size| size.checked_sub(request.chunk * CHUNK_BYTES));
            let has_length = left.is_some_and(|left| left.min(CHUNK_BYTES) == data.len() as u64);
            let data = data.clone();
            ensure!(
                has_length && spawn_blocking(move || chunks::hash(&data)).await? == *hash,
                "a chunk is corrupt"
            );
        }
        self.0 = Some((peer.clone(), stream));
        Ok(chunk)
    }
}
