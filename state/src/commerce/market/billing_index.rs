//! The indexes of the billing records that are in the state. They are derived, and never stored.

use imbl::OrdSet;

use crate::{
    commerce::market::{BillingRecord, Fact, payments::PaymentIndex},
    model::{BuyerId, LeaseId},
};

/// Record numbers, in the orders that queries need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BillingIndex {
    pub(super) by_buyer: OrdSet<(BuyerId, u64)>,
    /// By buyer and [`BillingRecord::counts_ms`].
    pub(super) by_time: OrdSet<(BuyerId, u64, u64)>,
    /// The purchases and extensions of each lease.
    pub(super) purchases: OrdSet<(Option<LeaseId>, u64)>,
    pub(super) tokens: OrdSet<u64>,
    pub(super) payments: PaymentIndex,
}

impl BillingIndex {
    pub(super) fn add(&mut self, record: &BillingRecord) {
        self.by_buyer.insert((record.buyer, record.number));
        self.by_time.insert((record.buyer, record.counts_ms(), record.number));
        self.payments.add(record);
        match record.fact {
            Fact::Bought { .. } => drop(self.purchases.insert((record.lease, record.number))),
            Fact::Tokens(_) => drop(self.tokens.insert(record.number)),
            _ => {}
        }
    }

    pub(super) fn remove(&mut self, record: &BillingRecord) {
        self.by_buyer.remove(&(record.buyer, record.number));
        self.by_time.remove(&(record.buyer, record.counts_ms(), record.number));
        self.purchases.remove(&(record.lease, record.number));
        self.tokens.remove(&record.number);
        self.payments.remove(record);
    }
}
