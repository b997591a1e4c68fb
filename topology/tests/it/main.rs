//! Integration tests of the fabric model and its importers.

#![expect(clippy::unwrap_used, reason = "test helpers fail the test by panicking")]

mod capacity;
mod drawings;
mod hostlist;
mod ibsim;
mod import;
mod inventory;
mod naive;
mod names;
mod scale;
mod support;
mod tools;
