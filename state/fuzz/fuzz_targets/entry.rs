//! Fuzzes the decoding of log entries.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rowen_state::fuzz::entry(bytes));
