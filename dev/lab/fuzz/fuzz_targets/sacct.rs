//! Fuzzes the parsing of accounting exports.

#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Ok(accounting) = rowen_lab::sim::read_accounting(text) {
        assert!(accounting.runs.iter().all(|run| run.gpus > 0 && run.ready_ms <= run.start_ms));
    }
});
