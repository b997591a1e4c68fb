//! The control plane, which runs as `rowen serve`. This crate wraps the IO-free [`Core`] with a replicated log, a
//! clock, the leader's loop, agent streams and the gRPC services.
//!
//! It contains no scheduling rules. The `state` crate defines the cluster state, `placement` makes scheduling
//! decisions, and `raft` stores the log.

mod accept;
mod audit;
mod auth;
mod batches;
mod config;
mod consensus;
mod console;
pub mod convert;
mod core;
mod goodput;
mod guests;
mod hooks;
mod hosting;
mod http;
mod idempotency;
mod identity;
mod leader;
mod ledger;
mod market;
mod monitoring;
mod mutex;
mod power;
mod problem_kind;
mod problems;
mod questions;
mod rehearsal;
pub mod releases;
mod replica;
mod secrets;
mod serve;
mod server;
mod services;
mod storage;
mod system_time;
#[cfg(test)]
mod test_replica;
#[cfg(test)]
mod tests;
mod what_if;

pub use config::{Config, Timing};
pub use consensus::{incarnation, peers::PeerCalls};
pub use core::{Answer, Core, Planner, Step, desired_tasks};
pub use goodput::job::CHECKPOINT_WRITE_MS;
pub use hooks::repairs::RepairCommand;
#[doc(hidden)]
pub use hosting::gateways::Gateways;
pub use identity::login::{GroupRole, Login, SignIn, SignedIn};
pub use monitoring::recent_log::RecentLog;
pub use replica::{RunningReplica, SimulatedFeed, SimulatedStateMachine};
pub use serve::serve;
pub use storage::backup;
pub use storage::data_dir::{init, is_initialized, issuers, join};
pub use storage::keys::Passphrase;
pub use storage::replay::{Recorded, Replay, Story, recorded, replay};
pub use storage::restore::Restore;
pub use what_if::what_if;
