//! End to end: the real binary, real processes, a real disk.
//!
//! Every test runs `rowen` as a person would, and looks at what it prints, at its exit code and at /proc. The tests
//! run in parallel, each with its own ports and directories; `slots.rs` limits how many.

#![expect(clippy::unwrap_used, reason = "tests, and what only they use")]

mod agent_restart;
mod bench_jobs;
mod calendar;
mod cluster;
mod demo;
mod fractions;
mod harvest;
mod health;
mod jobs;
mod logs;
mod queues;
mod resume;
mod rig;
mod serving;
mod shapes;
mod slots;
mod steering;
mod traces;
