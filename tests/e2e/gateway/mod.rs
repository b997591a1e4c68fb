//! Tests the gateway over real sockets, between a scripted engine and a scripted control plane.
//!
//! The end-to-end tests use the real control plane. These tests need to fail it, and the engines, at exact points.

mod cluster;
mod engine;
mod rig;

mod admission;
mod billing;
mod fairness;
mod forwarding;
mod health;
mod interruption;
mod limits;
mod llama_cpp;
mod marketplace;
mod metering;
mod receipts;
mod resources;
mod responses;
mod routing;
mod sites;
