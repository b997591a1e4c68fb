//! The local HTTP API for tasks: preemption notices, lists of replicas and relayed requests.

pub(crate) mod auth;
mod images;
pub(crate) mod notice;
pub(crate) mod relay;
mod replicas;
