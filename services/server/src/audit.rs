//! Audit events that have no log entry of their own.

pub(crate) mod delivery;
pub(crate) mod outbox;
