//! The text of a join token: `rowen_join_PIN_SECRET@HOST:PORT,…`. Errors never quote the text, which is a secret.

use std::str::FromStr;

use anyhow::Context;
use hex::FromHex;
use sha2::{Digest, Sha256};

const PREFIX: &str = "rowen_join_";

/// Everything that a machine needs to find a cluster, verify it and join it.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The SHA-256 hash of the cluster's `ca.crt`.
    pin: [u8; 32],
    /// Proves that the machine may join. Send it only to a replica of the pinned CA.
    pub secret: [u8; 32],
    /// The addresses of the replicas when the token was created.
    pub replicas: Vec<String>,
}

impl JoinToken {
    /// A token for the cluster whose `ca.crt` contains `authority`.
    pub fn new(authority: &str, secret: [u8; 32], replicas: Vec<String>) -> JoinToken {
        JoinToken { pin: Sha256::digest(authority).into(), secret, replicas }
    }

    /// Whether `authority` is the `ca.crt` of the token's cluster.
    pub fn pins(&self, authority: &str) -> bool {
        Sha256::digest(authority)[..] == self.pin
    }

    /// The text of the token, including the secret.
    pub fn reveal(&self) -> String {
        let (pin, secret) = (hex::encode(self.pin), hex::encode(self.secret));
        format!("{PREFIX}{pin}_{secret}@{}", self.replicas.join(","))
    }
}

impl FromStr for JoinToken {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<JoinToken> {
        // A token is longer than a terminal's line, so a pasted copy may contain line breaks.
        let text: String = text.split_whitespace().collect();
        let fields = text.trim_matches(['"', '\'']).strip_prefix(PREFIX).with_context(|| {
            format!("a join token starts with {PREFIX}; create one with `rowen join-token create`")
        })?;
        parse(fields).context("the join token is incomplete or damaged; copy it again")
    }
}

fn parse(fields: &str) -> Option<JoinToken> {
    let (pin, rest) = fields.split_once('_')?;
    let (secret, replicas) = rest.split_once('@')?;
    let address = |addr: &str| {
        let (host, port) = addr.rsplit_once(':')?;
        let is_host =
            host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-:[]".contains(&byte));
        (is_host && !host.is_empty() && port.parse::<u16>().is_ok()).then(|| addr.to_owned())
    };
    Some(JoinToken {
        pin: FromHex::from_hex(pin).ok()?,
        secret: FromHex::from_hex(secret).ok()?,
        replicas: replicas.split(',').map(address).collect::<Option<_>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_pasting_and_a_lost_character_is_noticed() {
        for seed in 0..8_u8 {
            let replicas = vec![format!("c{seed}.example.com:7077"), "[::1]:7078".into()];
            let token = JoinToken::new("ca", Sha256::digest([seed]).into(), replicas);
            assert!(token.pins("ca") && !token.pins("ca\nanother ca"));
            let text = token.reveal();
            for at in 0..text.len() {
                let (start, end) = text.split_at(at);
                assert!(format!(" \"{start}\r\n{end}\"\n").parse::<JoinToken>().unwrap() == token);
                let is_rejected = format!("{start}{}", &end[1..]).parse::<JoinToken>().is_err();
                assert!(is_rejected || start.contains('@'), "{at}");
            }
        }
    }
}
