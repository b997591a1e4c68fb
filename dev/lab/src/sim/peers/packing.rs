//! GPU packing, based on "MLaaS in the wild" (Weng et al., NSDI 2022): prefers partly used GPUs, then free GPUs on
//! nodes in use, then idle nodes. All nodes score equally for jobs without GPUs.

use super::score::{Score, free_gpus};
use crate::sim::{
    Single,
    frag::{Node, WHOLE_MILLI},
};

pub(crate) struct Packing;

impl Score for Packing {
    fn score(&self, node: &Node, job: &Single) -> i64 {
        if job.gpus == 0 {
            return 0;
        }
        if free_gpus(node) == node.rooms.len() as i64 {
            return 33 - free_gpus(node);
        }
        let mut rooms: Vec<u32> = node.rooms_for(job).map(|(_, room)| room).collect();
        rooms.sort_unstable();
        rooms.truncate(job.gpus as usize);
        match rooms.iter().filter(|room| **room == WHOLE_MILLI).count() {
            0 => 100 - rooms.iter().map(|room| i64::from(room / 10)).sum::<i64>() / 10,
            broken_into => 50 - broken_into as i64,
        }
    }
}
