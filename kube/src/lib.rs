//! Schedules Kubernetes pods in Rowen's queues.
//!
//! Each round compares the pods in Kubernetes with the jobs in Rowen, and derives the next writes to both. Only `shell`
//! performs I/O. Nothing is stored here, because Rowen's log records which pod may use which GPUs.

mod claims;
mod config;
mod constraints;
mod demand;
mod groups;
mod nodes;
mod objects;
mod owners;
mod plan;
mod pod;
pub mod quantity;
mod quotas;
mod request;
mod selector;
mod shell;
mod taints;
#[cfg(test)]
mod tests;
mod volumes;

pub use config::Config;
pub use shell::run;
