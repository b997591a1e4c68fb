//! Transfers chunks of cache entries between agents. See `docs/designs/0026-warm-starts.md`.

pub(super) mod route;
pub(super) mod server;
pub(super) mod throttle;
pub(super) mod wire;
