//! Fragmentation gradient descent (FGD): places a job where it makes the fewest GPUs unusable for the rest of the
//! workload.
//!
//! Section 3 of the paper defines which GPUs are unusable for a job: all free GPUs on a node where the job does not fit
//! and, on other nodes, free GPU fractions that are too small for it. For a job without GPUs, all GPUs are unusable.
//! The workload is known in advance, as the jobs that make up 95% of it and their frequencies. If a placement reduces
//! the unusable GPUs by x, the published score is 100 / (1 + e^-x), rounded down. Differences below about 0.04 GPUs are
//! therefore ties, which the first node or GPU wins.

use std::{cmp::Reverse, collections::BTreeMap};

use rowen_state::model::GpuMask;

use super::score::{Score, of_hundred};
use crate::sim::{Single, frag::Node};

/// The most frequent jobs that make up this part of the workload are looked at.
const TYPICAL_PERCENT: usize = 95;

pub(crate) struct Fgd {
    /// The jobs that are looked at, each with its frequency, which add up to 1.
    typical: Vec<(Single, f64)>,
}

impl Fgd {
    pub(crate) fn new(workload: &[Single]) -> Fgd {
        let mut counts: BTreeMap<Single, usize> = BTreeMap::new();
        for job in workload {
            // The published policy does not look at memory.
            *counts.entry(Single { memory_mib: 0, ..*job }).or_default() += 1;
        }
        let mut shapes: Vec<(Single, usize)> = counts.into_iter().collect();
        shapes.sort_by_key(|(_, count)| Reverse(*count));
        let mut covered = 0;
        shapes.retain(|(_, count)| {
            let counts = covered * 100 < workload.len() * TYPICAL_PERCENT;
            covered += if counts { *count } else { 0 };
            counts
        });
        let often = |count: usize| count as f64 / covered as f64;
        Fgd { typical: shapes.into_iter().map(|(job, count)| (job, often(count))).collect() }
    }

    /// How much of a node a job of the workload cannot use on average, in thousandths of a GPU.
    fn useless_milli(&self, node: &Node) -> f64 {
        let free_milli = node.free_milli();
        let useless = |job: &Single| {
            if job.gpus > 0 && node.holds(job) {
                free_milli - node.rooms_for(job).map(|(_, room)| u64::from(room)).sum::<u64>()
            } else {
                free_milli
            }
        };
        self.typical.iter().map(|(job, often)| often * useless(job) as f64).sum()
    }

    /// The score of a node, and the best GPU on it for a job that needs a part of one.
    fn best(&self, node: &Node, job: &Single) -> (i64, u32) {
        let before = self.useless_milli(node);
        let score = |gpus| {
            let mut after = node.clone();
            after.take(job, gpus);
            let less = (before - self.useless_milli(&after)) / 1_000.0;
            of_hundred(1.0 / (1.0 + (-less).exp()))
        };
        if !job.is_share() {
            return (score(node.whole(job.gpus)), 0);
        }
        let mut gpus: Vec<(u32, u32)> =
            node.rooms_for(job).map(|(gpu, room)| (room, gpu)).collect();
        gpus.sort_unstable();
        gpus.dedup_by_key(|(room, _)| *room); // equal ones score the same, and the first wins
        let scores = gpus.into_iter().map(|(_, gpu)| (score(GpuMask::one(gpu)), gpu));
        scores.max_by_key(|(score, gpu)| (*score, Reverse(*gpu))).expect("the job fits on the node")
    }
}

impl Score for Fgd {
    fn score(&self, node: &Node, job: &Single) -> i64 {
        self.best(node, job).0
    }

    fn gpu(&self, node: &Node, job: &Single) -> u32 {
        self.best(node, job).1
    }
}
