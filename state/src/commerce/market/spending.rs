//! The charges that grow with time, and how much of a buyer's credit they leave for purchases and requests.
//!
//! Gateways reserve money without a log entry. They stay a minute ahead of these charges, and the leader logs
//! [`crate::commerce::market::Trade::Exhaust`] when the charges reach their reservations.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{commerce::market::Buyer, scheduler::accounting::HOUR_MS};

/// The longest time from the moment when credit is used up until an entry stops the buyer's jobs.
pub(crate) const REACTION_MS: u64 = 5_000;
const MINUTE_MS: u64 = 60_000;

/// The running charges of a buyer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spending {
    /// The cost per hour of the GPUs that its GPU-hour jobs have.
    pub job_hour_micros: u64,
    /// The fees per hour of its reserved throughput.
    pub fee_hour_micros: u64,
    /// The fees that have accrued until the last tick, and are in no billing record yet.
    pub accrued_micros: u64,
    /// How much debt is waived, because jobs were stopped just after their start. The scheduler does not know the
    /// gateways' reservations, so they may have started on money that was no longer there.
    pub waivable_micros: u64,
}

impl Buyer {
    /// The credit that a purchase can use. It excludes what the jobs use before they can be stopped.
    pub fn free_micros(&self) -> i128 {
        self.left_micros() - cost_micros(self.spending.job_hour_micros, REACTION_MS)
    }

    /// Whether any credit would be free after the start of a job that costs this much per hour.
    pub(super) fn can_start(&self, hour_micros: u64) -> bool {
        self.free_micros() > cost_micros(hour_micros, REACTION_MS)
    }

    /// The credit that inference requests must leave for the next minute of running charges.
    pub fn committed_micros(&self) -> i128 {
        let Spending { job_hour_micros, fee_hour_micros, .. } = *self.spending;
        cost_micros(job_hour_micros.saturating_add(fee_hour_micros), MINUTE_MS)
    }
}

fn cost_micros(hour_micros: u64, ms: u64) -> i128 {
    (u128::from(hour_micros) * u128::from(ms)).div_ceil(HOUR_MS.into()) as i128
}
