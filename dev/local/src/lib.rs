//! Local clusters of real processes with simulated GPUs. `rowen dev` keeps such a cluster running, while the demo and
//! the benchmarks kill parts of theirs.
//!
//! [`Cluster`] has one control plane replica, and [`Group`] has several. Both can have any number of [`Gateway`]s. All
//! of a cluster's processes stop when the process that started it exits, whether by return, panic, Ctrl-C or SIGKILL.
//! Only the control plane decides which tasks run; [`Rpc`] calls it like any other client.

mod cluster;
mod config;
pub mod fabric;
mod gateway;
mod guard;
mod interrupt;
pub mod journal;
mod ports;
mod process;
mod replicas;
mod rpc;
mod sweep;

pub use cluster::{Cluster, Options};
pub use config::Timing;
pub use gateway::Gateway;
pub use guard::run as guard;
pub use interrupt::interrupted;
pub use ports::{free_address, free_addresses};
pub use replicas::Group;
pub use rpc::{Rpc, ended};
