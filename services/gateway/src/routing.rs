//! Decides whose request runs next and on which instance, and sends it there.

pub(crate) mod attempts;
pub mod choice;
mod connection;
pub(crate) mod dispatch;
pub(crate) mod forward;
pub(crate) mod health;
pub(crate) mod inspector;
pub(crate) mod instance;
pub(crate) mod links;
pub(crate) mod listings;
pub(crate) mod place;
pub(crate) mod spare;
pub(crate) mod survey;
mod test_request;
pub(crate) mod tunnel;
pub(crate) mod turns;
