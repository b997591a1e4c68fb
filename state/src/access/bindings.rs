//! Binds user names to identities at the login provider.
//!
//! Only the issuer and subject identify a person (OpenID Connect Core, section 5.7). The first login binds a name to
//! that pair, and the binding lasts until an operator releases it. The server chooses the name, and this module
//! validates it.

pub(crate) mod commands;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{FieldError, User, UserKind, rules},
    scheduler::old_rules::OldUsers,
};

/// The maximum number of bindings.
pub(crate) const BINDINGS: usize = 65_536;

/// A user name and the identity that it is bound to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    /// The user's tenant, if any. A person has a separate binding in each tenant.
    pub tenant: Option<String>,
    /// The user name, which owns the person's jobs and secrets.
    pub user: String,
    /// The name of the Unix user, once the operator's rule for names has chosen it. `None`: it is `user`.
    pub unix_user: Option<String>,
    /// The URL of the login provider.
    pub issuer: String,
    /// The provider's permanent ID of the person.
    pub subject: String,
}

/// A tenant and a user name.
type Key = (Option<String>, String);

/// All bindings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bindings {
    pub(crate) bound: BTreeMap<Key, Binding>,
    /// Users from before `Earlier::LoginBindings` who have not signed in since.
    pub(crate) earlier: BTreeSet<Key>,
}

impl Binding {
    /// Whether both bindings belong to one person.
    pub fn is_same_person(&self, other: &Binding) -> bool {
        self.subject == other.subject && self.issuer == other.issuer
    }

    /// The name that replaces `{user}` in an agent's `--task-user`.
    pub fn unix_name(&self) -> &str {
        self.unix_user.as_ref().unwrap_or(&self.user)
    }

    pub(crate) fn key(&self) -> Key {
        (self.tenant.clone(), self.user.clone())
    }

    pub(crate) fn validate(&self) -> Result<(), FieldError> {
        rules::name("user", &self.user)?;
        rules::name("unix_user", self.unix_name())?;
        self.tenant.iter().try_for_each(|tenant| rules::name("tenant", tenant))?;
        rules::length("issuer", self.issuer.len(), 512)?;
        // The standard allows 255 bytes, but Dex encodes whole LDAP names.
        rules::length("subject", self.subject.len(), 1_024)
    }
}

impl Cluster {
    /// All bindings, ordered by tenant and user name.
    pub fn bindings(&self) -> impl Iterator<Item = &Binding> {
        self.access.bindings.bound.values()
    }

    /// The binding of a person, if the person has signed in.
    pub fn binding_of(&self, user: &User) -> Option<&Binding> {
        let key = (user.tenant.clone(), user.name.clone());
        self.access.bindings.bound.get(&key).filter(|_| user.kind == UserKind::Person)
    }

    /// Whether the name of `binding` belongs to a user from before bindings existed who has not signed in since.
    pub fn is_earlier_login(&self, binding: &Binding) -> bool {
        self.access.bindings.earlier.contains(&binding.key())
    }

    /// Whether a binding conflicts with none that exists. A new name must be unused in all tenants, because tenants can
    /// share Unix users. Existing users keep their names regardless.
    pub fn may_bind(&self, new: &Binding) -> bool {
        let is_kept =
            self.is_earlier_login(new) || self.access.bindings.bound.contains_key(&new.key());
        self.bindings().all(|old| {
            let (same_tenant, same_name) = (old.tenant == new.tenant, old.user == new.user);
            if old.is_same_person(new) {
                return !same_tenant || same_name;
            }
            let takes_name = match is_kept {
                true => same_tenant && same_name,
                false => same_name || old.unix_name() == new.user,
            };
            !takes_name && new.unix_user.as_deref() != Some(old.unix_name())
        })
    }

    /// At the upgrade to `Earlier::LoginBindings`: reserves the names of existing users for their next login.
    pub(crate) fn reserve_earlier_logins(&mut self) {
        let users = self.earlier_logins().into_iter();
        let earlier = users.map(|user| (user.tenant, user.name)).collect();
        Arc::make_mut(&mut self.access).bindings.earlier = earlier;
        self.derived.access_hash = self.access.hash(self.meta.version);
    }
}
