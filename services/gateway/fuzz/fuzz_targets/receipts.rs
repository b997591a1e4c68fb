//! Checks that an accepted query for receipts selects a valid range.

#![no_main]

libfuzzer_sys::fuzz_target!(|query: &str| {
    if let Some(range) = rowen_gateway::preview::receipt_range(query) {
        assert!(range.start <= range.end);
    }
});
