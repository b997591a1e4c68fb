//! Encrypts secrets before they enter the log, and decrypts them for the agents that launch tasks.
//!
//! The operator provides the key to every replica as a file. Logs and snapshots never contain the key, and a backup
//! contains it only encrypted. AES-256-GCM binds each value to its owner and name.

use std::{collections::BTreeMap, fs};

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use rowen_state::{
    Cluster,
    scheduler::secrets::{SecretId, SecretRefs},
};
use sha2::{Digest, Sha256};

use crate::config::Config;

/// A key file with fewer bytes would be a password.
const LEAST_BYTES: usize = 32;
const MAKE_ONE: &str =
    "make one with `head -c 32 /dev/urandom | base64`, the same for all replicas";

/// The key of a cluster's secrets.
pub(crate) struct Key(RandomizedNonceKey);

impl Key {
    /// Reads the key anew each time, so that a missing file can be brought without a restart.
    pub(crate) fn read(config: &Config) -> Result<Key, String> {
        let Some(file) = &config.secret_key else {
            return Err(format!(
                "the configuration of the leader names no `secret_key` file; {MAKE_ONE}"
            ));
        };
        let bytes = fs::read(file);
        Key::of(
            &bytes
                .map_err(|error| format!("secret_key: cannot read {}: {error}", file.display()))?,
        )
    }

    fn of(file: &[u8]) -> Result<Key, String> {
        // An editor or a copy may add a line end.
        let bytes = file.trim_ascii();
        if bytes.len() < LEAST_BYTES {
            return Err(format!(
                "secret_key: the file has fewer than {LEAST_BYTES} bytes; {MAKE_ONE}"
            ));
        }
        let key = RandomizedNonceKey::new(&AES_256_GCM, &Sha256::digest(bytes));
        Ok(Key(key.expect("a SHA-256 digest has the length of the key")))
    }

    /// The encrypted value, with its nonce at the end.
    pub(crate) fn seal(&self, id: &SecretId, value: &str) -> Vec<u8> {
        let mut sealed = value.as_bytes().to_vec();
        let nonce = self.0.seal_in_place_append_tag(bound_to(id), &mut sealed);
        sealed.extend(nonce.expect("the value is short").as_ref());
        sealed
    }

    /// The value of a secret, or why a task cannot have it.
    pub(crate) fn value(&self, view: &Cluster, id: &SecretId) -> Result<String, String> {
        let name = &id.name;
        let secret = view.secret(id).ok_or(format!("secret {name} was removed; set it again"))?;
        let wrong = format!(
            "secret {name} was set with another `secret_key` than the leader has; set it again"
        );
        let open = |id: &SecretId| self.open(id, &secret.sealed);
        open(id).or_else(|| open(&id.before_upgrade()?)).ok_or(wrong)
    }

    fn open(&self, id: &SecretId, sealed: &[u8]) -> Option<String> {
        let (text, nonce) = sealed.split_last_chunk::<NONCE_LEN>()?;
        let mut text = text.to_vec();
        let value = self.0.open_in_place(Nonce::from(nonce), bound_to(id), &mut text).ok()?;
        String::from_utf8(value.to_vec()).ok()
    }
}

fn bound_to(id: &SecretId) -> Aad<Vec<u8>> {
    Aad::from(format!("{}\0{}", id.owner, id.name).into_bytes())
}

/// The values of a task's secrets by variable, or why the task cannot have them.
pub(crate) fn values(
    config: &Config,
    view: &Cluster,
    refs: &SecretRefs,
) -> Result<BTreeMap<String, String>, String> {
    let key = Key::read(config)?;
    refs.ids().map(|(variable, id)| Ok((variable.clone(), key.value(view, &id)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_opens_only_with_its_key_and_under_its_name() {
        let id = |owner: &str| SecretId { owner: owner.into(), name: "hf".into() };
        let key = |text: String| Key::of(text.as_bytes()).unwrap();
        let sealed = key("k".repeat(32)).seal(&id("user/ann"), "hunter2");
        assert!(!sealed.windows(7).any(|bytes| bytes == b"hunter2"));
        let same = key("k".repeat(32) + "\r\n");
        assert_eq!(same.open(&id("user/ann"), &sealed).as_deref(), Some("hunter2"));
        assert_eq!(same.open(&id("user/bob"), &sealed), None);
        assert_eq!(same.open(&id("user/ann"), &sealed[..5]), None);
        assert_eq!(key("l".repeat(32)).open(&id("user/ann"), &sealed), None);
        assert_ne!(same.seal(&id("user/ann"), "hunter2"), sealed, "each has a nonce of its own");
        assert!(Key::of(b"password").is_err());
    }
}
