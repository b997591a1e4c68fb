//! Fuzzes the parsing of a snapshot file and its header.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rowen_raft::fuzz::snapshot(bytes));
