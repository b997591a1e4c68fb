//! Policies that place a job by scoring every node.
//!
//! Scores are integers, as in the published simulator. The highest-scoring node wins, and ties are broken by the
//! cluster's node order, which is shuffled for each run. The tie-breaking rule is part of the policies: with a
//! different rule, FGD leaves a fifth more GPUs unused.

use rowen_state::model::GpuMask;

use crate::sim::{
    Single,
    frag::{Node, Place, Policy, WHOLE_MILLI},
};

/// The largest machine of the trace. The published policies give what is left as a part of it.
const MAX_CPU_MILLI: f64 = 128_000.0;
const MAX_GPU_MILLI: f64 = 8_000.0;

/// A policy that says how good a node is for a job that fits there.
pub(crate) trait Score {
    /// The higher the better. It depends on nothing but the node and the job.
    fn score(&self, node: &Node, job: &Single) -> i64;

    /// The GPU for a job that needs a part of one: the GPU with the least room that is enough.
    fn gpu(&self, node: &Node, job: &Single) -> u32 {
        let rooms = node.rooms_for(job);
        rooms.min_by_key(|(gpu, room)| (*room, *gpu)).expect("the job fits on the node").0
    }
}

/// Gives each job the node with the best score.
pub(crate) struct Best<S> {
    score: S,
    /// The scores by job and node, kept until the node changes: of 10,000 jobs few are different.
    known: Vec<Vec<Known>>,
}

#[derive(Clone, Copy)]
enum Known {
    Nothing,
    /// The job does not fit, and never will: no job ends.
    NoRoom,
    Score(i64),
}

impl<S: Score> Best<S> {
    pub(crate) fn new(score: S, (nodes, shapes): (usize, usize)) -> Self {
        Best { score, known: vec![vec![Known::Nothing; nodes]; shapes] }
    }
}

impl<S: Score> Policy for Best<S> {
    fn place(&mut self, nodes: &[Node], job: &Single, number: usize) -> Option<Place> {
        let mut best: Option<(i64, usize)> = None;
        for (at, (node, known)) in nodes.iter().zip(&mut self.known[number]).enumerate() {
            if let Known::Nothing = known {
                *known = if node.holds(job) {
                    Known::Score(self.score.score(node, job))
                } else {
                    Known::NoRoom
                };
            }
            if let Known::Score(score) = *known
                && best.is_none_or(|(best, _)| score > best)
            {
                best = Some((score, at));
            }
        }
        let (_, node) = best?;
        for known in &mut self.known {
            if !matches!(known[node], Known::NoRoom) {
                known[node] = Known::Nothing;
            }
        }
        let gpus = if job.is_share() {
            GpuMask::one(self.score.gpu(&nodes[node], job))
        } else {
            nodes[node].whole(job.gpus)
        };
        Some(Place { node, gpus })
    }
}

/// A part as a score: whole hundredths, rounded down, as the published policies have it.
pub(super) fn of_hundred(part: f64) -> i64 {
    (part * 100.0).floor() as i64
}

/// Cores and GPUs, left on a node or asked by a job, as parts of the largest machine.
pub(super) fn scaled(cpu_milli: u32, gpu_milli: u64) -> [f64; 2] {
    [f64::from(cpu_milli) / MAX_CPU_MILLI, gpu_milli as f64 / MAX_GPU_MILLI]
}

/// How many GPUs of a node are wholly free.
pub(super) fn free_gpus(node: &Node) -> i64 {
    node.rooms.iter().filter(|room| **room == WHOLE_MILLI).count() as i64
}
