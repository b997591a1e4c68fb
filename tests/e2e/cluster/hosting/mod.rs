//! Tests hosted models with real replicas, agents and gateways. The engine is `rowen sim engine`.

mod access;
mod accounts;
mod batches;
mod billing;
pub(super) mod fixture;
mod limits;
mod outages;
mod private_files;
mod rollouts;
mod scaling;
mod sites;
mod streams;
mod teams;
