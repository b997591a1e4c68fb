//! Models cluster capacity: the nodes of the state view, a plan's tentative changes to them, and counts derived from
//! both.

pub(crate) mod census;
pub(crate) mod cost_bounds;
pub(crate) mod counts;
pub(crate) mod domains;
pub(crate) mod draft;
pub(crate) mod groups;
pub(crate) mod leftover;
pub(crate) mod node;
pub(crate) mod occupant;
pub(crate) mod open;
pub(crate) mod overlay;
pub(crate) mod sparse;
