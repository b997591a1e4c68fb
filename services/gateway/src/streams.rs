//! Relays streamed answers, and continues an interrupted answer on another instance.

pub(crate) mod keep_alive;
pub(crate) mod pace;
pub(crate) mod relay;
mod resume;
pub(crate) mod source;
pub mod sse;
pub(crate) mod trace;
pub(crate) mod transcript;
