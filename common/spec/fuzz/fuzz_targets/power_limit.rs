//! Fuzzes the request that sets a power limit.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rowen_spec::fuzz::power_limit(bytes));
