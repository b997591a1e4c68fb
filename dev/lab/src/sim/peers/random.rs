//! Random fit: selects a random node and GPU on which the job fits.

use rowen_state::model::GpuMask;

use crate::sim::{
    Single,
    draws::Draws,
    frag::{Node, Place, Policy},
};

pub(crate) struct Random(pub(crate) Draws);

impl Policy for Random {
    fn place(&mut self, nodes: &[Node], job: &Single, _: usize) -> Option<Place> {
        let fits: Vec<usize> = (0..nodes.len()).filter(|at| nodes[*at].holds(job)).collect();
        let node = *self.0.one_of(&fits)?;
        let gpus = if job.is_share() {
            let gpus: Vec<u32> = nodes[node].rooms_for(job).map(|(gpu, _)| gpu).collect();
            GpuMask::one(*self.0.one_of(&gpus)?)
        } else {
            nodes[node].whole(job.gpus)
        };
        Some(Place { node, gpus })
    }
}
