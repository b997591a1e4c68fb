//! The baseline of the planner's benchmarks.
//!
//! It is not in `lab`, because that crate is optimized for size. A slower baseline would make the planner look faster.

/// Counts the nodes that have at least `gpus` free GPUs, in one pass over the free GPUs of each node.
#[inline(never)]
pub fn scan(free: &[u16], gpus: u16) -> usize {
    free.iter().filter(|free| **free >= gpus).count()
}
