//! Fuzzes the decoding of archive records.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rowen_state::fuzz::archive(bytes));
