//! Checks that a runner can parse exactly the requests that an accepted input file was counted to have.

#![no_main]

use rowen_gateway::batches::input::{Validator, lines, parse};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut validator = Validator::default();
    if let Ok(summary) = validator.push(bytes).and_then(|()| validator.finish()) {
        let requests: Vec<_> = lines(bytes).filter(|line| !line.is_empty()).map(parse).collect();
        assert!(requests.len() == summary.lines as usize && requests.iter().all(Result::is_ok));
    }
});
