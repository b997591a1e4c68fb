//! Goodput: how much of the GPU time of jobs was productive, and what caused the rest.
//!
//! The time of a job alternates between attempts and waits. `period.rs` classifies one such period, `meter.rs` books it
//! when it ends, and `ledger.rs` keeps the monthly sums. Ticks and checkpoints cost nothing, because readers classify
//! the current period themselves. Billing never reads any of this, and scheduling only through
//! the GPU-hour budgets, which count the same attempts.

pub(crate) mod ledger;
pub(crate) mod meter;
pub(crate) mod outage;
pub(crate) mod period;
pub(crate) mod sums;

pub use self::ledger::GoodputRow;
pub use self::sums::{Culprit, Goodput, Interruption, JobGoodput, RoomFor, SalesCost, Setback};
