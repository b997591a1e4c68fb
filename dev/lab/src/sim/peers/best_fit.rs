//! Best fit: selects the node with the fewest remaining resources. Cores and GPUs have equal weight.

use super::score::{Score, of_hundred, scaled};
use crate::sim::{Single, frag::Node};

pub(crate) struct BestFit;

impl Score for BestFit {
    fn score(&self, node: &Node, job: &Single) -> i64 {
        let gpu_milli = node.free_milli() - job.demand_milli();
        let [cpus, gpus] = scaled(node.cpu_milli - job.cpu_milli, gpu_milli);
        of_hundred(1.0 - (cpus + gpus) / 2.0)
    }
}
