//! Creates, changes, revokes, suspends and confirms API keys. A tenant cannot tell another tenant's key from a key that
//! does not exist.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    access::SecretHash,
    commerce::{
        Commerce,
        hosting::{ApiKey, KeyChange, key::personal::NO_BUYER},
        market::{commands::may_see, line},
    },
    model::{
        Earlier, FieldError, KeyId, Principal, Standing,
        reasons::{Absent, Counted, Problem, Refusal, TeamProblem},
        rules::{self, clip},
    },
    scheduler::jobs::spec::DAY_MS,
};

/// The most keys of one tenant that are not revoked. At most as many revoked keys are kept.
const TENANT_KEYS: usize = 1_000;
/// The most keys in the cluster, including revoked keys.
const KEYS: usize = 262_144;
/// How long a revoked key stays visible. Billing records contain the key's name, so invoices do not need the key.
const REVOKED_MS: u64 = 35 * DAY_MS;

impl Commerce {
    pub(crate) fn create_key(
        cluster: &mut Cluster,
        (tenant, name): (&str, &str),
        secret: (SecretHash, &str),
        settings: &KeyChange,
        by: &Principal,
    ) -> Result<KeyId, Refusal> {
        Self::check_new_key(cluster, name, secret.1, settings)?;
        let buyer = cluster.commerce.buyer_named(tenant).filter(|_| may_see(by, tenant));
        let buyer = buyer.ok_or_else(|| Absent::Buyer(clip(tenant.to_owned())))?.id;
        cluster.commerce.check_buyer(tenant)?;
        let key =
            ApiKey { buyer, tenant: tenant.to_owned(), name: name.to_owned(), ..ApiKey::default() };
        Self::add_key(cluster, key, secret, settings, by)
    }

    pub(crate) fn create_personal_key(
        cluster: &mut Cluster,
        (team, name): (Option<&str>, &str),
        secret: (SecretHash, &str),
        settings: &KeyChange,
        by: &Principal,
    ) -> Result<KeyId, Refusal> {
        Self::check_new_key(cluster, name, secret.1, settings)?;
        if by.tenant().is_some() {
            return Err(FieldError::invalid("team", Problem::Team(TeamProblem::OfTenant)).into());
        }
        let user = by.job_user(cluster);
        let team = Some(Self::team_for_key(cluster, &user, team)?.into()).into();
        let known = cluster.commerce.personal_keys(&user).next().map(|key| key.tenant.clone());
        let tenant = known.unwrap_or_else(|| format!("_person{}", *cluster.meta.last_key + 1));
        let key =
            ApiKey { buyer: NO_BUYER, tenant, name: name.to_owned(), team, ..ApiKey::default() };
        Self::add_key(cluster, key, secret, settings, by)
    }

    fn check_new_key(
        cluster: &Cluster,
        name: &str,
        hint: &str,
        settings: &KeyChange,
    ) -> Result<(), Refusal> {
        rules::name("name", name)?;
        if name.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(FieldError::invalid("name", Problem::NumericKeyName).into());
        }
        line("hint", hint, 8)?;
        Ok(Self::check_key_change(cluster, settings)?)
    }

    /// The member or colleague who acts on a key, and whether that is an administrator or an operator.
    fn actor(
        cluster: &Cluster,
        key: &ApiKey,
        by: &Principal,
    ) -> Result<Option<(String, bool)>, Absent> {
        match key.team.is_some() {
            true => Ok(Some((by.job_user(cluster), by.standing == Standing::RunsIt))),
            false => cluster.access.acting_member(by),
        }
    }

    /// Fails unless the caller owns the key or manages it. Returns whether the caller manages it.
    fn check_key_owner(cluster: &Cluster, id: KeyId, by: &Principal) -> Result<bool, Refusal> {
        let key = cluster.commerce.visible_key(id, by)?;
        match Self::actor(cluster, key, by)? {
            Some((name, false)) if key.member.as_ref() == Some(&name) => Ok(false),
            Some((_, false)) if key.team.is_some() => Err(Absent::Key(id).into()),
            Some((_, false)) => Err(Refusal::NotAdministrator),
            _ => Ok(true),
        }
    }

    /// `key` has its name and its owner.
    fn add_key(
        cluster: &mut Cluster,
        key: ApiKey,
        (sha256, hint): (SecretHash, &str),
        settings: &KeyChange,
        by: &Principal,
    ) -> Result<KeyId, Refusal> {
        let (actor, name, tenant) = (Self::actor(cluster, &key, by)?, &*key.name, &*key.tenant);
        // A new key would escape the limit.
        if let Some((name, false)) = &actor
            && let Some(key) = cluster
                .commerce
                .keys_of_tenant(tenant)
                .find(|key| key.imposed.is_some() && key.member.as_ref() == Some(name))
        {
            return Err(Refusal::KeyLimited(key.name.clone()));
        }
        let member = actor.map(|(name, _)| name).into();
        let live =
            || cluster.commerce.keys_of_tenant(tenant).filter(|key| key.revoked_ms.is_none());
        if live().any(|key| key.name == name) {
            return Err(Refusal::KeyExists(name.to_owned()));
        }
        if cluster.commerce.key_index.by_hash.contains_key(&sha256) {
            return Err(Refusal::SecretExists);
        }
        for (count, limit) in
            [(live().count(), TENANT_KEYS), (cluster.commerce.hosted.keys.len(), KEYS)]
        {
            if count >= limit {
                return Err(Refusal::too_many(Counted::Keys, limit));
            }
        }
        Self::settle_suspended_throughput(cluster, Some(tenant));
        *cluster.meta.last_key += 1;
        let id = KeyId(*cluster.meta.last_key);
        let mut key = ApiKey {
            id,
            sha256,
            hint: hint.to_owned(),
            created_ms: cluster.meta.now_ms,
            member,
            ..key
        };
        key.change(settings);
        cluster.commerce.key_index.add(&key);
        cluster.commerce.hosted.keys.insert(id, key);
        Ok(id)
    }

    pub(crate) fn set_key(
        cluster: &mut Cluster,
        id: KeyId,
        change: &KeyChange,
        by: &Principal,
    ) -> Result<KeyId, Refusal> {
        cluster.commerce.unrevoked_key(id, by)?;
        Self::check_key_owner(cluster, id, by)?;
        Self::check_key_change(cluster, change)?;
        let key = cluster.commerce.visible_key(id, by)?;
        let (actor, has_limits) =
            (Self::actor(cluster, key, by)?, cluster.has(Earlier::MemberLimits));
        match actor {
            Some((_, false)) if !key.permits(change) => {
                return Err(Refusal::KeyLimited(key.name.clone()));
            }
            // An administrator's settings for its own key do not bind it.
            Some((name, _)) if key.member.as_ref() == Some(&name) => {}
            _ if has_limits && key.member.is_some() => {
                cluster.commerce.hosted.keys.get_mut(id).expect("looked up above").impose(change);
            }
            _ => {}
        }
        cluster.commerce.hosted.keys.get_mut(id).expect("looked up above").change(change);
        Ok(id)
    }

    pub(crate) fn revoke_key(
        cluster: &mut Cluster,
        id: KeyId,
        by: &Principal,
    ) -> Result<KeyId, Refusal> {
        let manages = Self::check_key_owner(cluster, id, by)?;
        let &ApiKey { revoked_ms, ref imposed, .. } = cluster.commerce.visible_key(id, by)?;
        if imposed.is_some() && manages {
            *cluster.commerce.hosted.keys.get_mut(id).expect("looked up above").imposed = None;
        }
        if revoked_ms.is_none() && !planted(Bug::RevokeForgotten) {
            Self::end_key(cluster, id);
        }
        Ok(id)
    }

    /// Revokes a key that is not revoked yet.
    pub(super) fn end_key(cluster: &mut Cluster, id: KeyId) {
        let tenant =
            cluster.commerce.hosted.keys.get(id).expect("the caller looked it up").tenant.clone();
        Self::settle_suspended_throughput(cluster, Some(&tenant));
        let revoked = || {
            cluster
                .commerce
                .keys_of_tenant(&tenant)
                .filter_map(|key| Some((key.revoked_ms?, key.id)))
        };
        if let Some((_, oldest)) = revoked().min().filter(|_| revoked().count() >= TENANT_KEYS) {
            cluster.commerce.forget_key(oldest);
        }
        let key = cluster.commerce.hosted.keys.get_mut(id).expect("looked up above");
        (key.revoked_ms, key.is_suspended) = (Some(cluster.meta.now_ms), false);
        cluster.commerce.key_index.add(key);
    }

    /// Returns the number of keys that were suspended until now.
    pub(crate) fn confirm_keys(
        cluster: &mut Cluster,
        ids: Option<&[KeyId]>,
        by: &Principal,
    ) -> Result<u64, Refusal> {
        if by.standing != Standing::RunsIt {
            return Err(FieldError::invalid("confirm", Problem::OperatorsOnly).into());
        }
        for id in ids.unwrap_or_default() {
            cluster.commerce.unrevoked_key(*id, by)?;
        }
        Self::settle_suspended_throughput(cluster, None);
        let all = || cluster.commerce.hosted.keys.iter().map(|(id, _)| id).collect();
        let mut confirmed = 0;
        for id in ids.map_or_else(all, <[KeyId]>::to_vec) {
            if cluster.commerce.hosted.keys.get(id).is_some_and(|key| key.is_suspended) {
                cluster.commerce.hosted.keys.get_mut(id).expect("just looked up").is_suspended =
                    false;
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

    pub(crate) fn forget_revoked_keys(cluster: &mut Cluster) {
        while let Some(&(revoked_ms, id)) = cluster.commerce.key_index.revoked.get_min()
            && revoked_ms + REVOKED_MS <= cluster.meta.now_ms
        {
            cluster.commerce.forget_key(id);
        }
    }

    pub(super) fn forget_key(&mut self, id: KeyId) {
        let key = self.hosted.keys.remove(id).expect("the index of keys is derived");
        self.key_index.remove(&key);
    }

    fn visible_key(&self, id: KeyId, by: &Principal) -> Result<&ApiKey, Absent> {
        self.hosted.keys.get(id).filter(|key| may_see(by, &key.tenant)).ok_or(Absent::Key(id))
    }

    fn unrevoked_key(&self, id: KeyId, by: &Principal) -> Result<(), Refusal> {
        let key = self.visible_key(id, by)?;
        key.revoked_ms.map_or(Ok(()), |_| Err(Refusal::KeyRevoked(key.name.clone())))
    }

    fn check_key_change(view: &Cluster, change: &KeyChange) -> Result<(), FieldError> {
        change.validate(view.meta.now_ms)?;
        let is_unknown = |site: &&String| {
            site.is_empty() || view.fabric.nodes.iter().all(|node| node.site != **site)
        };
        match change.sites.iter().flatten().find(is_unknown) {
            Some(site) => {
                Err(FieldError::invalid("sites", Problem::UnknownSite { site: site.clone() }))
            }
            None => Ok(()),
        }
    }
}
