//! The identity of the user or component that requested a log entry.

use std::{fmt, net::IpAddr};

use rowen_derive::Deserialize;
use serde::Serialize;

/// The user, program or cluster component that requests an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Principal {
    /// ROLE/NAME, as in the audit. A part of the cluster only has a name.
    pub name: String,
    /// The scope of its authority.
    pub standing: Standing,
    /// The user, as [`crate::model::User::text`] writes it for the tenant in `standing`. One person can have several tokens.
    pub user: String,
    /// The request's source address. `None` for an internal request, which is not audited.
    pub from: Option<String>,
}

/// The scope of a principal's authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// It runs the cluster: it is an operator, a replica, or the leader itself.
    RunsIt,
    /// It only speaks for this tenant.
    Tenant(String),
    /// It is neither of these.
    Other,
}

impl Principal {
    /// Whether it speaks for a tenant.
    pub fn is_tenant(&self) -> bool {
        matches!(self.standing, Standing::Tenant(_))
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.from {
            Some(from) => write!(f, "{}@{from}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

/// Reads the principal of an entry from before version 3, which has all of it in one text.
impl From<&str> for Principal {
    fn from(text: &str) -> Principal {
        // The name of a node may have an @ too, but no address after it.
        let outside = text.rsplit_once('@').filter(|(_, from)| from.parse::<IpAddr>().is_ok());
        let (name, from) = outside.map_or((text, None), |(name, from)| (name, Some(from)));
        let runs_it = ["operator/", "replica/", "leader"];
        let standing = match name.strip_prefix("tenant/") {
            Some(rest) => Standing::Tenant(rest.split('/').next().unwrap_or(rest).to_owned()),
            None if runs_it.iter().any(|who| text.starts_with(who)) => Standing::RunsIt,
            None => Standing::Other,
        };
        Principal {
            name: name.to_owned(),
            standing,
            user: user_of(name).to_owned(),
            from: from.map(str::to_owned),
        }
    }
}

impl From<String> for Principal {
    fn from(text: String) -> Principal {
        text.as_str().into()
    }
}

/// The user that older cluster versions derived from ROLE/NAME, tenant/NAME or tenant/TENANT/NAME. Never use it to
/// identify a caller: see [`crate::access::Token::acts_as`].
pub fn user_of(name: &str) -> &str {
    let own = name.rsplit_once('/').map_or(name, |(_, own)| own);
    person(own).unwrap_or(own)
}

/// The name of a token without its suffix, if it has the form of a login's token (`ann.example.com-3f2a9c01`).
pub(crate) fn person(token: &str) -> Option<&str> {
    let (person, session) = token.rsplit_once('-')?;
    let is_session = session.len() == 8 && session.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_session.then_some(person)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_older_entries_come_back_as_they_were() {
        for (text, user, standing) in [
            ("planner", "planner", Standing::Other),
            ("leader", "leader", Standing::RunsIt),
            ("operator/ann@192.0.2.7", "ann", Standing::RunsIt),
            ("submitter/ann.lee-3f2a9c01@2001:db8::1", "ann.lee", Standing::Other),
            ("tenant/lab@192.0.2.7", "lab", Standing::Tenant("lab".into())),
            ("tenant/lab/ci-production@192.0.2.7", "ci-production", Standing::Tenant("lab".into())),
            ("agent/n@1", "n@1", Standing::Other),
            ("agent/n@2001:DB8::1", "n", Standing::Other),
            ("", "", Standing::Other),
        ] {
            let principal = Principal::from(text);
            assert_eq!(principal.to_string(), text);
            assert_eq!((principal.user.as_str(), principal.standing), (user, standing), "{text}");
        }
    }
}
