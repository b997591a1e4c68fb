//! Fuzzes the parsers of resource limits, and checks that formatting loses nothing.

#![no_main]

use rowen_session::limits::Limits;

libfuzzer_sys::fuzz_target!(|text: &str| {
    for limits in Limits::select(Some(text), |_| Some(1)).into_iter().chain([Limits::parse(text)]) {
        assert_eq!(Limits::parse(&limits.to_string()), limits);
    }
});
