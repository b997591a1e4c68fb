//! The formats of cluster versions 1 and 2, which differ too much from the current types to be expressed with
//! [`crate::Since`]. Versions 3 and later use the current types.

pub(crate) mod frozen;
pub(crate) mod v1;
pub(crate) mod v2;
