//! Browser sessions, which act as the holder of a certificate or of a token. This module stores nothing itself.
//!
//! A session is an ordinary token whose secret ends with a description of its holder: a certificate's issue time and
//! identity, or the hash of a token. The stored hash covers that text, so the browser cannot change it. `Token::user`
//! cannot serve instead: it names a person, who is a different user from a certificate or a token with the same name.

use rowen_api::CONSOLE_TOKEN_PREFIX;
use rowen_state::{
    Cluster,
    access::{Role, SecretHash, Token},
};
use rowen_tls::Identity;
use sha2::{Digest as _, Sha256};

use super::{login::LOGINS, principal::valid_token};

const CERTIFICATE_MS: u64 = 12 * 3_600_000;
const TOKEN_MS: u64 = 7 * 86_400_000;

/// The credential that a browser acts as.
pub(crate) enum Session<'v> {
    /// A certificate's identity and issue time.
    Certificate(Identity, u64),
    Token(SecretHash, &'v Token),
    /// A login node's certificate, and the user for whom that machine has vouched.
    UnixUser(Identity, u64, String),
}

impl<'v> Session<'v> {
    /// The session of a valid token whose secret is `text`, or `None` for any other kind of token.
    pub(crate) fn of(
        view: &'v Cluster,
        token: &Token,
        text: &[u8],
    ) -> Result<Option<Session<'v>>, &'static str> {
        let text =
            str::from_utf8(text).ok().and_then(|text| text.strip_prefix(CONSOLE_TOKEN_PREFIX));
        let holder = text.and_then(|text| text.split_once('.')?.1.split_once('.'));
        let mut secret = SecretHash::default();
        let session = match holder {
            Some(("token", hash)) if hex::decode_to_slice(hash, &mut secret).is_ok() => {
                let ended = "the token that opened this session has expired or was revoked";
                Some(Session::Token(secret, valid_token(view, &secret).ok_or(ended)?))
            }
            Some(("user", rest)) => Session::of_unix_user(rest),
            Some((issued_s, identity)) => {
                let parsed = identity.parse().ok().zip(issued_s.parse().ok());
                parsed.map(|(identity, issued_s)| Session::Certificate(identity, issued_s))
            }
            None => None,
        };
        // The client chooses the secret of a login, so the text alone proves nothing.
        Ok(session.filter(|session| session.owns(token)))
    }

    fn of_unix_user(text: &str) -> Option<Session<'v>> {
        let mut parts = text.splitn(3, '.');
        let user = String::from_utf8(hex::decode(parts.next()?).ok()?).ok()?;
        let (issued_s, identity) =
            (parts.next()?.parse().ok()?, parts.next()?.parse::<Identity>().ok()?);
        (identity.role == rowen_tls::Role::Login)
            .then_some(Session::UnixUser(identity, issued_s, user))
    }

    /// The text of a new secret, its hash and its token. `random` must not contain a period.
    pub(crate) fn issue(&self, random: &str, now_ms: u64) -> (String, SecretHash, Token) {
        let (holder, expires_ms) = match self {
            Session::Certificate(identity, issued_s) => {
                (format!("{issued_s}.{identity}"), now_ms + CERTIFICATE_MS)
            }
            Session::UnixUser(identity, issued_s, user) => (
                format!("user.{}.{issued_s}.{identity}", hex::encode(user)),
                now_ms + CERTIFICATE_MS,
            ),
            Session::Token(secret, token) => {
                (format!("token.{}", hex::encode(secret)), token.expires_ms.min(now_ms + TOKEN_MS))
            }
        };
        let text = format!("{CONSOLE_TOKEN_PREFIX}{random}.{holder}");
        let secret: SecretHash = Sha256::digest(&text).into();
        let name = self.name_prefix() + &hex::encode(&secret[..4]);
        (text, secret, self.token(name, expires_ms))
    }

    /// The names of the holder's sessions, newest first.
    pub(crate) fn names(&self, view: &Cluster) -> Vec<String> {
        let prefix = self.name_prefix();
        let named = view.access().tokens().filter(|one| one.name.starts_with(&prefix));
        let mut own: Vec<&Token> = named.filter(|one| self.owns(one)).collect();
        own.sort_by_key(|token| token.expires_ms);
        own.iter().rev().map(|token| token.name.clone()).collect()
    }

    /// The oldest sessions, which a new one replaces, so that a tenant cannot fill the table of tokens.
    pub(crate) fn surplus(&self, view: &Cluster) -> Vec<String> {
        self.names(view).into_iter().skip(LOGINS - 1).collect()
    }

    fn owns(&self, token: &Token) -> bool {
        use rowen_tls::Role::{Operator, Tenant};
        !matches!(self, Session::Certificate(identity, _) if !matches!(identity.role, Operator | Tenant))
            && token.name.starts_with(&self.name_prefix())
            && *token == self.token(token.name.clone(), token.expires_ms)
    }

    /// A token with the holder's permissions. Those of a Unix user come from the secret, which names the user.
    fn token(&self, name: String, expires_ms: u64) -> Token {
        match self {
            Session::Token(_, token) => Token { name, expires_ms, ..(*token).clone() },
            Session::UnixUser(..) => Token::new(name, Role::Viewer, expires_ms),
            Session::Certificate(identity, _) if identity.role == rowen_tls::Role::Operator => {
                Token::new(name, Role::Operator, expires_ms)
            }
            Session::Certificate(identity, _) => Token {
                tenant: Some(identity.name.clone()),
                ..Token::new(name, Role::Submitter, expires_ms)
            },
        }
    }

    /// Ends with a period, because a hyphen before the suffix would mark the token as a login.
    fn name_prefix(&self) -> String {
        let (name, hash) = match self {
            Session::Certificate(identity, _) => {
                (&identity.name, Sha256::digest(identity.to_string()))
            }
            Session::UnixUser(identity, _, user) => {
                (&identity.name, Sha256::digest(format!("{identity} {user}")))
            }
            Session::Token(secret, token) => (&token.name, Sha256::digest(secret)),
        };
        format!("console-{:.24}-{}.", name.to_ascii_lowercase(), hex::encode(&hash[..8]))
    }
}

/// The name of the token that releases before 0.5.0 stored for a certificate's holder. Nothing else ties that token
/// to the certificate.
pub(crate) fn old_session_name(identity: &str) -> String {
    format!("console-{}", hex::encode(&Sha256::digest(identity)[..6]))
}

#[cfg(test)]
mod tests {
    use rowen_state::command::{Command, Entry};

    use super::*;
    use crate::system_time::unix_s;

    #[test]
    fn a_secret_names_a_certificate_only_together_with_its_own_token() {
        let view = Cluster::newest();
        let issue =
            |identity: &str| Session::Certificate(identity.parse().unwrap(), 7).issue("00", 0);
        for identity in ["operator/Ann.Lee_", "tenant/lab", &format!("operator/{:x<255}", "")] {
            let (text, secret, token) = issue(identity);
            token.validate(0).unwrap();
            assert_eq!(token.login_name(&secret), None);
            let read = |token| match Session::of(&view, &token, text.as_bytes()).unwrap()? {
                Session::Certificate(identity, issued_s) => Some((identity.to_string(), issued_s)),
                _ => panic!("not a certificate"),
            };
            assert_eq!(read(token.clone()), Some((identity.to_owned(), 7)));
            assert_eq!(read(issue("operator/ann.lee_").2), None);
            assert_eq!(read(Token { user: Some("eve".into()), ..token.clone() }), None);
            assert_eq!(read(Token { role: Role::Viewer, ..token }), None);
        }
    }

    #[test]
    fn a_session_ends_with_its_token_and_gains_nothing_by_naming_another() {
        let (mut view, at_ms) = (Cluster::newest(), unix_s() * 1_000);
        let run = |view: &mut Cluster, command| {
            let entry = Entry { at_ms, principal: "test".into(), request: None, command };
            view.apply(view.applied() + 1, &entry).answer.unwrap().unwrap();
        };
        let holder = Token::new("root", Role::Operator, at_ms + 90_000);
        run(&mut view, Command::AddToken { secret: [1; 32], token: holder.clone() });
        let (text, _, token) = Session::Token([1; 32], &holder).issue("00", at_ms);
        assert_eq!(token.expires_ms, holder.expires_ms);
        let read = |view: &Cluster, token: &Token| {
            Session::of(view, token, text.as_bytes()).map(|one| one.is_some())
        };
        assert_eq!(read(&view, &token), Ok(true));
        assert_eq!(read(&view, &Token { role: Role::Viewer, ..token.clone() }), Ok(false));
        run(&mut view, Command::RemoveToken("root".into()));
        assert!(read(&view, &token).is_err());
    }
}
