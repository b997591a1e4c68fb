//! Seeded random choices that are identical on every machine.

use rand_xoshiro::{
    SplitMix64,
    rand_core::{RngCore, SeedableRng},
};

/// What SplitMix64 adds to its state for each number.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// The state of SplitMix64. It is kept here because the library does not show its own, and [`Draws::fork`] needs it.
pub(crate) struct Draws(u64);

impl Draws {
    pub(crate) fn new(seed: u64) -> Draws {
        Draws(seed.wrapping_mul(0xBF58_476D_1CE4_E5B9)) // neighbouring seeds start far apart
    }

    /// Other random numbers, which do not depend on how many are drawn from these.
    pub(crate) fn fork(&self) -> Draws {
        Draws(!self.0)
    }

    fn below(&mut self, bound: usize) -> usize {
        let drawn = SplitMix64::seed_from_u64(self.0).next_u64();
        self.0 = self.0.wrapping_add(STEP);
        ((u128::from(drawn) * bound as u128) >> 64) as usize
    }

    pub(crate) fn one_of<'s, T>(&mut self, some: &'s [T]) -> Option<&'s T> {
        if some.is_empty() { None } else { some.get(self.below(some.len())) }
    }

    pub(crate) fn shuffle<T>(&mut self, all: &mut [T]) {
        for last in (1..all.len()).rev() {
            all.swap(last, self.below(last + 1));
        }
    }
}
