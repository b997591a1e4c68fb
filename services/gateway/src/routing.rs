//! Decides whose request runs next and on which instance. No module here reads a clock or sends a request.

pub mod choice;
pub(crate) mod spare;
pub(crate) mod speed;
pub(crate) mod turns;
