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
mod leader;
mod maintenance;
mod market;
mod monitoring;
mod power;
mod problems;
mod questions;
mod rehearsal;
mod repairs;
mod replica;
mod serve;
mod server;
mod services;
mod storage;
#[cfg(test)]
mod test_replica;
#[cfg(test)]
mod tests;
mod what_if;

pub use auth::login::{GroupRole, Login, SignIn, SignedIn};
pub use config::{Config, Timing};
pub use consensus::{incarnation, peers::PeerCalls};
pub use core::{Answer, Core, Planner, Step, desired_tasks};
pub use monitoring::recent_log::RecentLog;
pub use repairs::RepairCommand;
pub use replica::{RunningReplica, SimulatedFeed, SimulatedStateMachine};
pub use serve::serve;
pub use storage::backup;
pub use storage::data_dir::{init, is_initialized, issuers, join};
pub use storage::keys::Passphrase;
pub use storage::replay::{Recorded, Replay, Story, recorded, replay};
pub use storage::restore::Restore;
pub use what_if::what_if;

/// Locks, even after a task panicked with the lock held. One request that fails must not make all others fail.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// `KIND-` and 128 random bits: the id of a client that sends one request to the log, however often it tries.
fn random_id(kind: &str) -> Result<String, getrandom::Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(format!("{kind}-{:032x}", u128::from_le_bytes(bytes)))
}
