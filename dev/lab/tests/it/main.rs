//! Integration tests of the simulations.

#![expect(clippy::unwrap_used, reason = "test helpers fail the test by panicking")]

mod back_test;
mod engine;
mod frag;
mod guarantees;
mod harvest;
mod jobs;
mod queueing;
mod spans;
