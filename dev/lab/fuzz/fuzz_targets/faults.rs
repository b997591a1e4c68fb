//! Fuzzes the parsing of fault traces.

#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Ok(faults) = rowen_lab::sim::read_faults(text) {
        assert!(faults.changes.is_sorted_by_key(|change| change.at_ms));
        assert!(faults.changes.iter().all(|change| change.node < faults.nodes));
    }
});
