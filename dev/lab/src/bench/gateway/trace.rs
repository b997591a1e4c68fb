//! Reads or generates a trace in Mooncake's format, and builds chats whose prompts share prefixes as the trace's did.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{RngCore as _, SeedableRng as _};
use serde::Deserialize;

use super::stage::MODEL;
use crate::load::Chat;
use crate::sim::read::unpacked;

/// One word of a prompt stands for this many tokens, and one word of an answer for that many. This saves CPU time.
pub(super) const INPUT_SCALE: u32 = 32;
pub(super) const OUTPUT_SCALE: u32 = 16;
/// The tokens that each hash of a trace covers.
const BLOCK_TOKENS: u32 = 512;
/// A prompt has as many bytes as the real one, at four for each token.
const WORD_BYTES: usize = 4 * INPUT_SCALE as usize;

/// One line of a trace.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Request {
    #[serde(rename = "timestamp")]
    pub(super) at_ms: u64,
    input_length: u32,
    output_length: u32,
    hash_ids: Vec<u64>,
}

impl Request {
    pub(super) fn chat(&self) -> Chat {
        let words = self
            .hash_ids
            .iter()
            .flat_map(|id| (0..BLOCK_TOKENS / INPUT_SCALE).map(move |at| (id, at)));
        let padding = "x".repeat(WORD_BYTES);
        let mut prompt = String::new();
        for (id, at) in words.take(self.input_length.div_ceil(INPUT_SCALE) as usize) {
            let end = prompt.len() + WORD_BYTES;
            let _ = write!(prompt, " {id}.{at}{padding}");
            prompt.truncate(end);
        }
        Chat::new(MODEL, &prompt, self.output_length.div_ceil(OUTPUT_SCALE).max(1).into())
    }
}

pub(super) fn read(path: &Path) -> Result<Vec<Request>> {
    parse(&unpacked(path)?).with_context(|| path.display().to_string())
}

fn parse(text: &str) -> Result<Vec<Request>> {
    let requests =
        serde_json::Deserializer::from_str(text).into_iter().collect::<Result<Vec<Request>, _>>();
    let mut requests = requests.context(
        "cannot read the trace; each line needs timestamp, input_length, output_length and hash_ids",
    )?;
    ensure!(
        requests.is_sorted_by_key(|it| it.at_ms),
        "the requests are out of order; sort them by timestamp"
    );
    // The conversation trace rounds its times to three seconds, which would send ten requests at the same instant.
    let mut next_ms = None;
    for equal in requests.chunk_by_mut(|one, other| one.at_ms == other.at_ms).rev() {
        let start_ms = equal[0].at_ms;
        let step_ms =
            (next_ms.replace(start_ms).unwrap_or(start_ms) - start_ms) / equal.len() as u64;
        (0..).zip(equal).for_each(|(at, request)| request.at_ms += at * step_ms);
    }
    Ok(requests)
}

/// Generates conversations with one system prompt, at about the rate and sizes of Mooncake's conversation trace.
pub(super) fn synthetic(until_ms: u64) -> Vec<Request> {
    let mut random = SplitMix64::seed_from_u64(1);
    let mut below = |bound: u64| random.next_u64() % bound;
    let mut requests: Vec<Request> = Vec::new();
    let mut next_id = 1;
    let mut at_ms = 0;
    while at_ms < until_ms {
        at_ms += below(600);
        let earlier = requests.iter().nth_back(30 + below(600) as usize).filter(|_| below(3) == 0);
        let (mut hash_ids, added) = match earlier {
            Some(earlier) => (earlier.hash_ids.clone(), 1 + below(3)),
            None => {
                let most = 4 << below(6);
                (vec![0], 1 + below(most))
            }
        };
        hash_ids.extend(next_id..next_id + added);
        next_id += added;
        let input_length = hash_ids.len() as u32 * BLOCK_TOKENS;
        requests.push(Request { at_ms, input_length, output_length: below(700) as u32, hash_ids });
    }
    requests
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::engine::{Cache, prompt_ids};

    const TRACE: &str = r#"{"timestamp": 0, "input_length": 1100, "output_length": 0, "hash_ids": [0, 1, 2]}
{"timestamp": 0, "input_length": 2000, "output_length": 33, "hash_ids": [0, 1, 3, 4]}
{"timestamp": 3000, "input_length": 600, "output_length": 1, "hash_ids": [5, 1]}
"#;

    #[test]
    fn prompts_share_the_blocks_that_the_trace_shares() {
        let mut cache = Cache::default();
        let outline = |request: &Request| {
            let chat = request.chat();
            (
                request.at_ms,
                chat.prompt.len(),
                cache.add("", &prompt_ids(&chat.prompt)),
                chat.max_tokens,
            )
        };
        let outlines: Vec<_> = parse(TRACE).unwrap().iter().map(outline).collect();
        assert_eq!(outlines, [(0, 4_480, 0, 1), (1_500, 8_064, 32, 3), (3_000, 2_432, 0, 1)]);
    }

    #[test]
    fn a_trace_needs_hashes_and_ordered_times() {
        assert!(parse(&TRACE.replace("hash_ids", "other")).is_err());
        assert!(parse(&TRACE.repeat(2)).is_err());
    }
}
