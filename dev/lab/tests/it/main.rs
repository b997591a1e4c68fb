//! Integration tests of the simulations.

mod back_test;
mod engine;
mod frag;
mod guarantees;
mod harvest;
mod jobs;
mod queueing;
mod spans;
