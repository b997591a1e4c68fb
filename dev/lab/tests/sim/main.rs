//! Tests that simulate hours or days of a cluster.

mod frag;
mod guarantees;
mod harvest;
mod queueing;
mod spans;
