//! The simulated engine's prefix cache. It stores only the hashes of blocks.

use std::collections::{BTreeMap, HashMap};

use xxhash_rust::xxh3::xxh3_64;

use super::tokens::chain;

/// The cache stores whole blocks of this many tokens, like vLLM's.
const BLOCK_TOKENS: usize = 16;
/// A cache without a size is emptied when it has this many blocks.
const DEFAULT_BLOCKS: usize = 1 << 18;

/// A prefix cache.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    /// The size in blocks.
    size: Option<usize>,
    /// The number of the last use of each block.
    blocks: HashMap<u64, u64>,
    /// The blocks by their last use, if the cache has a size.
    order: BTreeMap<u64, u64>,
    uses: u64,
}

impl Cache {
    /// Creates a cache that evicts its least recently used blocks.
    pub(crate) fn of_tokens(tokens: u32) -> Cache {
        Cache { size: Some(tokens as usize / BLOCK_TOKENS), ..Cache::default() }
    }

    pub(super) fn tokens(&self) -> usize {
        self.size.unwrap_or(DEFAULT_BLOCKS) * BLOCK_TOKENS
    }

    /// Adds a prompt, and returns how many of its tokens were already cached with the same salt.
    pub(crate) fn add(&mut self, salt: &str, prompt: &[u32]) -> usize {
        if self.size.is_none() && self.blocks.len() >= DEFAULT_BLOCKS {
            self.blocks.clear();
        }
        let mut hash = xxh3_64(salt.as_bytes());
        // An engine always computes the last token of a prompt.
        let blocks = prompt[..prompt.len().saturating_sub(1)].chunks_exact(BLOCK_TOKENS);
        let hashes = Vec::from_iter(blocks.map(|block| {
            hash = block.iter().copied().fold(hash, chain);
            hash
        }));
        let cached = hashes.iter().take_while(|hash| self.blocks.contains_key(hash)).count();
        // As in vLLM, the end of a prompt is evicted before its start.
        hashes.into_iter().rev().for_each(|hash| self.touch(hash));
        cached * BLOCK_TOKENS
    }

    fn touch(&mut self, hash: u64) {
        self.uses += 1;
        let last_use = self.blocks.insert(hash, self.uses);
        let Some(size) = self.size else { return };
        if let Some(last_use) = last_use {
            self.order.remove(&last_use);
        }
        self.order.insert(self.uses, hash);
        if self.blocks.len() > size
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.blocks.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_the_least_recently_used_prompt_is_evicted_first() {
        let mut cache = Cache::of_tokens(5 * 16);
        let mut add = |token, blocks: usize| cache.add("", &vec![token; blocks * 16 + 1]) / 16;
        assert_eq!([add(1, 2), add(2, 3), add(1, 2)], [0, 0, 2]);
        assert_eq!([add(3, 1), add(1, 2), add(2, 3)], [0, 2, 2]);
    }
}
