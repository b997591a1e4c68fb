//! Fuzzes the parsing of the output of health checks.

#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| rowen_agent::fuzz_check_output(text));
