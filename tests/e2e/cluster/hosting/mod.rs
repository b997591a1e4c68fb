//! Tests hosted models with real replicas, agents and gateways. The engine is `rowen sim engine`.

mod access;
mod batches;
mod billing;
pub(super) mod fixture;
mod limits;
mod private_files;
mod streams;
