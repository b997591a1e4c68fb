//! Fuzzes the parsing of isolation results and environment files.

#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| rowen::fuzz_doctor(text));
