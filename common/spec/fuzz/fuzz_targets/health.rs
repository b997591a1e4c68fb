//! Fuzzes the parsing of health files.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rowen_spec::fuzz::health(bytes));
