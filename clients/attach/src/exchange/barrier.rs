//! Completes an MPI barrier: collects the keys and values of all workers, and returns them for every worker.

use std::collections::BTreeSet;

use rowen_api::v1::Fence;

/// The size from which the pairs continue in another frame.
const FRAME_BYTES: usize = 512 << 10;

#[derive(Default)]
pub(super) struct Barrier {
    /// The positions of the workers that have reached the barrier.
    arrived: BTreeSet<usize>,
    frames: Vec<Fence>,
    last_frame_bytes: usize,
}

impl Barrier {
    /// Whether other workers are waiting for the worker at this position.
    pub(super) fn awaits(&self, at: usize) -> bool {
        !self.arrived.is_empty() && !self.arrived.contains(&at)
    }

    /// Adds the pairs of one worker. Returns the frames to send to all workers if this worker was the last.
    pub(super) fn arrive(&mut self, at: usize, fence: Fence, workers: usize) -> Vec<Fence> {
        let bytes: usize = fence.pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
        self.last_frame_bytes += bytes;
        match self.frames.last_mut().filter(|_| self.last_frame_bytes <= FRAME_BYTES) {
            Some(last) => last.pairs.extend(fence.pairs),
            None => {
                self.frames.push(Fence { complete: false, ..fence });
                self.last_frame_bytes = bytes;
            }
        }
        self.arrived.insert(at);
        if self.arrived.len() < workers {
            return Vec::new();
        }
        let mut frames = std::mem::take(self).frames;
        frames.last_mut().expect("a frame was added above").complete = true;
        frames
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_barrier_is_split_and_only_its_last_frame_releases() {
        let mut barrier = Barrier::default();
        let mut arrive = |key: usize| {
            let pairs = [(key.to_string(), "x".repeat(200 << 10))].into();
            barrier.arrive(key, Fence { pairs, complete: false }, 5)
        };
        for _round in 0..2 {
            assert!((0..4).all(|key| arrive(key).is_empty()));
            let frames: Vec<_> =
                arrive(4).iter().map(|one| (one.pairs.len(), one.complete)).collect();
            assert_eq!(frames, [(2, false), (2, false), (1, true)]);
        }
    }
}
