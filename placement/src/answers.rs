//! Read-only queries about scheduling. Each query replays part of a planning cycle or applies changes to a copy of the
//! state.

pub(crate) mod dry_run;
pub(crate) mod explain;
pub(crate) mod inventory;
pub(crate) mod leases;
pub(crate) mod what_if;
