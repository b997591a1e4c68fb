//! Users: the owners of jobs and secrets.
//!
//! A user is identified by a tenant, a kind and a name, so equal names in two tenants are two users, and a token never
//! becomes a person because of its name. Log entries and jobs store a user as the string `[TENANT/][KIND:]NAME`. Neither
//! separator can occur in the name of a person.

mod earlier;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use crate::{
    Cluster, Feature, Job, JobSpec, Principal, Role, SecretHash, Standing, Token,
    identity::principal::person,
};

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

    /// The value of [`crate::JobSpec::user`]. It always includes the user's tenant, because queues use it as the key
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
    /// The [`JobSpec::user`] of the jobs that it submits.
    pub fn job_user(&self, cluster: &Cluster) -> String {
        let user = match self.tenant() {
            tenant if cluster.has(Feature::DistinctUsers) => {
                User::parse(tenant, &self.user).in_job(tenant)
            }
            _ if cluster.has(Feature::Users) => self.user.clone(),
            _ => String::new(),
        };
        crate::cluster::clip(user)
    }

    /// The tenant that it speaks for, if any.
    pub(crate) fn tenant(&self) -> Option<&str> {
        match &self.standing {
            Standing::Tenant(tenant) => Some(tenant),
            Standing::RunsIt | Standing::Other => None,
        }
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

    /// The user that the token acts as. Logins from before [`Feature::Users`] have the person only in their name.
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

impl JobSpec {
    /// The [key](counted_user) of the job's user in limits and fair share.
    pub fn counted_user(&self) -> Cow<'_, str> {
        counted_user(&self.user)
    }
}

impl Cluster {
    /// The user that a job belongs to.
    pub fn user_of_job(&self, job: &Job) -> User {
        match self.has(Feature::DistinctUsers) {
            true => earlier::recorded_user(job),
            false => self.inferred_user(job),
        }
    }
}
