//! Read-only queries about scheduling. Each query replays part of a planning cycle or applies changes to a copy of the
//! state. It reuses the backfill reservations of its [`Basis`](crate::Basis), which are the expensive part of a cycle.

pub(crate) mod dry_run;
pub(crate) mod explain;
pub(crate) mod inventory;
pub(crate) mod leases;
pub(crate) mod what_if;
