//! The state that the simulated engine's requests share: its settings, prefix cache, prefill queue and counters.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::cache::Cache;
use super::dialect::Prompt;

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
    /// The prompt tokens of the answers in progress.
    pub(super) held_tokens: AtomicU64,
    /// The time to process one uncached prompt token.
    prefill: Duration,
    prefills: Mutex<Prefills>,
}

#[derive(Debug, Default)]
struct Prefills {
    cache: Cache,
    /// When each prefill in the queue ends. Only the first is in progress.
    ends: VecDeque<Instant>,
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
            held_tokens: 0.into(),
            prefill: Duration::ZERO,
            prefills: Mutex::default(),
        }
    }

    /// Sets the time to process one uncached prompt token, and the size of the prefix cache.
    pub(super) fn with_prefill(self, prefill: Duration, cache_tokens: Option<u32>) -> Engine {
        let cache = cache_tokens.map(Cache::of_tokens).unwrap_or_default();
        Engine { prefill, prefills: Mutex::new(Prefills { cache, ends: VecDeque::new() }), ..self }
    }

    /// Adds a request's prompts to the cache and to the prefill queue. Returns them, and when their prefill ends if it
    /// takes time. A request that is canceled keeps its place in the queue.
    pub(super) fn admit(
        &self,
        salt: &str,
        prompts: Vec<Vec<u32>>,
    ) -> (Vec<Prompt>, Option<Instant>) {
        let mut prefills = self.prefills();
        let prompt = |ids: Vec<u32>| Prompt { cached_tokens: prefills.cache.add(salt, &ids), ids };
        let prompts: Vec<_> = prompts.into_iter().map(prompt).collect();
        if self.prefill.is_zero() {
            return (prompts, None);
        }
        let uncached: usize = prompts.iter().map(|it| it.ids.len() - it.cached_tokens).sum();
        let start = prefills.ends.back().copied().unwrap_or_else(Instant::now);
        let end = start + self.prefill * uncached as u32;
        prefills.ends.push_back(end);
        (prompts, Some(end))
    }

    /// Locks the queue, and removes the prefills that have ended.
    fn prefills(&self) -> MutexGuard<'_, Prefills> {
        let mut prefills = self.prefills.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let ended = prefills.ends.partition_point(|end| *end <= now);
        prefills.ends.drain(..ended);
        prefills
    }

    /// Formats the counters for Prometheus, under vLLM's names.
    pub(super) fn metrics(&self) -> String {
        let prefills = self.prefills();
        let requests = self.running.load(Relaxed) as f64;
        let waiting = requests.min(prefills.ends.len().saturating_sub(1) as f64);
        let usage = self.held_tokens.load(Relaxed) as f64 / prefills.cache.tokens().max(1) as f64;
        let metrics = [
            ("num_requests_running", "gauge", requests - waiting),
            ("num_requests_waiting", "gauge", waiting),
            ("kv_cache_usage_perc", "gauge", usage.min(1.0)),
            ("prompt_tokens_total", "counter", self.prompt_tokens.load(Relaxed) as f64),
            ("generation_tokens_total", "counter", self.generated_tokens.load(Relaxed) as f64),
        ];
        let lines = metrics
            .map(|(name, kind, value)| format!("# TYPE vllm:{name} {kind}\nvllm:{name} {value}\n"));
        lines.concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefills_wait_for_each_other_and_skip_cached_tokens() {
        let second = Duration::from_secs(1);
        let engine = Engine::new("m", None, Duration::ZERO, 0).with_prefill(second, None);
        let end = |tokens| engine.admit("", vec![(0..tokens).collect()]).1.unwrap();
        let ends = [100, 110].map(end);
        assert_eq!(ends[1] - ends[0], second * (110 - 96));
        engine.running.store(2, Relaxed);
        assert!(engine.metrics().contains("\nvllm:num_requests_waiting 1\n"));
    }
}
