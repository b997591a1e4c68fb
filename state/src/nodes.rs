//! Nodes: their stored form, health, pools and GPU allocations.

pub(crate) mod allocation;
pub(crate) mod changes;
pub(crate) mod health;
pub(crate) mod holds;
pub(crate) mod launch;
pub(crate) mod node;
pub(crate) mod pools;
pub(crate) mod sharing;
pub(crate) mod tasks;
pub(crate) mod witnesses;
