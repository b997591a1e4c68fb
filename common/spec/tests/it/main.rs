//! Integration tests of the file and value parsers.

mod from_bytes;
mod properties;
mod requests;
