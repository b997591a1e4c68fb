//! The *feeder*: the daemon behind `rowen guest`, which serves models on the idle nodes of a Slurm cluster.
//!
//! It submits Slurm jobs that run agents, withdraws those that are in the way, and can supervise a replica and a
//! gateway. It never parses a command line, and never places a task. Start reading at `process.rs`.

mod accounting;
mod check;
mod config;
mod control;
mod directory;
mod environment;
mod feeder;
mod fuzz;
mod jobs;
mod launch;
mod offers;
mod partition;
mod process;
mod remove;
mod services;
mod slurm;
mod snapshot;
#[cfg(test)]
mod tests;
mod waits;
mod way;

pub use crate::{
    check::{check, validate},
    config::Config,
    control::{restart, stop},
    directory::private_dir,
    environment::variable_name,
    feeder::UNLIMITED,
    fuzz::fuzz_guest,
    partition::{Partition, Unprepared},
    process::{Shell, run},
    remove::remove,
    slurm::Slurm,
};
