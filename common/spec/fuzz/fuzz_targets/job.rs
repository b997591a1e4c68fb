//! Fuzzes the parsing of job files.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rowen_spec::fuzz::job(bytes));
