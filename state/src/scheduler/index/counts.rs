//! Per-node GPU counts in a columnar layout. The planner scans all nodes for each requested shape, and columns let the
//! processor read many nodes at once.

use std::ops::Range;

use rowen_topology::NodePos;

use crate::{model::pages::Pages, scheduler::index::Room};

/// GPUs of one node, counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// GPUs that can be given now.
    pub free: u8,
    /// GPUs of fillers' instances that can be evicted.
    pub evictable: u8,
    /// GPUs that are faulty.
    pub sick: u8,
    /// Whether anything new may be placed on the node.
    pub schedulable: bool,
    /// Unclaimed cores for each free GPU, rounded down. The largest number where cores are not declared or no GPU is free.
    pub cpus_a_gpu: u16,
    /// Unclaimed memory for each free GPU in GiB, in the same way.
    pub memory_gib_a_gpu: u16,
}

impl Count {
    /// This count, but with the free GPUs, cores and memory of `room`.
    #[must_use]
    pub fn of_room(self, room: Room) -> Count {
        let free = room.free.count();
        let each = |have: i64| match free {
            0 => u16::MAX,
            free => u16::try_from(have.max(0) / i64::from(free)).unwrap_or(u16::MAX),
        };
        Count {
            free: free as u8,
            cpus_a_gpu: each(room.host.cpus),
            memory_gib_a_gpu: each(room.host.memory_mib / 1_024),
            ..self
        }
    }
}

/// Counts of some neighbouring nodes, a column for each field of [`Count`]. All columns have the same length.
#[derive(Clone, Copy, Debug)]
pub struct Columns<'c> {
    /// GPUs that can be given now.
    pub free: &'c [u8],
    /// GPUs of fillers' instances that can be evicted.
    pub evictable: &'c [u8],
    /// GPUs that are faulty.
    pub sick: &'c [u8],
    /// Unclaimed cores for each free GPU.
    pub cpus_a_gpu: &'c [u16],
    /// Unclaimed memory for each free GPU in GiB.
    pub memory_gib_a_gpu: &'c [u16],
}

/// Counts of all nodes, by position: a table for each field of [`Count`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    free: Pages<u8>,
    evictable: Pages<u8>,
    sick: Pages<u8>,
    schedulable: Pages<bool>,
    cpus_a_gpu: Pages<u16>,
    memory_gib_a_gpu: Pages<u16>,
}

impl Counts {
    /// Counts that are 0 for every node.
    pub(crate) fn new(nodes: usize) -> Counts {
        Counts {
            free: Pages::new(nodes, 0),
            evictable: Pages::new(nodes, 0),
            sick: Pages::new(nodes, 0),
            schedulable: Pages::new(nodes, false),
            cpus_a_gpu: Pages::new(nodes, 0),
            memory_gib_a_gpu: Pages::new(nodes, 0),
        }
    }

    #[inline]
    pub(crate) fn get(&self, pos: NodePos) -> Count {
        Count {
            free: *self.free.get(pos),
            evictable: *self.evictable.get(pos),
            sick: *self.sick.get(pos),
            schedulable: *self.schedulable.get(pos),
            cpus_a_gpu: *self.cpus_a_gpu.get(pos),
            memory_gib_a_gpu: *self.memory_gib_a_gpu.get(pos),
        }
    }

    pub(crate) fn set(&mut self, pos: NodePos, count: Count) {
        self.free.set(pos, count.free);
        self.evictable.set(pos, count.evictable);
        self.sick.set(pos, count.sick);
        self.schedulable.set(pos, count.schedulable);
        self.cpus_a_gpu.set(pos, count.cpus_a_gpu);
        self.memory_gib_a_gpu.set(pos, count.memory_gib_a_gpu);
    }

    /// The columns of all nodes, a page at a time.
    pub(crate) fn columns(&self) -> impl Iterator<Item = Columns<'_>> {
        let gpus = self.free.runs().zip(self.evictable.runs()).zip(self.sick.runs());
        let beside = self.cpus_a_gpu.runs().zip(self.memory_gib_a_gpu.runs());
        gpus.zip(beside).map(|(((free, evictable), sick), (cpus_a_gpu, memory_gib_a_gpu))| {
            Columns { free, evictable, sick, cpus_a_gpu, memory_gib_a_gpu }
        })
    }

    /// The counts of some nodes, one after the other.
    pub(crate) fn of(&self, nodes: Range<u32>) -> impl Iterator<Item = (NodePos, Count)> {
        nodes.map(|pos| (NodePos(pos), self.get(NodePos(pos))))
    }
}
