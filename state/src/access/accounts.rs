//! Records which tenant uses each Unix account, and assigns user IDs to those who have no account.
//!
//! The leader decides which account a task needs, because that depends on the node's agent. This module only keeps its
//! decisions, so that they are the same on all nodes and under every later leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{Feature, FieldError, JobId, LeaseId, User, UserKind, rules},
    scheduler::jobs::owner::parent,
};

/// These IDs are above the ranges of SSSD, FreeIPA, `/etc/subuid` and systemd's containers.
const DEFAULT_IDS: (u32, u32) = (2_100_000_000, 2_139_999_999);
/// Lower IDs belong to system accounts, and some programs read higher IDs as negative numbers.
const ALLOWED_IDS: (u64, u64) = (1_000, i32::MAX as u64);
/// The ID of `nobody`, and -1 in 16 bits.
const RESERVED_IDS: (u32, u32) = (65_534, 65_535);

/// The Unix accounts that tasks have used.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accounts {
    /// The first and the last ID to assign, if the operator has chosen them.
    ids: Option<(u32, u32)>,
    /// The IDs that were ever assigned, or that a lost log may have assigned, as inclusive ranges in ascending order.
    spent: Vec<(u32, u32)>,
    /// The assigned IDs, by holder.
    assigned: BTreeMap<String, u32>,
    /// The tenant that uses each account, by the account's name.
    tenants: BTreeMap<String, String>,
    /// The tenants and names of people whose names come from a claim that they may be able to edit.
    pub(crate) unverified: BTreeSet<(Option<String>, String)>,
    /// The last lease that was sold before [`Feature::Accounts`].
    last_earlier_lease: u64,
}

/// What a task needs before it can start. Anything that is recorded already stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AccountClaim {
    /// The name of an account, and the tenant that uses it.
    pub account: Option<(String, String)>,
    /// The user, buyer or filler that needs an ID.
    pub holder: Option<String>,
}

/// A change of [`Accounts`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountCommand {
    /// The leader records an account or assigns an ID.
    Claim(AccountClaim),
    /// Sets the first and the last ID to assign from now on.
    SetIds(u32, u32),
    /// Gives an account to a tenant, whoever has used it.
    Give {
        /// The account's name.
        account: String,
        /// The tenant, or [`crate::scheduler::jobs::JobSpec::NO_TENANT`].
        tenant: String,
    },
}

impl AccountCommand {
    /// Checks the values, and returns the first error.
    pub fn validate(&self) -> Result<(), FieldError> {
        match self {
            AccountCommand::Claim(_) => Ok(()),
            AccountCommand::SetIds(first, last) => {
                rules::range("ids", (*first).into(), ALLOWED_IDS.0, ALLOWED_IDS.1)?;
                rules::range("ids", (*last).into(), (*first).into(), ALLOWED_IDS.1)
            }
            AccountCommand::Give { account, tenant } => {
                rules::length("account", account.len(), 256)?;
                rules::name("tenant", tenant)
            }
        }
    }

    pub(crate) fn apply(&self, cluster: &mut Cluster) -> Result<(), FieldError> {
        self.validate()?;
        Accounts::change(cluster, |accounts| match self.clone() {
            AccountCommand::Claim(AccountClaim { account, holder }) => {
                if let Some((account, tenant)) = account {
                    accounts.tenants.entry(account).or_insert(tenant);
                }
                if let Some(holder) = holder.filter(|one| !accounts.assigned.contains_key(one))
                    && let Some(id) = accounts.spend(1)
                {
                    accounts.assigned.insert(holder, id);
                }
            }
            AccountCommand::SetIds(first, last) => accounts.ids = Some((first, last)),
            AccountCommand::Give { account, tenant } => {
                accounts.tenants.insert(account, tenant);
            }
        });
        Ok(())
    }

    /// The text for the audit log.
    pub(crate) fn summary(&self) -> String {
        match self {
            AccountCommand::Claim(_) => "record a Unix account".into(),
            AccountCommand::SetIds(first, last) => format!("assign the user IDs {first}-{last}"),
            AccountCommand::Give { account, tenant } => {
                format!("give the Unix account {account} to tenant {tenant}")
            }
        }
    }
}

impl Accounts {
    /// The accounts of a cluster.
    pub fn of(cluster: &Cluster) -> &Accounts {
        &cluster.access.accounts
    }

    /// The range from which IDs are assigned.
    pub fn ids(&self) -> RangeInclusive<u32> {
        let (first, last) = self.ids.unwrap_or(DEFAULT_IDS);
        first..=last
    }

    /// The assigned IDs, by holder.
    pub fn assigned(&self) -> &BTreeMap<String, u32> {
        &self.assigned
    }

    /// The tenant that uses each account, by the account's name.
    pub fn tenants(&self) -> &BTreeMap<String, String> {
        &self.tenants
    }

    /// The ID that the next holder receives, unless the range is used up.
    pub fn next_id(&self) -> Option<u32> {
        let skip = |id: u32, (first, last): &(u32, u32)| {
            if (*first..=*last).contains(&id) { last + 1 } else { id }
        };
        let id = self
            .spent
            .iter()
            .fold(*self.ids().start(), |id, spent| skip(skip(id, &RESERVED_IDS), spent));
        Some(skip(id, &RESERVED_IDS)).filter(|id| self.ids().contains(id))
    }

    /// Whether a person's name may have been chosen by that person, so that it must not select an account.
    pub fn is_unverified(&self, user: &User) -> bool {
        user.kind == UserKind::Person
            && self.unverified.contains(&(user.tenant.clone(), user.name.clone()))
    }

    /// For 0.6.0: whether a lease keeps the account that it had before the upgrade.
    pub fn is_earlier_lease(&self, original: LeaseId) -> bool {
        original.0 <= self.last_earlier_lease
    }

    /// Marks up to `count` IDs as used, and returns the first of them.
    fn spend(&mut self, count: u32) -> Option<u32> {
        let first = self.next_id()?;
        let last = first.saturating_add(count - 1).min(*self.ids().end());
        match self.spent.iter_mut().find(|(_, end)| end + 1 == first) {
            Some((_, end)) => *end = last,
            None => self.spent.push((first, last)),
        }
        self.spent.sort_unstable();
        Some(first)
    }

    pub(crate) fn change(cluster: &mut Cluster, change: impl FnOnce(&mut Accounts)) {
        change(&mut Arc::make_mut(&mut cluster.access).accounts);
        cluster.derived.access_hash = cluster.access.hash(cluster.meta.version);
    }

    /// After a restore: skips the IDs that the lost log may have assigned, at one in ten seconds.
    pub(crate) fn skip_lost_ids(cluster: &mut Cluster, age_s: u64) {
        if cluster.has(Feature::Accounts) && age_s >= 10 {
            let count = u32::try_from(age_s / 10).unwrap_or(u32::MAX);
            Accounts::change(cluster, |accounts| _ = accounts.spend(count));
        }
    }

    /// At the upgrade to [`Feature::Accounts`]: the jobs that have started and the leases keep their accounts.
    pub(crate) fn adopt(cluster: &mut Cluster) {
        let started = cluster.jobs.values().filter(|job| job.attempt > 0 && !job.state.ended());
        let ids: Vec<JobId> =
            started.flat_map(|job| [Some(job.id), parent(cluster, job.id)]).flatten().collect();
        for id in ids {
            *cluster.jobs.get_mut(id).expect("it was just listed").keeps_account = true;
        }
        let last_lease = cluster.meta.last_lease;
        Accounts::change(cluster, |accounts| accounts.last_earlier_lease = last_lease);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id_of(cluster: &mut Cluster, holder: &str) -> Option<u32> {
        let claim = AccountClaim { account: None, holder: Some(holder.into()) };
        AccountCommand::Claim(claim).apply(cluster).unwrap();
        Accounts::of(cluster).assigned().get(holder).copied()
    }

    fn set_ids(cluster: &mut Cluster, first: u32, last: u32) {
        AccountCommand::SetIds(first, last).apply(cluster).unwrap();
    }

    #[test]
    fn an_id_is_never_assigned_twice() {
        let cluster = &mut Cluster::newest();
        assert_eq!(id_of(cluster, "a"), Some(2_100_000_000));
        set_ids(cluster, 5_001, 5_002);
        let ids = ["a", "b", "c", "d"].map(|holder| id_of(cluster, holder));
        assert_eq!(ids, [Some(2_100_000_000), Some(5_001), Some(5_002), None]);
        set_ids(cluster, 5_000, 6_000);
        assert_eq!(["d", "e"].map(|holder| id_of(cluster, holder)), [Some(5_000), Some(5_003)]);
        Accounts::skip_lost_ids(cluster, 3_600);
        assert_eq!(id_of(cluster, "f"), Some(5_364));
        set_ids(cluster, 65_533, 70_000);
        let ids = ["g", "h", "i"].map(|holder| id_of(cluster, holder));
        assert_eq!(ids, [Some(65_533), Some(65_536), Some(65_537)]);
    }

    #[test]
    fn ranges_with_system_accounts_or_without_ids_are_rejected() {
        for (first, last) in [(0, 5_000), (999, 5_000), (5_000, 4_999), (5_000, 1 << 31)] {
            assert!(AccountCommand::SetIds(first, last).validate().is_err(), "{first}-{last}");
        }
    }

    #[test]
    fn only_an_operator_changes_the_tenant_of_an_account() {
        let cluster = &mut Cluster::newest();
        for tenant in ["lab", "ads"] {
            let claim = AccountClaim { account: Some(("ann".into(), tenant.into())), holder: None };
            AccountCommand::Claim(claim).apply(cluster).unwrap();
            assert_eq!(Accounts::of(cluster).tenants()["ann"], "lab");
        }
        AccountCommand::Give { account: "ann".into(), tenant: "ads".into() }
            .apply(cluster)
            .unwrap();
        assert_eq!(Accounts::of(cluster).tenants()["ann"], "ads");
    }
}
