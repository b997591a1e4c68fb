//! Tests hosted models with real replicas, agents and gateways. The engine is `rowen sim engine`.

mod access;
mod batches;
mod billing;
#[expect(dead_code, reason = "`tests/long` uses the rest of the fixture")]
pub(super) mod fixture;
mod limits;
mod private_files;
mod streams;
mod teams;
