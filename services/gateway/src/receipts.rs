//! A receipt for every billed request. A receipt never contains a prompt or an answer.
//!
//! A bill or a batch's commit puts each `receipt` in the `outbox`, and no request waits for more than that. The `archive`
//! moves the outbox to the store, and reads it back for the `api` and its `export`.

pub(crate) mod api;
pub(crate) mod archive;
mod export;
pub(crate) mod outbox;
pub(crate) mod query;
pub(crate) mod receipt;
