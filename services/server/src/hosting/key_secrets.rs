//! Generates the secrets of API keys, and remembers them briefly so that a retried request gets the same secret.
//!
//! The secrets are random and stay in this replica's memory. Deriving them from the request would also survive a leader
//! change, but anyone who can read a backup could then compute every key.

use std::collections::VecDeque;

use rowen_state::access::SecretHash;
use sha2::{Digest as _, Sha256};

const PREFIX: &str = "sk-rowen-";
const KEEP_MS: u64 = 60_000;
const MAX_KEPT: usize = 4_096;

/// The secret of an API key. It does not implement `Debug`, so that it cannot be logged by accident.
#[derive(Clone)]
pub(crate) struct KeySecret {
    pub(crate) text: String,
    pub(crate) sha256: SecretHash,
}

impl KeySecret {
    /// The last four characters, which help users to recognize a key.
    pub(crate) fn hint(&self) -> String {
        self.text[self.text.len() - 4..].to_owned()
    }
}

/// The most recent secrets, each with the time at which it was generated.
#[derive(Default)]
pub(crate) struct KeySecrets(VecDeque<(u64, KeySecret)>);

impl KeySecrets {
    /// Generates a secret from 192 random bits.
    pub(crate) fn generate(&mut self, now_ms: u64) -> Result<KeySecret, getrandom::Error> {
        let mut bytes = [0; 24];
        getrandom::fill(&mut bytes)?;
        let text = format!("{PREFIX}{}", hex::encode(bytes));
        let secret = KeySecret { sha256: Sha256::digest(&text).into(), text };
        if self.0.len() == MAX_KEPT {
            self.0.pop_front();
        }
        self.0.push_back((now_ms, secret.clone()));
        Ok(secret)
    }

    /// The recent secret that has this hash.
    pub(crate) fn find(&self, sha256: &SecretHash) -> Option<KeySecret> {
        self.0.iter().rev().map(|(_, secret)| secret).find(|one| one.sha256 == *sha256).cloned()
    }

    /// Forgets the secret of a key that was not created.
    pub(crate) fn forget(&mut self, sha256: &SecretHash) {
        self.0.retain(|(_, secret)| secret.sha256 != *sha256);
    }

    /// Forgets the secrets that are more than a minute old.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|(at_ms, _)| now_ms < at_ms + KEEP_MS);
    }
}
