//! Adds and removes tokens, and revokes certificates.

use std::sync::Arc;

use crate::{
    Cluster,
    access::{
        Role, SecretHash, Token,
        tokens::{BUYER_TOKENS, REVOKED, TOKENS},
    },
    model::{
        Answer, Earlier, FieldError, Reply,
        reasons::{Absent, Counted, Problem, Refusal},
    },
};

const DAY_S: u64 = 86_400;
/// The longest time for which a certificate can be valid. After that a revocation is no longer needed.
const LONGEST_S: u64 = 3_650 * DAY_S;

impl Cluster {
    pub(crate) fn add_token(&mut self, secret: SecretHash, token: &Token) -> Answer {
        let now_ms = self.meta.now_ms;
        token.validate(now_ms)?;
        let good = |other: &Token| now_ms < other.expires_ms;
        if self.access.tokens().any(|other| other.name == token.name && good(other)) {
            return Err(Refusal::TokenExists(token.name.clone()));
        }
        let is_buyers = |one: &Token| one.role == Role::Buyer && self.has(Earlier::Members);
        let alike =
            self.access.tokens().filter(|one| good(one) && is_buyers(one) == is_buyers(token));
        let limit = if is_buyers(token) { BUYER_TOKENS } else { TOKENS };
        if alike.count() >= limit {
            return Err(Refusal::too_many(Counted::Tokens, limit));
        }
        if self.token(&secret).is_some() {
            return Err(Refusal::SecretExists);
        }
        let access = Arc::make_mut(&mut self.access);
        access.tokens.retain(|_, other| good(other));
        access.tokens.insert(secret, token.clone());
        self.derived.access_hash = self.access.hash(self.meta.version);
        Ok(Reply::Done)
    }

    pub(crate) fn remove_token(&mut self, name: &str) -> Answer {
        if !self.access.tokens().any(|token| token.name == name) {
            return Err(Absent::Token(name.to_owned()).into());
        }
        Arc::make_mut(&mut self.access).tokens.retain(|_, token| token.name != name);
        self.derived.access_hash = self.access.hash(self.meta.version);
        Ok(Reply::Done)
    }

    pub(crate) fn revoke_certificates(&mut self, identity: &str, until_s: u64) -> Answer {
        let is_somebody = identity.split_once('/').is_some_and(|(role, name)| {
            !role.is_empty() && !name.is_empty() && identity.len() <= 512
        });
        if !is_somebody {
            return Err(FieldError::invalid(
                "identity",
                Problem::InvalidIdentity { identity: identity.to_owned() },
            )
            .into());
        }
        let now_s = self.meta.now_ms / 1_000;
        let revoked = &mut Arc::make_mut(&mut self.access).revoked;
        if revoked.len() >= REVOKED && !revoked.contains_key(identity) {
            revoked.retain(|_, until_s| *until_s + LONGEST_S > now_s);
        }
        if revoked.len() >= REVOKED && !revoked.contains_key(identity) {
            return Err(Refusal::too_many(Counted::Revoked, REVOKED));
        }
        let until = revoked.entry(identity.to_owned()).or_default();
        *until = until_s.max(*until);
        self.derived.access_hash = self.access.hash(self.meta.version);
        Ok(Reply::Done)
    }
}
