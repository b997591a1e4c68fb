//! The state that the simulated engine's requests share: its settings, prefix cache and counters.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use xxhash_rust::xxh3::xxh3_64;

use super::tokens::chain;

/// The cache stores whole blocks of this many tokens, like vLLM's.
const BLOCK_TOKENS: usize = 16;
/// The cache is emptied when it has this many blocks.
const CACHE_BLOCKS: usize = 1 << 18;

/// A simulated engine.
#[derive(Debug)]
pub struct Engine {
    pub(super) model: String,
    /// The required value of the `Authorization` header.
    pub(super) authorization: Option<String>,
    pub(super) ready_at: Instant,
    pub(super) token_interval_ms: AtomicU32,
    pub(super) requests: AtomicU64,
    pub(super) running: AtomicU64,
    pub(super) prompt_tokens: AtomicU64,
    pub(super) generated_tokens: AtomicU64,
    cache: Mutex<HashSet<u64>>,
}

impl Engine {
    /// Creates an engine that is ready after `warm_up`. If `key` is set, clients must send it as a bearer token.
    pub fn new(
        model: &str,
        key: Option<&str>,
        warm_up: Duration,
        token_interval_ms: u32,
    ) -> Engine {
        Engine {
            model: model.to_owned(),
            authorization: key.map(|key| format!("Bearer {key}")),
            ready_at: Instant::now() + warm_up,
            token_interval_ms: token_interval_ms.into(),
            requests: 0.into(),
            running: 0.into(),
            prompt_tokens: 0.into(),
            generated_tokens: 0.into(),
            cache: Mutex::default(),
        }
    }

    /// Adds a prompt to the cache, and returns how many of its tokens were already cached with the same salt.
    pub(super) fn cached_tokens(&self, salt: &str, prompt: &[u32]) -> usize {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.len() >= CACHE_BLOCKS {
            cache.clear();
        }
        let (mut hash, mut cached) = (xxh3_64(salt.as_bytes()), 0);
        // An engine always computes the last token of a prompt.
        for block in prompt[..prompt.len().saturating_sub(1)].chunks_exact(BLOCK_TOKENS) {
            hash = block.iter().copied().fold(hash, chain);
            if !cache.insert(hash) {
                cached += BLOCK_TOKENS;
            }
        }
        cached
    }

    /// Formats the counters for Prometheus, under vLLM's names.
    pub(super) fn metrics(&self) -> String {
        let metrics = [
            ("num_requests_running", "gauge", &self.running),
            ("prompt_tokens_total", "counter", &self.prompt_tokens),
            ("generation_tokens_total", "counter", &self.generated_tokens),
        ];
        let lines = metrics.map(|(name, kind, value)| {
            format!("# TYPE vllm:{name} {kind}\nvllm:{name} {}\n", value.load(Relaxed))
        });
        lines.concat()
    }
}
