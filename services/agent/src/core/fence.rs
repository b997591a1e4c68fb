//! Fencing state: records the newest owners seen for each GPU, so that the node never starts an older owner.

use std::collections::BTreeMap;

use super::task::{Epoch, Ordinal};

/// The fence of tasks without GPUs stands under this number. It has the epoch of the newest one that was launched. Such a
/// task is launched as soon as it is wanted, so one that is not newer has been launched before.
pub(super) const NO_GPU: Ordinal = Ordinal(u32::MAX);

/// What survives a restart of the agent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Fence {
    /// The highest term that this node has seen.
    pub term: u64,
    /// What was seen of each GPU.
    pub epochs: BTreeMap<Ordinal, Seen>,
}

/// The newest owners seen of a GPU. Tasks that share a GPU do not fence each other. But each of them fences older
/// owners of the whole GPU, and an owner of the whole GPU fences everything older.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Seen {
    /// The highest epoch of all owners.
    pub newest: Epoch,
    /// The highest epoch of those that had the whole GPU.
    pub whole: Epoch,
}

impl Seen {
    /// Takes note of an owner.
    pub(super) fn see(&mut self, epoch: Epoch, share: bool) {
        self.newest = self.newest.max(epoch);
        if !share {
            self.whole = self.whole.max(epoch);
        }
    }

    /// Whether an owner of that epoch may no longer run.
    pub(super) fn supersedes(&self, epoch: Epoch, share: bool) -> bool {
        let least = if share { self.whole } else { self.newest };
        least > epoch
    }
}
