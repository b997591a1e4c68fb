//! The control plane's side of hosted models: the catalog that gateways watch, the rate limits and demand that the
//! leader keeps in memory, and the secrets of new API keys.

pub(crate) mod batches;
pub(crate) mod buckets;
pub(crate) mod catalog;
mod failed;
pub(crate) mod gateways;
mod holdings;
mod instances;
pub(crate) mod key_secrets;
pub(crate) mod models;
pub(crate) mod price_warnings;
pub(crate) mod sites;
mod traffic;
