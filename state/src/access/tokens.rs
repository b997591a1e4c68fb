//! Access tokens and revoked certificates, which control external access to the cluster. Requires cluster version 2.
//!
//! The state stores only the SHA-256 hash of a token's secret. A secret has 256 random bits, so a slower hash is
//! unnecessary.

pub(crate) mod commands;

use std::{collections::BTreeMap, str::FromStr};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    access::{Accounts, LogSharing, bindings::Bindings, join::Joins, members::Members},
    model::{FieldError, Since, User, UserKind, codec, principal::person, reasons::Problem, rules},
};

/// How many valid tokens there may be.
pub(crate) const TOKENS: usize = 4_096;
/// Buyers create their own tokens, so these have a separate limit, and cannot lock anybody else out.
pub(crate) const BUYER_TOKENS: usize = 16_384;
/// How many identities may have revoked certificates.
pub(crate) const REVOKED: usize = 65_536;
/// The longest time for which a token can be valid.
pub(crate) const MAX_TOKEN_MS: u64 = 366 * 86_400_000;

/// SHA-256 of a token's secret.
pub type SecretHash = [u8; 32];

/// The permissions of a user or an external program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// Read-only access.
    Viewer,
    /// It may also submit jobs and end them.
    Submitter,
    /// It may run the cluster.
    Operator,
    /// Read-only access, including the audit log.
    Auditor,
    /// It may see what was used and by whom, but no jobs.
    Billing,
    /// It may buy leases for its tenant, run jobs on them, and see its invoices.
    Buyer,
    /// It may record payments up to a daily cap, and refund them.
    Payments,
}

impl Role {
    /// All roles.
    pub const ALL: [Role; 7] = [
        Role::Viewer,
        Role::Submitter,
        Role::Operator,
        Role::Auditor,
        Role::Billing,
        Role::Buyer,
        Role::Payments,
    ];

    /// The word used on the command line and on screens.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Viewer => "viewer",
            Role::Submitter => "submitter",
            Role::Operator => "operator",
            Role::Auditor => "auditor",
            Role::Billing => "billing",
            Role::Buyer => "buyer",
            Role::Payments => "payments",
        }
    }
}

impl FromStr for Role {
    type Err = FieldError;

    fn from_str(text: &str) -> Result<Role, FieldError> {
        let named = Role::ALL.into_iter().find(|role| role.as_str() == text);
        let fix = "use viewer, submitter, operator, billing, auditor, buyer or payments";
        named.ok_or_else(|| FieldError::new("role", format!("{text:?} is not a valid role"), fix))
    }
}

/// The permissions of whoever presents a certain secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// Its name, which no other valid token has.
    pub name: String,
    /// The token's role.
    pub role: Role,
    /// The tenant whose jobs it can access, or `None` for all tenants.
    pub tenant: Option<String>,
    /// When it ceases to be valid, unix time.
    pub expires_ms: u64,
    /// The user who owns the token. If absent, the token is its own user.
    pub user: Option<String>,
    /// Whether the user is a member of the buyer `tenant`.
    pub is_member: Since<6, bool>,
    /// For [`Role::Payments`]: the most that the token may record on one day in UTC.
    pub daily_cap_micros: Since<6, Option<u64>>,
}

impl Token {
    /// A token that has no tenant, no user and no cap.
    pub fn new(name: impl Into<String>, role: Role, expires_ms: u64) -> Token {
        let (is_member, daily_cap_micros) = (Since(false), Since(None));
        Token {
            name: name.into(),
            role,
            tenant: None,
            expires_ms,
            user: None,
            is_member,
            daily_cap_micros,
        }
    }

    /// The start of the name of each token that stores an invitation for this tenant.
    pub fn invitation_prefix(tenant: &str) -> String {
        format!("invite-{tenant:.40}-")
    }

    /// Checks a token that is added at `now_ms`, and returns the first error.
    pub fn validate(&self, now_ms: u64) -> Result<(), FieldError> {
        rules::name("name", &self.name)?;
        if let Some(user) = &self.user {
            rules::name("user", user)?;
        }
        if let Some(tenant) = &self.tenant {
            rules::name("tenant", tenant)?;
            if !matches!(self.role, Role::Viewer | Role::Submitter | Role::Buyer) {
                return Err(FieldError::invalid(
                    "tenant",
                    Problem::RoleHasNoTenant { role: self.role.as_str().to_owned() },
                ));
            }
        }
        if self.role == Role::Buyer && self.tenant.is_none() {
            return Err(FieldError::invalid("tenant", Problem::BuyerNeedsTenant));
        }
        if (self.role == Role::Payments) != self.daily_cap_micros.is_some() {
            return Err(FieldError::invalid("daily_cap", Problem::CapAndRole));
        }
        rules::time("expires", self.expires_ms.saturating_sub(now_ms), 1, MAX_TOKEN_MS)
    }
}

/// All tokens, revoked certificates, bindings of user names and members of buyers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    pub(crate) tokens: BTreeMap<SecretHash, Token>,
    /// By identity (`ROLE/NAME`): its certificates that were issued up to this time are void. In seconds of unix time.
    pub(crate) revoked: BTreeMap<String, u64>,
    pub(crate) bindings: Since<4, Bindings>,
    pub(crate) joins: Since<4, Joins>,
    #[serde(rename = "teams")]
    pub(crate) members: Since<6, Members>,
    pub(crate) log_sharing: Since<8, LogSharing>,
    pub(crate) accounts: Since<8, Accounts>,
}

impl Access {
    pub(crate) fn hash(&self, version: u32) -> u128 {
        codec::hash(version, b"access", &[self])
    }

    /// All tokens. Expired ones stay among them until the next token is added.
    pub fn tokens(&self) -> impl Iterator<Item = &Token> {
        self.tokens.values()
    }

    /// The token with this name, and the hash of its secret.
    pub fn token_named(&self, name: &str) -> Option<(&SecretHash, &Token)> {
        self.tokens.iter().find(|(_, token)| token.name == name)
    }

    /// All tokens, and the users that they act as.
    pub fn token_users(&self) -> impl Iterator<Item = (&Token, User)> {
        self.tokens.iter().map(|(secret, token)| (token, token.acts_as(secret)))
    }

    /// The tokens that logins have issued, and their users.
    pub fn logins(&self) -> impl Iterator<Item = (&Token, User)> {
        let logins =
            self.tokens.iter().filter(|(secret, token)| token.login_name(secret).is_some());
        logins.map(|(secret, token)| (token, token.acts_as(secret)))
    }
}

impl Cluster {
    /// Tokens and revocations.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// The token with this secret, if it is valid now.
    pub fn token(&self, secret: &SecretHash) -> Option<&Token> {
        self.access.tokens.get(secret).filter(|token| self.meta.now_ms < token.expires_ms)
    }

    /// For each `replica/NAME`, the Unix time in seconds up to which its certificates are revoked.
    pub fn revoked_replicas(&self) -> BTreeMap<String, u64> {
        let from_first = self.access.revoked.range("replica/".to_owned()..);
        let replicas = from_first.take_while(|(identity, _)| identity.starts_with("replica/"));
        replicas.map(|(identity, until_s)| (identity.clone(), *until_s)).collect()
    }

    /// The Unix time in seconds up to which the certificates of `identity` (`ROLE/NAME`) are revoked, if any are.
    pub fn revoked_until_s(&self, identity: &str) -> Option<u64> {
        self.access.revoked.get(identity).copied()
    }

    /// Whether a certificate of `identity` (`ROLE/NAME`), issued at `issued_s`, is void.
    pub fn is_revoked(&self, identity: &str, issued_s: u64) -> bool {
        self.revoked_until_s(identity).is_some_and(|until_s| issued_s <= until_s)
    }
}

impl Token {
    /// The person to whom a login issued this token. The name of such a token ends with the first bytes of the hash of
    /// its secret, which distinguishes it from a token whose name only looks similar.
    pub fn login_name(&self, secret: &SecretHash) -> Option<&str> {
        person(&self.name).filter(|_| self.name.ends_with(&Token::login_suffix(secret)))
    }

    /// The end of the name of a login's token.
    pub fn login_suffix([a, b, c, d, ..]: &SecretHash) -> String {
        format!("-{:08x}", u32::from_be_bytes([*a, *b, *c, *d]))
    }

    /// The user that the token acts as. Logins from before `Earlier::Users` have the person only in their name.
    pub fn acts_as(&self, secret: &SecretHash) -> User {
        let (kind, name) = match self.user.as_deref().or_else(|| self.login_name(secret)) {
            Some(member) if *self.is_member && self.user != self.tenant => {
                (UserKind::Member, member)
            }
            Some(person) => (UserKind::Person, person),
            None if self.role == Role::Operator => (UserKind::Operator, self.name.as_str()),
            None => (UserKind::Token, self.name.as_str()),
        };
        User::new(self.tenant.as_deref(), kind, name)
    }
}
