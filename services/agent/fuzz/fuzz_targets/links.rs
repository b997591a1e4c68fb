//! Fuzzes the parsing of InfiniBand rates and port lists.

#![no_main]

use rowen_agent::links::{Ports, rate_mbps};

libfuzzer_sys::fuzz_target!(|text: &str| {
    assert_ne!(rate_mbps(text), Some(0));
    if let Ok(Ports::Listed(ports)) = text.parse() {
        assert!(ports.iter().all(|port| !port.to_string().contains('/')));
    }
});
