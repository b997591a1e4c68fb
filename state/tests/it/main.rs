//! Integration tests of the state machine. `fuzz` and `scripts` need their own allocator and harness.

#![expect(clippy::unwrap_used, reason = "test helpers fail the test by panicking")]

mod join;
mod records;
mod requests;
mod words;
