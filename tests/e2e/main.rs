//! End to end: the real binary, real processes, a real disk.
//!
//! Every test runs `rowen` as a person would, and looks at what it prints, at its exit code and at /proc. The tests
//! link nothing of Rowen. They run one at a time, because each fills the machine.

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
mod steering;
mod traces;
