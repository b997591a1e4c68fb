//! Finds the nodes on which a gang can start without preempting or moving another gang.
//!
//! On a busy cluster, most booked nodes are fully used by gangs. Their bookings cannot affect what starts now, so
//! drafts omit them until they are needed.

use rowen_state::Cluster;
use rowen_topology::{Level, NodePos};

use super::occupant;

/// The nodes of a view with GPUs that are free, shared, used by fillers, or being released.
pub(crate) struct OpenNodes {
    is_open: Vec<bool>,
    /// An upper bound on the number of such GPUs.
    pub(crate) max_gpus: u64,
}

impl OpenNodes {
    pub(crate) fn of(view: &Cluster) -> OpenNodes {
        let (rooms, index) = (view.rooms(), view.index());
        let mut gpus: Vec<u16> = Vec::with_capacity(rooms.machines().len());
        for run in rooms.columns() {
            let counts = run.free.iter().zip(run.evictable);
            gpus.extend(counts.map(|(free, evictable)| u16::from(free + evictable)));
        }
        let mut open_whole = |pos: NodePos| gpus[pos.0 as usize] = index.gpu_count(pos);
        rooms.all_shared().for_each(|(pos, _)| open_whole(pos));
        for one in view.stopping() {
            let is_wide = occupant::exclusive_level(view, one).is_some_and(|at| at < Level::Node);
            let level = if is_wide { Level::Nvlink } else { Level::Node };
            for pos in one.tasks.iter().filter_map(|task| view.pos_of(task.node)) {
                let nodes = index.domain(index.domain_of(pos, level)).nodes.clone();
                nodes.map(NodePos).for_each(&mut open_whole);
            }
        }
        let max_gpus = gpus.iter().map(|gpus| u64::from(*gpus)).sum();
        OpenNodes { is_open: gpus.iter().map(|gpus| *gpus > 0).collect(), max_gpus }
    }

    pub(crate) fn contains(&self, pos: NodePos) -> bool {
        self.is_open[pos.0 as usize]
    }
}
