//! Integration tests of the file and value parsers.

#![expect(clippy::unwrap_used, reason = "test helpers fail the test by panicking")]

mod from_bytes;
mod properties;
