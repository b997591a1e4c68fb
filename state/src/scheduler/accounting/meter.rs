//! GPU time accounting. Each GPU has a meter, and each tenant's usage is counted by class and GPU model.
//!
//! Apply derives both from the same events, so allocated + idle + down = elapsed for every GPU, and no millisecond is
//! billed twice. GPUs can be shared, so the unit is the GPU-microsecond: thousandths of a GPU multiplied by
//! milliseconds.

use rowen_derive::Deserialize;
use rowen_planted::{Bug, planted};
use serde::Serialize;

use crate::scheduler::nodes::WHOLE_MILLI;

const PAUSED: [u16; 4] = [0; 4];

/// The usage class of a GPU's time.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Class {
    /// No allocation has it. It may be held for a gang that cannot start yet.
    #[default]
    Idle,
    /// A gang has it.
    Gang,
    /// A filler instance has it.
    Filler,
    /// The GPU is unallocated and unusable, because its node is unreachable or the GPU is faulty.
    Down,
}

impl Class {
    /// All classes, in the order of [`Meter::booked_us`].
    pub const ALL: [Class; 4] = [Class::Idle, Class::Gang, Class::Filler, Class::Down];

    /// The word shown to people.
    pub fn as_str(self) -> &'static str {
        match self {
            Class::Idle => "idle",
            Class::Gang => "gang",
            Class::Filler => "filler",
            Class::Down => "down",
        }
    }
}

/// A GPU's time by usage class, since the GPU was added to the fabric.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meter {
    /// When the GPU was added to the fabric, plus the length of all pauses that have ended.
    pub added_ms: u64,
    /// Since when `split_milli` is what it is.
    pub since_ms: u64,
    /// How many thousandths of the GPU belong to each class now, in the order of [`Class::ALL`]. Together they are
    /// 1000, or 0 during a pause. What no allocation has is idle or down, never both.
    pub split_milli: [u16; 4],
    /// GPU-microseconds that were used before `since_ms`, in the order of [`Class::ALL`].
    pub booked_us: [u64; 4],
    /// When a gang last gave back the GPU or a share of it. 0: no gang has done so yet. From version 2 on.
    pub gang_left_ms: u64,
}

impl Meter {
    /// A meter that starts now.
    pub(crate) fn new(now_ms: u64, class: Class) -> Self {
        let mut split_milli = [0; 4];
        split_milli[class as usize] = WHOLE_MILLI;
        let booked_us = [0; 4];
        Meter { added_ms: now_ms, since_ms: now_ms, split_milli, booked_us, gang_left_ms: 0 }
    }

    /// Assigns part of the unallocated capacity to an allocation of `class`.
    pub(crate) fn give(&mut self, now_ms: u64, class: Class, milli: u16) {
        let mut split = self.split_milli;
        let unowned = if split[Class::Idle as usize] > 0 { Class::Idle } else { Class::Down };
        split[unowned as usize] = split[unowned as usize].saturating_sub(milli);
        split[class as usize] += milli;
        self.go_on(now_ms, split);
    }

    /// Releases capacity from an allocation of `class`. [`Meter::unowned`] then classifies it as idle or down.
    pub(crate) fn take_back(&mut self, now_ms: u64, class: Class, milli: u16) {
        let mut split = self.split_milli;
        let unowned = if split[Class::Down as usize] > 0 { Class::Down } else { Class::Idle };
        split[class as usize] = split[class as usize].saturating_sub(milli);
        split[unowned as usize] += milli;
        self.go_on(now_ms, split);
    }

    /// Counts the unallocated capacity as `class`, which is idle or down, from now on.
    pub(crate) fn unowned(&mut self, now_ms: u64, class: Class) {
        let mut split = self.split_milli;
        let mut unowned = split[Class::Idle as usize] + split[Class::Down as usize];
        if split == PAUSED {
            (self.added_ms, unowned) = (now_ms - self.elapsed_ms(now_ms), WHOLE_MILLI);
        }
        (split[Class::Idle as usize], split[Class::Down as usize]) = (0, 0);
        split[class as usize] = unowned;
        self.go_on(now_ms, split);
    }

    /// Counts no time until [`Meter::unowned`] is called.
    pub(crate) fn pause(&mut self, now_ms: u64) {
        self.go_on(now_ms, PAUSED);
    }

    /// The time that all classes must add up to.
    pub(crate) fn elapsed_ms(&self, now_ms: u64) -> u64 {
        (if self.split_milli == PAUSED { self.since_ms } else { now_ms }) - self.added_ms
    }

    /// Books the time until now, and counts on with another split.
    fn go_on(&mut self, now_ms: u64, split_milli: [u16; 4]) {
        if self.split_milli != split_milli {
            if !planted(Bug::MeterGap) {
                self.booked_us = self.totals_us(now_ms);
            }
            (self.since_ms, self.split_milli) = (now_ms, split_milli);
        }
    }

    /// GPU-microseconds of each class until now, in the order of [`Class::ALL`].
    pub fn totals_us(&self, now_ms: u64) -> [u64; 4] {
        let mut totals = self.booked_us;
        for (total, milli) in totals.iter_mut().zip(self.split_milli) {
            *total += (now_ms - self.since_ms) * u64::from(milli);
        }
        totals
    }
}

/// Whose usage it is, and of what.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UsageKey {
    /// The tenant that pays.
    pub tenant: String,
    /// This is [`Class::Gang`] or [`Class::Filler`].
    pub class: Class,
    /// The GPU model.
    pub gpu_model: String,
}
