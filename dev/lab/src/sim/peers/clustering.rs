//! GPU clustering, based on Gandiva (Xiao et al., OSDI 2018): jobs that request the same number of GPUs share nodes.
//! The policy prefers the fullest node with only such jobs, then a node with a mix of such jobs and others, then an
//! empty node, then any node. All nodes score equally for jobs without GPUs.

use super::score::Score;
use crate::sim::{Single, frag::Node};

pub(crate) struct Clustering;

impl Score for Clustering {
    fn score(&self, node: &Node, job: &Single) -> i64 {
        if job.gpus == 0 {
            return 0;
        }
        let own = Node::kind(job);
        let fullness = 25 * (8_000 - node.free_milli() as i64) / 8_000;
        fullness
            + match node.kinds {
                kinds if kinds == own => 75,
                kinds if kinds & own != 0 => 50,
                0 => 25,
                _ => 0,
            }
    }
}
