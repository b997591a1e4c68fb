//! The local HTTP API for tasks: preemption notices and relayed requests.

pub(crate) mod auth;
pub(crate) mod notice;
pub(crate) mod relay;
