//! Binds user names to identities at the login provider, and releases the bindings.

use std::sync::Arc;

use crate::{
    Cluster,
    access::{Access, Binding, bindings::BINDINGS},
    model::{
        Answer, Feature, Reply,
        reasons::{Absent, Counted, Refusal},
        rules::clip,
    },
};

impl Cluster {
    pub(crate) fn bind_user(&mut self, binding: &Binding) -> Answer {
        binding.validate()?;
        if !self.may_bind(binding) {
            return Err(Refusal::UserBound(binding.user.clone()));
        }
        let (key, bound) = (binding.key(), &self.access.bindings.bound);
        if bound.len() >= BINDINGS && !bound.contains_key(&key) {
            return Err(Refusal::too_many(Counted::Bindings, BINDINGS));
        }
        let is_new = !bound.contains_key(&key) && !self.is_earlier_login(binding);
        let is_checked = self.has(Feature::Accounts);
        let Access { bindings, accounts, .. } = Arc::make_mut(&mut self.access);
        if binding.unix_user.is_some() {
            accounts.unverified.remove(&key);
        } else if is_new && is_checked {
            accounts.unverified.insert(key.clone());
        }
        bindings.earlier.remove(&key);
        bindings.bound.insert(key, binding.clone());
        self.derived.access_hash = self.access.hash(self.meta.version);
        Ok(Reply::Done)
    }

    /// Also ends the user's logins, so that the previous holder of the name cannot act as the next one.
    pub(crate) fn release_user(&mut self, tenant: &Option<String>, user: &str) -> Answer {
        let key = (tenant.clone(), user.to_owned());
        if !self.access.bindings.bound.contains_key(&key) {
            return Err(Absent::Binding(clip(user.to_owned())).into());
        }
        if tenant.is_none() {
            self.teams.forget_sign_in(user);
        }
        let access = Arc::make_mut(&mut self.access);
        access.bindings.bound.remove(&key);
        access.accounts.unverified.remove(&key);
        access.tokens.retain(|secret, token| {
            token.tenant != *tenant || token.login_name(secret) != Some(user)
        });
        self.derived.access_hash = self.access.hash(self.meta.version);
        Ok(Reply::Done)
    }
}
