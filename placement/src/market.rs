//! Finds capacity to lease, as quotes for a specific buyer and as offers for all buyers.

pub(crate) mod offers;
pub(crate) mod quote;
mod stock;
