//! Sets and removes secrets, and validates the secrets that a job or filler references.

use crate::{
    Cluster,
    model::{
        Answer, FieldError, Principal, Reply, UserKind,
        reasons::{Absent, Counted, Problem, Refusal},
        rules::{clip, length},
    },
    scheduler::secrets::{SECRET_BYTES, SECRETS, Secret, SecretId, SecretRefs, check_secret_name},
};

/// Encryption makes a value longer by less than this.
const SEAL_BYTES: usize = 64;

impl Cluster {
    pub(crate) fn set_secret(&mut self, name: &str, sealed: &[u8], by: &Principal) -> Answer {
        check_secret_name("name", name)?;
        length("value", sealed.len(), SECRET_BYTES + SEAL_BYTES)?;
        let id = SecretId { owner: by.secret_owner(), name: name.to_owned() };
        if self.secret(&id).is_none() {
            let (own, all) = (self.secrets_sharing_limit(&id.owner), self.secrets.len());
            for (count, limit) in [(own, SECRETS.0), (all, SECRETS.1)] {
                if count >= limit {
                    return Err(Refusal::too_many(Counted::Secrets, limit));
                }
            }
        }
        let secret = Secret { id: id.clone(), sealed: sealed.to_vec(), set_ms: self.meta.now_ms };
        let new = secret.hash(self.meta.version);
        let old = self.secrets.insert(id, secret).map_or(0, |old| old.hash(self.meta.version));
        self.derived.secrets_digest =
            self.derived.secrets_digest.wrapping_sub(old).wrapping_add(new);
        Ok(Reply::Done)
    }

    /// The members that a tenant invites have one limit together, so that they cannot fill the cluster's.
    fn secrets_sharing_limit(&self, owner: &str) -> usize {
        let Some(at) = owner.find(UserKind::Member.prefix()) else {
            return self.secrets_of(owner).count();
        };
        let members = &owner[..at + UserKind::Member.prefix().len()];
        let from_first =
            self.secrets.range(SecretId { owner: members.into(), name: String::new() }..);
        from_first.take_while(|(id, _)| id.owner.starts_with(members)).count()
    }

    pub(crate) fn remove_secrets_of_tenant(&mut self, tenant: &str) {
        let owner = format!("tenant/{tenant}/");
        let from_first =
            self.secrets.range(SecretId { owner: owner.clone(), name: String::new() }..);
        let own = from_first.map(|(id, _)| id).take_while(|id| id.owner.starts_with(&owner));
        for id in own.cloned().collect::<Vec<_>>() {
            self.forget_secret(id).expect("just listed");
        }
    }

    pub(crate) fn remove_secret(&mut self, name: &str, by: &Principal) -> Answer {
        self.forget_secret(SecretId { owner: by.secret_owner(), name: name.to_owned() })
    }

    fn forget_secret(&mut self, id: SecretId) -> Answer {
        let old = self.secrets.remove(&id).ok_or_else(|| Absent::Secret(clip(id.name)))?;
        self.derived.secrets_digest =
            self.derived.secrets_digest.wrapping_sub(old.hash(self.meta.version));
        Ok(Reply::Done)
    }

    /// The secrets that a principal names, as the state keeps them. It is an error if the principal does not have one.
    pub(crate) fn own_secrets(
        &self,
        asked: &SecretRefs,
        by: &Principal,
    ) -> Result<SecretRefs, FieldError> {
        if asked.names.is_empty() {
            return Ok(SecretRefs::default());
        }
        let own = SecretRefs { owner: by.secret_owner(), names: asked.names.clone() };
        if let Some((variable, id)) = own.ids().find(|(_, id)| self.secret(id).is_none()) {
            return Err(FieldError::invalid(
                &format!("env.{variable}"),
                Problem::UnknownSecret { name: id.name.clone() },
            ));
        }
        Ok(own)
    }
}
