//! Dot product, based on Tetris (Grandl et al., SIGCOMM 2014): multiplies a node's free cores and GPUs by the job's
//! request. As in the published simulator, the smallest product wins.

use super::score::{Score, of_hundred, scaled};
use crate::sim::{Single, frag::Node};

pub(crate) struct DotProduct;

impl Score for DotProduct {
    fn score(&self, node: &Node, job: &Single) -> i64 {
        let left = scaled(node.cpu_milli, node.free_milli());
        let asked = scaled(job.cpu_milli, job.demand_milli());
        of_hundred(1.0 - (left[0] * asked[0] + left[1] * asked[1]) / 2.0)
    }
}
