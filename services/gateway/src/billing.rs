//! Admits requests within their limits and funds, counts their tokens, and reports the use to the cluster.

pub(crate) mod admission;
pub(crate) mod bill;
pub(crate) mod funds;
pub(crate) mod ledger;
pub(crate) mod limits;
pub(crate) mod meter;
pub(crate) mod paid;
pub(crate) mod recount;
pub(crate) mod reports;
pub(crate) mod size;
pub(crate) mod spool;
pub(crate) mod tariff;
pub(crate) mod usage;
