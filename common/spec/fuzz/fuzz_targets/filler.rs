//! Fuzzes the parsing of filler files.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rowen_spec::fuzz::filler(bytes));
