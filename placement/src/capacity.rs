//! What there is: the nodes of the view with a plan's moves on top, and what can be counted on them.

pub(crate) mod census;
pub(crate) mod cost_bounds;
pub(crate) mod counts;
pub(crate) mod domains;
pub(crate) mod draft;
pub(crate) mod groups;
pub(crate) mod leftover;
pub(crate) mod node;
pub(crate) mod occupant;
pub(crate) mod overlay;
pub(crate) mod sparse;
