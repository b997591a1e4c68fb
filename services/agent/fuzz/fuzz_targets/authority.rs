//! Fuzzes the rewriting of the kubelet's request headers.

#![no_main]

libfuzzer_sys::fuzz_target!(|block: &[u8]| rowen_agent::replace_authority(&mut block.to_vec()));
