//! Frozen parts of old cluster versions: the types of versions 1 and 2, and the text that versions 1 to 3 store.
//!
//! Versions 3 and later use the current types, with [`crate::Since`] on newer fields.

pub(crate) mod frozen;
pub(crate) mod text;
pub(crate) mod v1;
pub(crate) mod v2;
