//! Answers to questions about the plan. Each replays a part of a planning cycle, or applies changes to a copy of the state, and changes
//! nothing.

pub(crate) mod dry_run;
pub(crate) mod explain;
pub(crate) mod inventory;
pub(crate) mod leases;
pub(crate) mod what_if;
