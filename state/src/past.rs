//! The formats of old cluster versions, and the rules that only their replay needs: the types of versions 1 and 2, the
//! text that versions 1 to 3 store, and their users and rolling updates.
//!
//! Versions 3 and later use the current types, with [`crate::model::Since`] on newer fields.

pub(crate) mod frozen;
pub(crate) mod rollouts;
#[cfg(test)]
pub(crate) mod schema;
pub(crate) mod stored;
pub(crate) mod text;
pub(crate) mod users;
pub(crate) mod v1;
pub(crate) mod v2;
pub(crate) mod words;
