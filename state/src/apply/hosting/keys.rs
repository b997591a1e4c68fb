//! Creates, changes, revokes, suspends and confirms API keys. A tenant cannot tell another tenant's key from a key that
//! does not exist.

use rowen_planted::{Bug, planted};

use crate::{
    Absent, ApiKey, Cluster, Counted, Feature, FieldError, KeyChange, KeyId, Principal, Problem,
    Refusal, SecretHash, Standing, apply::market::may_see, cluster::clip, jobs::spec::DAY_MS,
    market::line, rules,
};

/// The most keys of one tenant that are not revoked. At most as many revoked keys are kept.
const TENANT_KEYS: usize = 1_000;
/// The most keys in the cluster, including revoked keys.
const KEYS: usize = 262_144;
/// How long a revoked key stays visible. Billing records contain the key's name, so invoices do not need the key.
const REVOKED_MS: u64 = 35 * DAY_MS;

impl Cluster {
    pub(super) fn create_key(
        &mut self,
        (tenant, name): (&str, &str),
        (sha256, hint): (SecretHash, &str),
        settings: &KeyChange,
        by: &Principal,
    ) -> Result<KeyId, Refusal> {
        rules::name("name", name)?;
        if name.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(FieldError::invalid("name", Problem::NumericKeyName).into());
        }
        line("hint", hint, 8)?;
        self.check_key_change(settings)?;
        let buyer = self.buyer_named(tenant).filter(|_| may_see(by, tenant));
        let buyer = buyer.ok_or_else(|| Absent::Buyer(clip(tenant.to_owned())))?.id;
        self.check_buyer(tenant)?;
        let actor = self.access.acting_member(by)?;
        // A new key would escape the limit.
        if let Some((name, false)) = &actor
            && let Some(key) = self
                .keys_of(buyer)
                .find(|key| key.imposed.is_some() && key.member.as_ref() == Some(name))
        {
            return Err(Refusal::KeyLimited(key.name.clone()));
        }
        let member = actor.map(|(name, _)| name).into();
        let live = || self.keys_of(buyer).filter(|key| key.revoked_ms.is_none());
        if live().any(|key| key.name == name) {
            return Err(Refusal::KeyExists(name.to_owned()));
        }
        if self.derived.keys.by_hash.contains_key(&sha256) {
            return Err(Refusal::SecretExists);
        }
        for (count, limit) in [(live().count(), TENANT_KEYS), (self.hosted.keys.len(), KEYS)] {
            if count >= limit {
                return Err(Refusal::too_many(Counted::Keys, limit));
            }
        }
        self.settle_suspended_throughput(Some(tenant));
        *self.meta.last_key += 1;
        let id = KeyId(*self.meta.last_key);
        let mut key = ApiKey {
            id,
            buyer,
            tenant: tenant.to_owned(),
            name: name.to_owned(),
            sha256,
            hint: hint.to_owned(),
            created_ms: self.meta.now_ms,
            member,
            ..ApiKey::default()
        };
        key.change(settings);
        self.derived.keys.add(&key);
        self.hosted.keys.insert(id, key);
        Ok(id)
    }

    pub(super) fn set_key(
        &mut self,
        id: KeyId,
        change: &KeyChange,
        by: &Principal,
    ) -> Result<KeyId, Refusal> {
        self.unrevoked_key(id, by)?;
        self.access.check_owner(by, self.visible_key(id, by)?.member.as_deref())?;
        self.check_key_change(change)?;
        let (actor, has_limits) = (self.access.acting_member(by)?, self.has(Feature::MemberLimits));
        let key = self.visible_key(id, by)?;
        match actor {
            Some((_, false)) if !key.permits(change) => {
                return Err(Refusal::KeyLimited(key.name.clone()));
            }
            // An administrator's settings for its own key do not bind it.
            Some((name, _)) if key.member.as_ref() == Some(&name) => {}
            _ if has_limits && key.member.is_some() => {
                self.hosted.keys.get_mut(id).expect("looked up above").impose(change);
            }
            _ => {}
        }
        self.hosted.keys.get_mut(id).expect("looked up above").change(change);
        Ok(id)
    }

    pub(crate) fn revoke_key(&mut self, id: KeyId, by: &Principal) -> Result<KeyId, Refusal> {
        let &ApiKey { buyer, revoked_ms, ref member, ref imposed, .. } =
            self.visible_key(id, by)?;
        self.access.check_owner(by, member.as_deref())?;
        if imposed.is_some() && self.access.check_owner(by, None).is_ok() {
            *self.hosted.keys.get_mut(id).expect("looked up above").imposed = None;
        }
        if revoked_ms.is_some() || planted(Bug::RevokeForgotten) {
            return Ok(id);
        }
        let tenant = self.visible_key(id, by)?.tenant.clone();
        self.settle_suspended_throughput(Some(&tenant));
        let revoked = || self.keys_of(buyer).filter_map(|key| Some((key.revoked_ms?, key.id)));
        if let Some((_, oldest)) = revoked().min().filter(|_| revoked().count() >= TENANT_KEYS) {
            self.forget_key(oldest);
        }
        let key = self.hosted.keys.get_mut(id).expect("looked up above");
        (key.revoked_ms, key.is_suspended) = (Some(self.meta.now_ms), false);
        self.derived.keys.add(key);
        Ok(id)
    }

    /// Returns the number of keys that were suspended until now.
    pub(super) fn confirm_keys(
        &mut self,
        ids: Option<&[KeyId]>,
        by: &Principal,
    ) -> Result<u64, Refusal> {
        if by.standing != Standing::RunsIt {
            return Err(FieldError::invalid("confirm", Problem::OperatorsOnly).into());
        }
        for id in ids.unwrap_or_default() {
            self.unrevoked_key(*id, by)?;
        }
        self.settle_suspended_throughput(None);
        let all = || self.hosted.keys.iter().map(|(id, _)| id).collect();
        let mut confirmed = 0;
        for id in ids.map_or_else(all, <[KeyId]>::to_vec) {
            if self.hosted.keys.get(id).is_some_and(|key| key.is_suspended) {
                self.hosted.keys.get_mut(id).expect("just looked up").is_suspended = false;
                confirmed += 1;
            }
        }
        Ok(confirmed)
    }

    /// Suspends all keys after a restore, because some may have been revoked after the backup was made.
    pub(crate) fn restore_keys(&mut self) {
        let live = self.hosted.keys.values().filter(|key| key.revoked_ms.is_none());
        for id in live.map(|key| key.id).collect::<Vec<_>>() {
            self.hosted.keys.get_mut(id).expect("just listed").is_suspended = true;
        }
    }

    pub(super) fn forget_revoked_keys(&mut self) {
        while let Some(&(revoked_ms, id)) = self.derived.keys.revoked.get_min()
            && revoked_ms + REVOKED_MS <= self.meta.now_ms
        {
            self.forget_key(id);
        }
    }

    fn forget_key(&mut self, id: KeyId) {
        let key = self.hosted.keys.remove(id).expect("the index of keys is derived");
        self.derived.keys.remove(&key);
    }

    fn visible_key(&self, id: KeyId, by: &Principal) -> Result<&ApiKey, Absent> {
        self.hosted.keys.get(id).filter(|key| may_see(by, &key.tenant)).ok_or(Absent::Key(id))
    }

    fn unrevoked_key(&self, id: KeyId, by: &Principal) -> Result<(), Refusal> {
        let key = self.visible_key(id, by)?;
        key.revoked_ms.map_or(Ok(()), |_| Err(Refusal::KeyRevoked(key.name.clone())))
    }

    fn check_key_change(&self, change: &KeyChange) -> Result<(), FieldError> {
        change.validate(self.meta.now_ms)?;
        let is_unknown = |site: &&String| {
            site.is_empty() || self.fabric.nodes.iter().all(|node| node.site != **site)
        };
        match change.sites.iter().flatten().find(is_unknown) {
            Some(site) => {
                Err(FieldError::invalid("sites", Problem::UnknownSite { site: site.clone() }))
            }
            None => Ok(()),
        }
    }
}
