//! Integration tests of the agent and the shim, with real processes.

#![expect(clippy::unwrap_used, reason = "test helpers fail the test by panicking")]

mod agent;
mod containers;
mod devices;
mod guard;
mod nvml;
mod shim;
mod skip;
mod task;
