//! Remembers hashes of the prompts that tenants have paid for. This module reads no clock.
//!
//! An interrupted request has itself filled the engine's cache, so a recount always finds its prompt there. Only the part
//! that the tenant had sent before can have been cached at its start.

use xxhash_rust::xxh3::xxh3_64_with_seed;

const BLOCK_BYTES: usize = 256;
/// The blocks of a prompt that are hashed. The rest counts as new.
const MAX_BLOCKS: usize = 1 << 14;
const SLOTS: usize = 1 << 18;
/// Ordinary text has at least this many tokens in a block.
const BLOCK_TOKENS: u64 = 32;

/// The hashes of a prompt's first block, of its first two blocks, and so on.
#[derive(Debug, Default)]
pub(crate) struct Blocks {
    hashes: Vec<u64>,
    count: u64,
}

/// How much of a prompt can have come from a cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reuse {
    /// The engine's own count.
    Tokens(u64),
    /// All but the `new` blocks at the end.
    Blocks { new: u64, all: u64 },
}

/// A table of fixed size, in which a new block replaces an older one.
#[derive(Debug, Default)]
pub(crate) struct PaidPrompts(Vec<u64>);

impl Blocks {
    /// `seed` identifies the tenant.
    pub(crate) fn new<'a>(mut seed: u64, parts: impl Iterator<Item = &'a str>) -> Blocks {
        let mut blocks = parts.flat_map(|part| part.as_bytes().chunks(BLOCK_BYTES));
        let hashes = Vec::from_iter(blocks.by_ref().take(MAX_BLOCKS).map(|block| {
            seed = xxh3_64_with_seed(block, seed);
            seed
        }));
        Blocks { count: (hashes.len() + blocks.count()) as u64, hashes }
    }

    pub(crate) fn hashes(&self) -> &[u64] {
        &self.hashes
    }
}

impl PaidPrompts {
    pub(crate) fn record(&mut self, prompt: &Blocks) {
        self.0.resize(SLOTS, 0);
        prompt.hashes.iter().for_each(|hash| self.0[*hash as usize % SLOTS] = *hash);
    }

    pub(crate) fn reuse(&self, prompt: &Blocks) -> Reuse {
        match prompt
            .hashes
            .iter()
            .rposition(|hash| self.0.get(*hash as usize % SLOTS) == Some(hash))
        {
            // The next block can start like its predecessor, and the last block can be short.
            Some(last) => Reuse::Blocks {
                new: prompt.count.saturating_sub(last as u64 + 3),
                all: prompt.count,
            },
            None => Reuse::Tokens(0),
        }
    }
}

impl Reuse {
    /// The most cached tokens of a prompt. Padding the known part does not make the new part free.
    pub(crate) fn bound(self, prompt: u64) -> u64 {
        match self {
            Reuse::Tokens(tokens) => tokens,
            Reuse::Blocks { new, all } => {
                prompt.saturating_sub((prompt * new / all).max(new * BLOCK_TOKENS))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_same_tenant_has_paid_for_counts_as_cached() {
        let (mut paid, first) = (PaidPrompts::default(), "one ".repeat(10_000));
        paid.record(&Blocks::new(1, [&*first].into_iter()));
        let cached = |seed, text: &str| {
            paid.reuse(&Blocks::new(seed, [text].into_iter())).bound(text.len() as u64 / 4)
        };
        assert_eq!(
            [cached(1, &first), cached(2, &first), cached(1, &"two ".repeat(9))],
            [10_000, 0, 0]
        );
        for more in [1, 63, 64, 1_000, 100_000] {
            assert!(
                (10_000..10_128).contains(&cached(1, &(first.clone() + &"two ".repeat(more)))),
                "{more}"
            );
        }
    }
}
