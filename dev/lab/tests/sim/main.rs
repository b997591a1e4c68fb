//! Tests that simulate hours or days of a cluster.

#[cfg(test)]
mod balance;
mod frag;
mod guarantees;
mod harvest;
mod queueing;
mod spans;
