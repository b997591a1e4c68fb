//! Decides whose request runs next and on which instance, and sends it there.

pub mod choice;
mod connection;
pub(crate) mod dispatch;
pub(crate) mod forward;
pub(crate) mod instance;
pub(crate) mod listings;
pub(crate) mod place;
pub(crate) mod spare;
pub(crate) mod survey;
pub(crate) mod turns;
