//! Derives keys from the market's secret: the signatures of quotes, the SSH keys of leases, the keys of inference
//! engines, the salts of their prompt caches, and the keys of stored Responses.
//!
//! Every replica derives the same keys, so they survive a change of leader and are not stored. After an operator has
//! replaced the secret, an earlier one is used only where a new key would break something that exists.

use aws_lc_rs::{
    hmac,
    signature::{Ed25519KeyPair, KeyPair},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use rowen_state::{Cluster, commerce::market::Lease, scheduler::nodes::Allocation};

const KIND: &str = "ssh-ed25519";
/// Stored Responses stay readable for this many replacements of the secret.
const FORMER_RESPONSES_KEYS: usize = 8;

/// The bearer token that the engine of a served instance requires. The epoch distinguishes allocations that get the same
/// ID after a restore.
pub(crate) fn engine_key(view: &Cluster, instance: &Allocation) -> Option<String> {
    let (id, epoch) = (instance.id.0, instance.epoch);
    let purpose = format!("engine key {id} {} {}", epoch.incarnation, epoch.index);
    derive_from(view, view.commerce().market().secret_number_of(instance.id), &purpose)
        .map(hex::encode)
}

/// The value that separates a tenant's prompt cache from those of other tenants.
pub(crate) fn cache_salt(view: &Cluster, tenant: &str) -> Option<String> {
    derive(view, &format!("cache salt {tenant}")).map(hex::encode)
}

/// A tenant, after the number of times that it has deleted its stored Responses.
type ResponsesOwner<'a> = (u32, &'a str);

/// The key with which gateways encrypt a tenant's stored Responses. Unlike the cache salt, it never reaches an engine.
pub(crate) fn responses_key(view: &Cluster, owner: ResponsesOwner<'_>) -> Option<Vec<u8>> {
    responses_key_from(view, view.commerce().market().secret_number(), owner)
}

/// The keys that gateways use only to read Responses, newest first.
pub(crate) fn former_responses_keys(view: &Cluster, owner: ResponsesOwner<'_>) -> Vec<Vec<u8>> {
    let numbers = (0..view.commerce().market().secret_number()).rev().take(FORMER_RESPONSES_KEYS);
    numbers.filter_map(|number| responses_key_from(view, number, owner)).collect()
}

fn responses_key_from(view: &Cluster, secret: u32, owner: ResponsesOwner<'_>) -> Option<Vec<u8>> {
    let purpose = format!("stored responses {} {}", owner.0, owner.1);
    derive_from(view, secret, &purpose).map(|tag| tag.as_ref().to_vec())
}

/// The cluster's name in the identity of its batch store. It grants no access, and must never change.
pub(crate) fn store_owner(view: &Cluster) -> Option<String> {
    derive_from(view, 0, "batch store").map(|tag| hex::encode(&tag.as_ref()[..8]))
}

fn derive(view: &Cluster, purpose: &str) -> Option<hmac::Tag> {
    derive_from(view, view.commerce().market().secret_number(), purpose)
}

/// `secret` is the number of a current or replaced secret.
fn derive_from(view: &Cluster, secret: u32, purpose: &str) -> Option<hmac::Tag> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, view.commerce().market().numbered_secret(secret)?);
    Some(hmac::sign(&key, purpose.as_bytes()))
}

/// Appends a signature to the text of a quote. Until the market has a secret, the text stays as it is.
pub(crate) fn sign_quote(view: &Cluster, text: &str) -> String {
    let Some(tag) = derive(view, &format!("quote {text}")) else { return text.to_owned() };
    format!("{text}.{}", hex::encode(&tag.as_ref()[..12]))
}

/// Removes the signature from a quote. `None`: this cluster did not issue the quote.
pub(crate) fn verify_quote<'q>(view: &Cluster, quote: &'q str) -> Option<&'q str> {
    let text =
        if view.commerce().market().secret.is_some() { quote.rsplit_once('.')?.0 } else { quote };
    let expected = sign_quote(view, text);
    aws_lc_rs::constant_time::verify_slices_are_equal(expected.as_bytes(), quote.as_bytes())
        .ok()?;
    Some(text)
}

/// An Ed25519 key pair in OpenSSH's formats.
pub(crate) struct SshKey {
    seed: hmac::Tag,
    public: Vec<u8>,
}

impl SshKey {
    /// The host key of all nodes of a lease.
    pub(crate) fn host(view: &Cluster, lease: &Lease) -> Option<SshKey> {
        SshKey::derive(view, lease.secrets.host_secret, &format!("host key {}", lease.original()))
    }

    /// The key with which the nodes of a lease log in to each other.
    pub(crate) fn peer(view: &Cluster, lease: &Lease) -> Option<SshKey> {
        let purpose = match lease.secrets.peer_replacements {
            0 => format!("peer key {}", lease.original()),
            count => format!("peer key {} {count}", lease.original()),
        };
        SshKey::derive(view, lease.secrets.peer_secret, &purpose)
    }

    fn derive(view: &Cluster, secret: u32, purpose: &str) -> Option<SshKey> {
        let seed = derive_from(view, secret, purpose)?;
        let pair =
            Ed25519KeyPair::from_seed_unchecked(seed.as_ref()).expect("the seed has 32 bytes");
        Some(SshKey { seed, public: pair.public_key().as_ref().to_vec() })
    }

    /// The public key as a line of `authorized_keys`.
    pub(crate) fn public(&self) -> String {
        format!("{KIND} {}", STANDARD.encode(self.blob()))
    }

    /// The unencrypted private key file, as described in OpenSSH's `PROTOCOL.key`.
    pub(crate) fn private(&self) -> String {
        let pair = [self.seed.as_ref(), &self.public].concat();
        // The two check numbers only have to be equal. The last field is the comment.
        let mut secret = [&[0; 8][..], &self.blob(), &fields(&[&pair, b""])].concat();
        secret.extend(1..=(secret.len().next_multiple_of(8) - secret.len()) as u8);
        let (header, count) = (fields(&[b"none", b"none", b""]), 1u32.to_be_bytes());
        let file =
            [&b"openssh-key-v1\0"[..], &header, &count, &fields(&[&self.blob(), &secret])].concat();
        let label = "OPENSSH PRIVATE KEY-----";
        format!("-----BEGIN {label}\n{}\n-----END {label}", STANDARD.encode(file))
    }

    fn blob(&self) -> Vec<u8> {
        fields(&[KIND.as_bytes(), &self.public])
    }
}

fn fields(all: &[&[u8]]) -> Vec<u8> {
    all.iter()
        .flat_map(|field| {
            (field.len() as u32).to_be_bytes().into_iter().chain(field.iter().copied())
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use rowen_state::{
        command::{Command, Entry},
        commerce::market::Trade,
    };

    use super::*;

    fn with_secret(byte: u8) -> Cluster {
        let (mut cluster, command) =
            (Cluster::newest(), Command::Trade(Box::new(Trade::SetSecret([byte; 32]))));
        cluster.apply(1, &Entry { at_ms: 1, principal: "leader".into(), request: None, command });
        cluster
    }

    #[test]
    fn a_new_secret_voids_quotes_and_salts_but_keeps_the_name_of_the_batch_store() {
        let (before, mut after) = (with_secret(1), with_secret(1));
        let command = Command::Trade(Box::new(Trade::ReplaceSecret([2; 32])));
        after.apply(2, &Entry { at_ms: 2, principal: "leader".into(), request: None, command });
        assert_eq!(verify_quote(&after, &sign_quote(&before, "spot")), None);
        assert_eq!(cache_salt(&after, "acme"), cache_salt(&with_secret(2), "acme"));
        assert_eq!(store_owner(&after), store_owner(&before));
    }

    #[test]
    fn only_an_unchanged_quote_of_this_cluster_is_accepted() {
        let (cluster, text) = (with_secret(1), "spot.node.1d4c0.1-2");
        let quote = sign_quote(&cluster, text);
        assert_eq!(verify_quote(&cluster, &quote), Some(text));
        assert_eq!(verify_quote(&with_secret(2), &quote), None);
        for at in 0..quote.len() {
            assert_eq!(verify_quote(&cluster, &quote[..at]), None);
            assert_eq!(
                verify_quote(&cluster, &format!("{}z{}", &quote[..at], &quote[at + 1..])),
                None
            );
        }
        assert_eq!(verify_quote(&Cluster::newest(), text), Some(text));
    }
}
