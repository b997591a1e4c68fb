//! What can be leased: quotes for a buyer who asks, and offers for all.

pub(crate) mod offers;
pub(crate) mod quote;
mod stock;
