//! Checks that any text is either rejected, or read as a token that can be written and read again.
#![no_main]

use rowen_tls::JoinToken;

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Ok(token) = text.parse::<JoinToken>() {
        assert!(token.reveal().parse().ok() == Some(token));
    }
});
