//! Fuzzes the parsing of the output of Slurm's commands.

#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| rowen_feeder::fuzz_guest(text));
