//! The control plane, which runs as `rowen serve`. This crate wraps the IO-free [`Core`] with a replicated log, a
//! clock, the leader's loop, agent streams and the gRPC services.
//!
//! It contains no scheduling rules. The `state` crate defines the cluster state, `placement` makes scheduling
//! decisions, and `raft` stores the log.

mod accept;
mod account;
mod admission;
mod agents;
mod audit_delivery;
mod audit_outbox;
mod auth;
pub mod backup;
mod clock;
mod config;
mod connection_limits;
pub mod convert;
mod core;
mod data_folder;
mod endpoints;
mod hand_over;
mod hash_history;
mod hourly_backups;
mod http;
mod leader;
mod lease_events;
mod lease_keys;
mod liveness;
mod login;
mod market_warnings;
mod members;
mod metrics;
mod offers;
mod outside;
mod peers;
mod principal;
mod program;
mod push_filter;
mod read;
mod replay;
mod replica;
mod reports;
mod rights;
mod root_buyers;
mod secrets;
mod serve;
mod server;
mod services;
mod shared_settings;
mod ssh_key;
mod state_hashes;
mod state_machine;
#[cfg(test)]
mod test_replica;
#[cfg(test)]
mod tests;
mod timing;
mod upkeep;
mod versions;
mod what_if;

pub use config::{Config, Timing};
pub use core::{Answer, Core, Planner, Step, desired_tasks};
pub use data_folder::{init, join, restore};
pub use login::{GroupRole, Login, SignIn, SignedIn};
pub use peers::PeerCalls;
pub use replay::{Recorded, Replay, Story, recorded, replay};
pub use replica::{RunningReplica, SimulatedFeed, SimulatedStateMachine};
pub use serve::serve;
pub use services::job::ends::EndJson;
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
