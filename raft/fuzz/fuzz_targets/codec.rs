//! Fuzzes the decoding of record bodies.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rowen_raft::fuzz::codec(bytes));
