//! Determines the permissions and login duration of users who sign in through an OpenID Connect provider.
//!
//! This module does not verify the provider's token. The caller of [`crate::serve`] supplies a [`SignIn`] function for
//! that.

use std::{pin::Pin, sync::Arc};

use rowen_state::{
    Cluster,
    access::{Role, SecretHash, Token},
    model::{FieldError, User},
};
use serde::Deserialize;

mod names;

const HOUR_MS: u64 = 3_600_000;
/// How many logins one person may have at once. One more replaces the oldest.
pub(super) const LOGINS: usize = 8;

/// The section `[login]` of the configuration file. It has to be the same on all replicas.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Login {
    /// URL of the provider.
    pub issuer: String,
    /// Rowen's id at the provider. It has to be a public client that may use the device flow.
    pub client_id: String,
    /// Scopes besides `openid` that make the provider name a person's groups.
    #[serde(default)]
    pub scopes: Vec<String>,
    /// The claim that lists a person's groups.
    #[serde(default = "groups")]
    pub groups_claim: String,
    /// The claim that names a person's Unix user. The default is `preferred_username`, or else `email`.
    #[serde(default)]
    pub user_claim: Option<String>,
    /// A domain to strip from that name, so that `ann@example.com` becomes `ann`.
    #[serde(default)]
    pub user_domain: Option<String>,
    /// How long a login is valid.
    #[serde(default = "hours")]
    pub hours: u64,
    /// The role of each group. For a person in several groups, the first one in this list counts.
    pub roles: Vec<GroupRole>,
}

/// The role of a group.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupRole {
    /// The group's name at the provider.
    pub group: String,
    /// viewer, submitter, operator, auditor, billing or buyer.
    pub role: String,
    /// The only tenant whose jobs the group reaches. Left out: it reaches all tenants' jobs.
    #[serde(default)]
    pub tenant: String,
}

fn groups() -> String {
    "groups".into()
}

fn hours() -> u64 {
    12
}

impl GroupRole {
    pub(crate) fn tenant(&self) -> Option<&str> {
        Some(self.tenant.as_str()).filter(|tenant| !tenant.is_empty())
    }
}

/// A person who has signed in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedIn {
    /// The provider's permanent ID of the person.
    pub subject: String,
    /// The person's current name at the provider.
    pub name: String,
    /// The value of [`Login::user_claim`], if that is set.
    pub claimed_user: Option<String>,
    /// The person's groups. `None` if the provider sent no such claim.
    pub groups: Option<Vec<String>>,
}

/// Checks an ID token with the keys of the provider. With the access token, which may be empty, it asks the provider
/// for what the ID token lacks. The error says why the tokens are refused.
pub type SignIn = Arc<
    dyn Fn(String, String) -> Pin<Box<dyn Future<Output = Result<SignedIn, String>> + Send>>
        + Send
        + Sync,
>;

impl Login {
    /// Checks all limits. The error is one line that names the field and what to write instead.
    pub(crate) fn validate(&self) -> Result<(), String> {
        let is_local = ["http://127.0.0.1", "http://localhost", "http://[::1]"];
        if !self.issuer.starts_with("https://")
            && !is_local.iter().any(|here| self.issuer.starts_with(here))
        {
            return Err(format!(
                "login.issuer: {:?} is not an https URL; use the provider's https issuer URL",
                self.issuer
            ));
        }
        if !(1..=24 * 31).contains(&self.hours) {
            return Err(format!(
                "login.hours: {} is out of range; use 1 to {}",
                self.hours,
                24 * 31
            ));
        }
        if self.roles.is_empty() {
            return Err("login.roles: is empty, so nobody can log in; add a group".into());
        }
        if self.user_claim.as_deref() == Some("") {
            return Err("login.user_claim: is empty; specify a claim, or remove the setting".into());
        }
        if let Some(domain) = &self.user_domain
            && (domain.is_empty() || domain.contains('@'))
        {
            return Err(format!(
                "login.user_domain: {domain:?} is not a domain; use a name such as example.com"
            ));
        }
        if self.user_domain.is_some() && self.user_claim.is_none() {
            return Err(
                "login.user_domain: requires login.user_claim; specify a claim that users cannot \
                 edit"
                    .into(),
            );
        }
        let secret = SecretHash::default();
        for rule in &self.roles {
            let token = self.token("x", rule, secret, 0);
            let checked = token.and_then(|token| token.validate(0));
            checked.map_err(|error| format!("login.roles of {}: {error}", rule.group))?;
        }
        Ok(())
    }

    /// Explains to a person who has signed in why he has no role.
    pub(crate) fn refused(&self, SignedIn { name, groups, .. }: &SignedIn) -> String {
        let claim = &self.groups_claim;
        match groups.as_deref() {
            None => format!(
                "the login provider does not say which groups {name} is in; set it up to send the \
                 claim {claim}"
            ),
            Some([]) => format!(
                "{name} is in no group at the login provider; ask its administrators to add one"
            ),
            Some(all) => {
                let first: Vec<&str> = all.iter().take(8).map(String::as_str).collect();
                let more = if all.len() > 8 { " and others" } else { "" };
                format!(
                    "none of {name}'s groups has a role: {}{more}; ask an operator to add one \
                     to `login.roles`",
                    first.join(", ")
                )
            }
        }
    }

    /// The first entry of `roles` that names one of the person's groups.
    pub(crate) fn role_of(&self, person: &SignedIn) -> Option<&GroupRole> {
        let groups = person.groups.as_deref().unwrap_or_default();
        self.roles.iter().find(|rule| groups.contains(&rule.group))
    }

    /// The token of a login. Its name, such as `ann.example.com-3f2a9c01`, has a different suffix for each login.
    pub(crate) fn token(
        &self,
        user: &str,
        rule: &GroupRole,
        secret: SecretHash,
        now_ms: u64,
    ) -> Result<Token, FieldError> {
        let name = format!("{user}{}", Token::login_suffix(&secret));
        Ok(Token {
            user: Some(user.to_owned()),
            tenant: rule.tenant().map(str::to_owned),
            ..Token::new(name, rule.role.parse::<Role>()?, now_ms + self.hours * HOUR_MS)
        })
    }
}

/// The oldest login of `user`, if the user has reached the limit. The new login replaces it. Otherwise one person could
/// fill the table of tokens, which all share.
pub(crate) fn replaced_by<'a>(view: &'a Cluster, token: &Token, user: &User) -> Option<&'a str> {
    let own = view.access().logins().filter(|(_, owner)| owner == user).map(|(other, _)| other);
    let mut others: Vec<&Token> = own.filter(|other| view.now_ms() < other.expires_ms).collect();
    others.sort_by_key(|other| other.expires_ms);
    // If the same request is sent again, its token exists already, and nothing is replaced.
    let is_new = others.iter().all(|other| other.name != token.name);
    others.first().filter(|_| is_new && others.len() >= LOGINS).map(|oldest| oldest.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn person(subject: &str, name: &str) -> SignedIn {
        SignedIn { subject: subject.into(), name: name.into(), claimed_user: None, groups: None }
    }

    pub(super) fn login(role: &str, tenant: &str) -> Login {
        let rule = |group: &str, role: &str, tenant: &str| GroupRole {
            group: group.into(),
            role: role.into(),
            tenant: tenant.into(),
        };
        Login {
            issuer: "https://login.example.com".into(),
            client_id: "rowen".into(),
            scopes: Vec::new(),
            groups_claim: groups(),
            user_claim: None,
            user_domain: None,
            hours: hours(),
            roles: vec![rule("gpu-admins", role, tenant), rule("lab", "submitter", "lab")],
        }
    }

    #[test]
    fn the_first_group_counts() {
        let login = login("operator", "");
        login.validate().unwrap();
        let token = |groups: &[&str]| {
            let groups = groups.iter().map(|group| (*group).to_owned()).collect();
            let person = SignedIn { groups: Some(groups), ..person("1", "Ann.Lee@example.com") };
            let rule = login.role_of(&person)?;
            Some(login.token(&names::plain(&person.name), rule, [0x3f; 32], 1_000).unwrap())
        };
        let ann = token(&["lab", "gpu-admins"]).unwrap();
        assert_eq!((ann.name.as_str(), ann.role), ("ann.lee.example.com-3f3f3f3f", Role::Operator));
        assert_eq!(ann.expires_ms, 1_000 + 12 * HOUR_MS);
        let lab = token(&["lab"]).unwrap();
        assert_eq!((lab.role, lab.tenant.as_deref()), (Role::Submitter, Some("lab")));
        assert_eq!(token(&["chess"]), None);
        let refused = |groups: Option<&[&str]>| {
            let groups = groups.map(|all| all.iter().map(|one| (*one).to_owned()).collect());
            login.refused(&SignedIn { groups, ..person("1", "ann") })
        };
        assert_eq!(
            refused(Some(&["/lab", "chess"])),
            "none of ann's groups has a role: /lab, chess; ask an operator to add one to \
             `login.roles`"
        );
        assert!(
            refused(None).ends_with("which groups ann is in; set it up to send the claim groups")
        );
        assert_eq!(names::plain("??").len(), 8, "of a name in another script");
        assert_eq!(ann.login_name(&[0x3f; 32]), Some("ann.lee.example.com"));
    }

    #[test]
    fn what_cannot_be_is_said_at_the_start() {
        let wrong = |role, tenant| login(role, tenant).validate().unwrap_err();
        assert!(wrong("king", "").starts_with("login.roles of gpu-admins: role: "));
        assert!(wrong("operator", "lab").starts_with("login.roles of gpu-admins: tenant: "));
        let domain = Login { user_domain: Some("@example.com".into()), ..login("viewer", "") };
        assert!(domain.validate().unwrap_err().starts_with("login.user_domain: "));
        let domain = Login { user_domain: Some("example.com".into()), ..domain };
        assert!(domain.validate().is_err(), "the default claims may be unverified");
        assert_eq!(Login { user_claim: Some("email".into()), ..domain }.validate(), Ok(()));
        let plain = Login { issuer: "http://login.example.com".into(), ..login("viewer", "") };
        assert!(plain.validate().unwrap_err().starts_with("login.issuer: "));
    }
}
