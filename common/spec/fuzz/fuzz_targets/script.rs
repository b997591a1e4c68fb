//! Fuzzes the parsing of batch scripts.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rowen_spec::fuzz::script(bytes));
