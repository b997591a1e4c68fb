//! Fuzzes the conversion of a Slurm site's configuration.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rowen_spec::fuzz::slurm_site(bytes));
