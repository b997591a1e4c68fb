//! Integration tests of the agent and the shim, with real processes.

mod containers;
mod daemon;
mod devices;
mod guard;
mod nvml;
mod shim;
mod task;
