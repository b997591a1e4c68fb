//! Tests that simulate hours or days of a cluster.

#![expect(clippy::unwrap_used, reason = "test helpers fail the test by panicking")]

mod balance;
mod frag;
mod guarantees;
mod harvest;
mod queueing;
mod spans;
