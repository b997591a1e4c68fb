//! Tests of the repository's scripts.

#![expect(clippy::unwrap_used, reason = "test helpers fail the test by panicking")]

mod invoice_check;
mod results;
mod stages;
