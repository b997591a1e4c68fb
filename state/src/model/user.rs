//! Users: the owners of jobs and secrets.
//!
//! A user is identified by a tenant, a kind and a name, so equal names in two tenants are two users, and a token never
//! becomes a person because of its name. Log entries and jobs store a user as the string `[TENANT/][KIND:]NAME`. Neither
//! separator can occur in the name of a person.

use std::borrow::Cow;

use crate::model::{Principal, Standing};

/// The owner of jobs and secrets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct User {
    /// The tenant that the user belongs to, if any.
    pub tenant: Option<String>,
    /// The origin of the name.
    pub kind: UserKind,
    /// The name that is displayed.
    pub name: String,
}

/// The origin of a user's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserKind {
    /// A login, or the `--user` of a token.
    Person,
    /// An operator's certificate, or an operator's token without a user.
    Operator,
    /// Any other token without a user.
    Token,
    /// Any other certificate.
    Certificate,
    /// A member of a buyer, whose name the buyer has chosen.
    Member,
}

impl UserKind {
    pub(crate) fn prefix(self) -> &'static str {
        match self {
            UserKind::Person => "",
            UserKind::Operator => "operator:",
            UserKind::Token => "token:",
            UserKind::Certificate => "certificate:",
            UserKind::Member => "member:",
        }
    }
}

impl User {
    /// Creates a user.
    pub fn new(tenant: Option<&str>, kind: UserKind, name: &str) -> User {
        User { tenant: tenant.map(str::to_owned), kind, name: name.to_owned() }
    }

    /// Parses a stored user. `context` is the tenant that applies if the string has no `/`.
    pub fn parse(context: Option<&str>, text: &str) -> User {
        let (tenant, text) = match text.split_once('/') {
            Some((tenant, rest)) => (Some(tenant).filter(|tenant| !tenant.is_empty()), rest),
            None => (context, text),
        };
        let prefixed = |kind: UserKind| Some((kind, text.strip_prefix(kind.prefix())?));
        let kinds = [UserKind::Operator, UserKind::Token, UserKind::Certificate, UserKind::Member];
        let (kind, name) = kinds.into_iter().find_map(prefixed).unwrap_or((UserKind::Person, text));
        User::new(tenant, kind, name)
    }

    /// The shortest string that [`User::parse`] reads as this user in the same `context`.
    pub fn text(&self, context: Option<&str>) -> String {
        let (tenant, prefix, name) = (self.tenant.as_deref(), self.kind.prefix(), &self.name);
        match tenant == context {
            true => format!("{prefix}{name}"),
            false => format!("{}/{prefix}{name}", tenant.unwrap_or_default()),
        }
    }

    /// The value of [`crate::scheduler::jobs::JobSpec::user`]. It always includes the user's tenant, because queues use it as the key
    /// for limits and fair share.
    pub(crate) fn in_job(&self, context: Option<&str>) -> String {
        self.text(context.filter(|_| self.tenant.is_none()))
    }

    /// Whether this is a token or certificate that has neither a person's nor an operator's authority.
    pub fn is_program(&self) -> bool {
        matches!(self.kind, UserKind::Token | UserKind::Certificate)
    }
}

impl Principal {
    /// The tenant that it speaks for, if any.
    pub(crate) fn tenant(&self) -> Option<&str> {
        match &self.standing {
            Standing::Tenant(tenant) => Some(tenant),
            Standing::RunsIt | Standing::Other => None,
        }
    }
}

/// The key of a [`JobSpec::user`] in limits and fair share. A buyer's members all count as the user who has the buyer's
/// name, so that inviting more of them gains nothing.
pub fn counted_user(user: &str) -> Cow<'_, str> {
    match user.split_once('/') {
        Some((tenant, name)) if name.starts_with(UserKind::Member.prefix()) => {
            format!("{tenant}/{tenant}").into()
        }
        _ => Cow::Borrowed(user),
    }
}
