//! Reads and writes the TLS directory of a machine that joins with a token. It never contacts the cluster.

use std::{fs, path::Path};

use anyhow::Context;
use rcgen::{CertificateParams, KeyPair};

use crate::{
    authority::{CA_KEY_FILE, write, write_secret},
    credentials::{CA_FILE, KEY_FILE},
    identity::CERTIFICATE_FILE,
};

/// Lists the addresses of the replicas, one per line.
const REPLICAS_FILE: &str = "replicas";

/// A directory of credentials. Each file is replaced atomically.
#[derive(Clone, Copy, Debug)]
pub struct KeyDir<'a>(pub &'a Path);

impl KeyDir<'_> {
    /// A PKCS #10 request for `tls.key`. A missing key is created and saved first, so that a machine that crashes while
    /// it joins can still prove that its name belongs to it.
    pub fn signing_request(self) -> anyhow::Result<String> {
        let path = self.0.join(KEY_FILE);
        if !path.exists() {
            write_secret(&path, &crate::authority::new_key()?.serialize_pem())?;
        }
        let cannot = || format!("cannot read a key from {}", path.display());
        let key = KeyPair::from_pem(&fs::read_to_string(&path).with_context(cannot)?)
            .with_context(cannot)?;
        Ok(CertificateParams::default().serialize_request(&key)?.pem()?)
    }

    /// Writes `tls.crt`.
    pub fn save_certificate(self, pem: &str) -> anyhow::Result<()> {
        write(&self.0.join(CERTIFICATE_FILE), pem)
    }

    /// The contents of `ca.crt`, if it exists.
    pub fn authority(self) -> Option<String> {
        fs::read_to_string(self.0.join(CA_FILE)).ok()
    }

    /// Writes `ca.crt`.
    pub fn save_authority(self, pem: &str) -> anyhow::Result<()> {
        write(&self.0.join(CA_FILE), pem)
    }

    /// Whether the directory contains `ca.key`.
    pub fn has_authority_key(self) -> bool {
        self.0.join(CA_KEY_FILE).exists()
    }

    /// Writes `ca.key`.
    pub fn save_authority_key(self, pem: &str) -> anyhow::Result<()> {
        write_secret(&self.0.join(CA_KEY_FILE), pem)
    }

    /// The last known addresses of the replicas. Empty unless this node has joined with a token.
    pub fn replicas(self) -> Vec<String> {
        let text = fs::read_to_string(self.0.join(REPLICAS_FILE)).unwrap_or_default();
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// Saves the addresses of the replicas for the next start.
    pub fn save_replicas(self, addrs: &[String]) -> anyhow::Result<()> {
        write(&self.0.join(REPLICAS_FILE), &(addrs.join("\n") + "\n"))
    }
}
