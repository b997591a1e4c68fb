//! Browser sessions that act as the holder of a certificate. This module stores nothing itself.
//!
//! A session is an ordinary token whose secret ends with the certificate's issue time and identity. The stored hash
//! covers that text, so the browser cannot change it. `Token::user` cannot serve instead: it names a person, who is a
//! different user from a certificate with the same name, and it allows fewer names.

use rowen_api::CONSOLE_TOKEN_PREFIX;
use rowen_state::{Cluster, Role, SecretHash, Token};
use rowen_tls::Identity;
use sha2::{Digest as _, Sha256};

use super::login::LOGINS;

const LIFETIME_MS: u64 = 12 * 3_600_000;

/// The certificate that a browser acts as.
pub(crate) struct Session {
    pub(crate) identity: Identity,
    pub(crate) issued_s: u64,
}

impl Session {
    /// The session of a valid token whose secret is `text`, or `None` for any other kind of token.
    pub(crate) fn of(token: &Token, text: &[u8]) -> Option<Session> {
        let text = str::from_utf8(text).ok()?.strip_prefix(CONSOLE_TOKEN_PREFIX)?;
        let (issued_s, identity) = text.split_once('.')?.1.split_once('.')?;
        let session =
            Session { identity: identity.parse().ok()?, issued_s: issued_s.parse().ok()? };
        // The client chooses the secret of a login, so the text alone proves nothing.
        session.owns(token).then_some(session)
    }

    /// The text of a new secret, its hash and its token. `random` must not contain a period.
    pub(crate) fn issue(&self, random: &str, now_ms: u64) -> (String, SecretHash, Token) {
        let text = format!("{CONSOLE_TOKEN_PREFIX}{random}.{}.{}", self.issued_s, self.identity);
        let secret: SecretHash = Sha256::digest(&text).into();
        let (role, tenant) = self.grant();
        let token = Token {
            name: self.name_prefix() + &hex::encode(&secret[..4]),
            role,
            tenant: tenant.map(str::to_owned),
            expires_ms: now_ms + LIFETIME_MS,
            user: None,
        };
        (text, secret, token)
    }

    /// The names of the oldest tokens that a new session replaces, so that a tenant cannot fill the table of tokens.
    pub(crate) fn surplus(&self, view: &Cluster) -> Vec<String> {
        let mut own: Vec<&Token> = view.access().tokens().filter(|one| self.owns(one)).collect();
        own.sort_by_key(|token| token.expires_ms);
        own.iter().rev().skip(LOGINS - 1).map(|token| token.name.clone()).collect()
    }

    fn owns(&self, token: &Token) -> bool {
        matches!(self.identity.role, rowen_tls::Role::Operator | rowen_tls::Role::Tenant)
            && token.user.is_none()
            && (token.role, token.tenant.as_deref()) == self.grant()
            && token.name.starts_with(&self.name_prefix())
    }

    fn grant(&self) -> (Role, Option<&str>) {
        match self.identity.role {
            rowen_tls::Role::Operator => (Role::Operator, None),
            _ => (Role::Submitter, Some(&self.identity.name)),
        }
    }

    /// Ends with a period, because a hyphen before the suffix would mark the token as a login.
    fn name_prefix(&self) -> String {
        let hash = hex::encode(&Sha256::digest(self.identity.to_string())[..8]);
        format!("console-{:.24}-{hash}.", self.identity.name.to_ascii_lowercase())
    }
}

/// The name of the token with which a leader older than 0.5.0 signs in a certificate's holder. Nothing else ties that token
/// to the certificate.
pub(crate) fn old_session_name(identity: &str) -> String {
    format!("console-{}", hex::encode(&Sha256::digest(identity)[..6]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_names_a_certificate_only_together_with_its_own_token() {
        let issue = |identity: &str| {
            Session { identity: identity.parse().unwrap(), issued_s: 7 }.issue("00", 0)
        };
        for identity in ["operator/Ann.Lee_", "tenant/lab", &format!("operator/{:x<255}", "")] {
            let (text, secret, token) = issue(identity);
            token.validate(0).unwrap();
            assert_eq!(token.login_name(&secret), None);
            let read = |token| {
                Session::of(&token, text.as_bytes())
                    .map(|one| (one.identity.to_string(), one.issued_s))
            };
            assert_eq!(read(token.clone()), Some((identity.to_owned(), 7)));
            assert_eq!(read(issue("operator/ann.lee_").2), None);
            assert_eq!(read(Token { user: Some("eve".into()), ..token.clone() }), None);
            assert_eq!(read(Token { role: Role::Viewer, ..token }), None);
        }
    }
}
