//! Fuzzes log replay with well-formed records that have arbitrary content.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rowen_raft::fuzz::wal_segment(bytes));
