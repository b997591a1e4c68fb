//! Queues and reservations, which divide the cluster among tenants.

pub(crate) mod cell;
pub(crate) mod guarantee;
pub(crate) mod policy;
pub(crate) mod queue;
pub(crate) mod reservation;
pub(crate) mod windows;
