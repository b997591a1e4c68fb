//! The layer that sells idle capacity: leases, GPU-hours, hosted models and batches, with their buyers and bills.
//!
//! [`Commerce`] has the tables. A function that also needs the scheduler takes the whole [`Cluster`](crate::Cluster).

pub mod batches;
pub mod hosting;
pub mod market;
pub mod members;
pub mod partitions;

use std::sync::Arc;

use crate::{
    commerce::{
        hosting::{Hosted, KeyIndex},
        market::{BillingRecord, Buyer, Lease, Market, promises::Listed, store::StoredMonth},
        partitions::Partitions,
    },
    model::{BuyerId, LeaseId, Table},
};

/// The tables of all that is sold, and their indexes.
#[derive(Clone, Debug)]
pub struct Commerce {
    pub(crate) market: Arc<Market>,
    pub(crate) buyers: Table<BuyerId, Buyer>,
    pub(crate) leases: Table<LeaseId, Lease>,
    pub(crate) billing: Table<u64, BillingRecord>,
    /// The token records in the billing store, by the start of their month.
    pub(crate) stored_months: Table<u64, StoredMonth>,
    pub(crate) hosted: Hosted,
    pub(crate) partitions: Partitions,
    /// This field and those below are derived, so snapshots do not have them.
    pub(crate) listed: Listed,
    pub(crate) key_index: KeyIndex,
    pub(crate) market_hash: u128,
}

impl Commerce {
    pub(crate) fn empty(version: u32) -> Self {
        Commerce {
            market: Arc::default(),
            buyers: Table::new(12),
            leases: Table::new(13),
            billing: Table::new(14),
            stored_months: Table::new(30),
            hosted: Hosted::new(),
            partitions: Partitions::from_rows(Default::default(), version),
            listed: Listed::default(),
            key_index: KeyIndex::default(),
            market_hash: Market::default().hash(version),
        }
    }

    /// The InfiniBand partitions.
    pub fn partitions(&self) -> &Partitions {
        &self.partitions
    }

    /// Recomputes the market's part of the state hash.
    pub(crate) fn rehash(&mut self, version: u32) {
        self.market_hash = self.market.hash(version);
    }
}
