//! End-to-end tests with the real binary, real processes and a real disk.
//!
//! Each test runs `rowen` as a user would, and checks its output, its exit code and /proc. The tests run in parallel
//! with separate ports and directories; `slots.rs` limits the concurrency. Tests that saturate the CPU are in
//! `tests/long`.
//!
//! `agent`, `gateway` and `raft` test one component each. They are in this executable because they also wait for timers,
//! and Cargo runs only one executable at a time.

#![expect(clippy::unwrap_used, reason = "tests, and what only they use")]

mod agent;
mod agent_restart;
mod cached_files;
mod calendar;
mod cluster;
mod contexts;
mod demo;
mod demo_report;
mod dev_env;
mod dev_gateway;
mod fractions;
mod gateway;
mod harvest;
mod health;
mod jobs;
mod links;
mod power;
mod queues;
mod raft;
mod resume;
mod rig;
mod serving;
mod shapes;
mod slots;
mod slurm_import;
mod steering;
mod traces;
