//! Pictures in SVG. They have no inline styles, which the content security policy forbids.

pub(crate) mod charts;
pub(crate) mod fabric;
pub(crate) mod plots;
