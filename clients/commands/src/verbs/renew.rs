//! `cert renew`, which is also the default renewal command of machines in a cluster with join tokens.
//!
//! A renewal keeps the start time, by which revocation applies, so a revoked certificate stays revoked. A node also
//! receives the current `ca.crt`.

use std::path::Path;

use anyhow::{Context as _, Result};
use rowen_api::v1::RenewCertificateRequest;
use rowen_client::{Client, Options};
use rowen_terminal::ClusterArgs;
use rowen_tls::{Authority, Certificate, DEFAULT_DAYS, KeyDir, SigningRequest};

/// Renews the certificate in `dir`: with the CA's key if the directory contains it, and otherwise through the cluster.
pub(super) async fn renew(cluster: &ClusterArgs, dir: &Path) -> Result<()> {
    let (keys, old) = (KeyDir(dir), Certificate::of_folder(dir)?);
    let signing_request = keys.signing_request()?;
    let new = if keys.has_authority_key() {
        let key = SigningRequest::from_pem(&signing_request)?;
        Authority::open(dir)?.sign(&key, &old.identity, old.issued_s, DEFAULT_DAYS)?
    } else {
        let known = [cluster.addr.clone(), keys.replicas()].concat();
        let addrs = if known.is_empty() { cluster.options().addrs } else { known };
        let mut client =
            Client::new(Options { addrs, tls: Some(dir.to_owned()), ..Options::default() });
        let answer = client.renew_certificate(RenewCertificateRequest { signing_request }).await?;
        if !answer.authority.is_empty() {
            keys.save_authority(&answer.authority)?;
        }
        answer.certificate
    };
    keys.save_certificate(&new)
}

/// The shell command that runs [`renew`] on the directory in `ROWEN_TLS`, and tries `servers` first.
pub(super) fn command(servers: &[String]) -> Result<String> {
    let quoted = |word: &str| format!("'{}'", word.replace('\'', r"'\''"));
    let exe = std::env::current_exe().context("cannot find the rowen executable")?;
    let flags: Vec<String> =
        servers.iter().map(|addr| format!(" --addr {}", quoted(addr))).collect();
    Ok(format!("{} cert renew \"$ROWEN_TLS\"{}", quoted(&exe.to_string_lossy()), flags.concat()))
}
