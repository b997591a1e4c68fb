//! Checks that the event splitter loses no bytes, and finds the same events for any size of reads.

#![no_main]

use rowen_gateway::streams::sse::{Splitter, data};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let split = |size: usize| {
        let (mut splitter, mut events) = (Splitter::default(), Vec::new());
        for read in bytes.chunks(size) {
            splitter.push(read.to_vec().into());
            events.extend(std::iter::from_fn(|| splitter.next_event()));
        }
        assert_eq!(events.concat(), bytes[..bytes.len() - splitter.buffered_bytes()]);
        events
    };
    let events = split(usize::MAX);
    assert_eq!(events, split(1 + bytes.len() % 7));
    for event in events {
        assert!(data(&String::from_utf8_lossy(&event)).is_none_or(|data| !data.contains('\n')));
    }
});
