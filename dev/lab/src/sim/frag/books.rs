//! Tracks each node's free resources independently of the policies, so that no policy can allocate more than exists.

use rowen_state::model::GpuMask;

use crate::sim::{Machine, Single};

/// A whole GPU, in thousandths.
pub(crate) const WHOLE_MILLI: u32 = 1_000;

/// A node with what is left of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) cpu_milli: u32,
    pub(crate) memory_mib: u64,
    /// What is left of each GPU, in thousandths.
    pub(crate) rooms: Vec<u32>,
    pub(crate) model: usize,
    /// [`Node::kind`] of each job that came.
    pub(crate) kinds: u64,
}

impl Node {
    pub(crate) fn new(machine: &Machine) -> Node {
        Node {
            cpu_milli: machine.cpu_milli,
            memory_mib: machine.memory_mib,
            rooms: vec![WHOLE_MILLI; machine.gpus as usize],
            model: machine.model,
            kinds: 0,
        }
    }

    /// One bit that stands for the number of GPUs that a job asks for, or for a part of one; no bit without GPUs.
    pub(crate) fn kind(job: &Single) -> u64 {
        match job.gpus {
            0 => 0,
            _ if job.is_share() => 1,
            gpus => 2 << (gpus - 1).min(62),
        }
    }

    pub(crate) fn free_milli(&self) -> u64 {
        self.rooms.iter().map(|room| u64::from(*room)).sum()
    }

    /// The GPUs that have enough left for the job, each with what is left.
    pub(crate) fn rooms_for(&self, job: &Single) -> impl Iterator<Item = (u32, u32)> {
        let least = job.gpu_milli;
        (0u32..).zip(self.rooms.iter().copied()).filter(move |(_, room)| *room >= least)
    }

    pub(crate) fn holds(&self, job: &Single) -> bool {
        self.cpu_milli >= job.cpu_milli
            && self.memory_mib >= job.memory_mib
            && (job.gpus == 0
                || (job.models >> self.model & 1 == 1
                    && self.rooms_for(job).count() >= job.gpus as usize))
    }

    /// The first `gpus` that are wholly free.
    pub(crate) fn whole(&self, gpus: u32) -> GpuMask {
        let free = (0u32..).zip(&self.rooms).filter(|(_, room)| **room == WHOLE_MILLI);
        free.map(|(gpu, _)| gpu).take(gpus as usize).collect()
    }

    /// Gives a job its GPUs. Panics where they are not free.
    pub(crate) fn take(&mut self, job: &Single, gpus: GpuMask) {
        assert!(self.holds(job) && gpus.count() == job.gpus, "{job:?} on {gpus:?} of {self:?}");
        self.cpu_milli -= job.cpu_milli;
        self.memory_mib -= job.memory_mib;
        self.kinds |= Node::kind(job);
        for gpu in gpus.iter() {
            let room = &mut self.rooms[gpu as usize];
            *room = room.checked_sub(job.gpu_milli).expect("the GPU has room for the job");
        }
    }
}
