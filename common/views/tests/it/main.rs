//! Tests of the JSON views and their text.

#![expect(clippy::unwrap_used, reason = "test helpers fail the test by panicking")]

mod invoice;
mod schemas;
mod words;
