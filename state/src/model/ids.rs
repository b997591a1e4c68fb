//! ID types and the GPU mask. IDs come from counters in the state, never from a clock or a random source.

use std::fmt;

use rowen_derive::Deserialize;
use serde::Serialize;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id! {
    /// The id of a job. People see it as a plain number, and Lightning derives a port from its last digits.
    JobId(u64)
}
id! {
    /// The id of a filler.
    FillerId(u64)
}
id! {
    /// The id of an allocation.
    AllocationId(u64)
}
id! {
    /// The id of a node. It is never used again, not even for a machine with the same name.
    NodeId(u32)
}

id! {
    /// The id of a member of the Raft group. It is never used again, because that could split the group.
    ReplicaId(u64)
}

id! {
    /// The id of a queue.
    QueueId(u64)
}

id! {
    /// The id of a lease.
    LeaseId(u64)
}

id! {
    /// The ID of an API key.
    KeyId(u64)
}

id! {
    /// The id of a buyer.
    BuyerId(u32)
}

id! {
    /// The id of a reservation.
    ReservationId(u64)
}

/// An allocation's fencing token: the cluster's incarnation, which increases with every restore, and the log index that
/// bound the allocation.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Epoch {
    /// This rises at every restore from a backup.
    pub incarnation: u64,
    /// Log index of the entry that bound the allocation.
    pub index: u64,
}

/// GPUs of one node by ordinal, 0 to 63.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GpuMask(pub u64);

impl GpuMask {
    /// No GPU.
    pub const NONE: GpuMask = GpuMask(0);

    /// GPUs 0 to `count` - 1; `count` is at most 64.
    pub fn first(count: u32) -> GpuMask {
        GpuMask(if count >= 64 { u64::MAX } else { (1 << count) - 1 })
    }

    /// The mask of one GPU.
    pub fn one(ordinal: u32) -> GpuMask {
        GpuMask(1 << ordinal)
    }

    /// How many GPUs.
    pub fn count(self) -> u32 {
        self.0.count_ones()
    }

    /// Whether there is no GPU in it.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether `ordinal` is among them.
    pub fn contains(self, ordinal: u32) -> bool {
        ordinal < 64 && self.0 & (1 << ordinal) != 0
    }

    /// GPUs that are in both masks.
    pub fn and(self, other: GpuMask) -> GpuMask {
        GpuMask(self.0 & other.0)
    }

    /// GPUs that are in either mask.
    pub fn or(self, other: GpuMask) -> GpuMask {
        GpuMask(self.0 | other.0)
    }

    /// GPUs that are in this mask, but not in the other.
    pub fn without(self, other: GpuMask) -> GpuMask {
        GpuMask(self.0 & !other.0)
    }

    /// The lowest `count` of them, or `None` when there are fewer.
    #[inline]
    pub fn lowest(self, count: u32) -> Option<GpuMask> {
        let mut rest = self.0;
        for _ in 0..count {
            if rest == 0 {
                return None;
            }
            rest &= rest - 1;
        }
        Some(GpuMask(self.0 & !rest))
    }

    /// The ordinals of the GPUs, in rising order.
    pub fn iter(self) -> impl Iterator<Item = u32> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            if rest == 0 {
                return None;
            }
            let ordinal = rest.trailing_zeros();
            rest &= rest - 1;
            Some(ordinal)
        })
    }
}

impl FromIterator<u32> for GpuMask {
    fn from_iter<T: IntoIterator<Item = u32>>(ordinals: T) -> Self {
        ordinals.into_iter().fold(GpuMask::NONE, |mask, ordinal| mask.or(GpuMask::one(ordinal)))
    }
}

impl fmt::Debug for GpuMask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// A buyer, as the scheduler knows it: an ID that it stores with a job's allocation, and hands back with each event.
pub type PayerId = BuyerId;
