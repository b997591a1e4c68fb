//! Estimates how many tokens an engine has generated for an undelivered answer. This module reads no clock.

/// The tokens per second until an answer has been measured. It is on the high side, because the request's output limit
/// bounds the estimate.
const UNMEASURED: f64 = 200.0;
/// A shorter answer mostly measures its prompt.
const LEAST_TOKENS: u64 = 16;
/// How much of the fastest answer's speed remains after each further answer.
const DECAY: f64 = 0.98;

/// The speed of a model's fastest recent answers. The others have also waited in a queue.
#[derive(Debug, Default)]
pub(crate) struct Speed {
    tokens_per_second: Option<f64>,
}

impl Speed {
    /// Records one choice of a complete answer.
    pub(crate) fn record(&mut self, tokens: u64, ms: u64) {
        if tokens >= LEAST_TOKENS {
            let measured = tokens as f64 * 1_000.0 / ms.max(1) as f64;
            self.tokens_per_second =
                Some(measured.max(self.tokens_per_second.unwrap_or(0.0) * DECAY));
        }
    }

    pub(crate) fn tokens_in(&self, ms: u64) -> u64 {
        (self.tokens_per_second.unwrap_or(UNMEASURED) * ms as f64 / 1_000.0) as u64
    }
}
