//! The replicated state machine: the complete state of a cluster, and the only code that changes it.
//!
//! This crate defines the commands, [`Cluster::apply`], the ledger, [`Cluster::verify`] and snapshots. It never reads a
//! clock, generates a random number, uses floating point or iterates in hash order, so the same log always produces the
//! same state hash on every replica.
//!
//! The top-level modules form layers. From the bottom, the main ones are [`model`], [`scheduler`], [`access`],
//! [`commerce`], `past` and `apply`.
//!
//! `planted(Bug::…)` enables a bug that the chaos tests inject deliberately. In a normal build, it is the constant
//! `false`.

pub mod access;
mod apply;
pub mod audit;
pub mod cluster;
pub mod command;
pub mod commerce;
#[doc(hidden)]
pub mod fuzz;
pub mod messages;
pub mod model;
mod past;
mod restore;
pub mod scheduler;
pub mod snapshot;
pub mod verify;

pub use cluster::Cluster;
