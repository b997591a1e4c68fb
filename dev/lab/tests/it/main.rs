//! Integration tests of the simulations.

mod back_test;
mod engine;
mod jobs;
