//! Resolves the limits that each account and user of a dump has or inherits, and writes them to queues.
//!
//! In Slurm, the nearest association's `Max` limit replaces those above it, and a QOS replaces all of them. In Rowen, the
//! limits of all queues above a job apply. So a queue receives only resolved limits, and only for its own account.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    model::{LimitKind, LimitPeriod},
    scheduler::limits::{LimitSet, MAX_LIMITED_USERS},
};

use super::{
    dump::{Dump, ROOT},
    findings::Findings,
    limits::{Limits, lowest, or},
    queue::SiteQueue,
};
use crate::{FileError, sbatch::site_name};

/// The limits of an account.
#[derive(Clone, Debug, Default)]
struct Account {
    /// Its own `Grp` limits, and the `Max` limits that it has or inherits.
    limits: Limits,
    /// The `Max` limits of its default QOS.
    of_qos: LimitSet,
    users: Vec<User>,
}

/// A user association that has limits, or a default QOS, of its own.
#[derive(Clone, Debug)]
struct User {
    name: String,
    partition: Option<String>,
    limits: Limits,
    of_qos: Option<LimitSet>,
}

/// The limits of a whole dump.
#[derive(Debug, Default)]
pub(super) struct Associations {
    accounts: BTreeMap<String, Account>,
    parents: BTreeSet<String>,
    qos: BTreeMap<String, Limits>,
}

impl Associations {
    /// Removes the limits that have a counterpart from a dump. `partition_qos` are the QOS of partitions.
    pub(super) fn take(
        dump: &mut Dump,
        partition_qos: &BTreeSet<String>,
        period: LimitPeriod,
        findings: &mut Findings,
    ) -> Result<Associations, FileError> {
        let mut all = Associations::default();
        let entries = dump
            .cluster
            .iter()
            .chain(dump.accounts.iter().chain(&dump.users).map(|(_, entry)| entry));
        let defaults: BTreeSet<String> =
            entries.filter_map(|entry| Some(dump.default_qos(entry)?.name.clone())).collect();
        for (name, entry) in &mut dump.qos {
            let before = entry.clone();
            if partition_qos.contains(name) || defaults.contains(name) {
                all.qos.insert(name.clone(), Limits::take_with_models(entry, period)?);
            }
            // No queue contains just the jobs of a default QOS, so its `Grp` limits are reported.
            if !partition_qos.contains(name) {
                entry.restore(&before, "grp");
            }
            if defaults.contains(name) && !all.qos[name].each_user.is_empty() {
                findings.note(name, "the limits of a default QOS apply to each queue separately");
            }
        }
        let (mut cluster, mut accounts, mut users) = (
            dump.cluster.take(),
            std::mem::take(&mut dump.accounts),
            std::mem::take(&mut dump.users),
        );
        let root = cluster.iter_mut().map(|entry| ("", ROOT.to_owned(), entry));
        for (parent, name, entry) in root.chain(
            accounts.iter_mut().map(|(parent, entry)| (parent.as_str(), entry.name.clone(), entry)),
        ) {
            let mut limits = Limits::take_with_models(entry, period)?;
            let (inherited, inherited_qos) = all
                .accounts
                .get(parent)
                .map(|above| (above.limits.each_user.clone(), above.of_qos.clone()))
                .unwrap_or_default();
            limits.each_user = or(&limits.each_user, &inherited);
            let of_qos = all.take_default_qos(dump, entry).unwrap_or(inherited_qos);
            all.accounts.insert(name, Account { limits, of_qos, users: Vec::new() });
            all.parents.insert(parent.to_owned());
        }
        // The users of the root account have no tenant, so a queue could not tell them from other users.
        for (account, entry) in users.iter_mut().filter(|(account, _)| account != ROOT) {
            let (limits, of_qos) =
                (Limits::take(entry, period)?, all.take_default_qos(dump, entry));
            let is_own =
                !limits.group.is_empty() || !limits.each_user.is_empty() || of_qos.is_some();
            if let Some(account) = all.accounts.get_mut(account).filter(|_| is_own) {
                account.users.push(User {
                    name: entry.name.clone(),
                    partition: entry.take("Partition"),
                    limits,
                    of_qos,
                });
            }
        }
        (dump.cluster, dump.accounts, dump.users) = (cluster, accounts, users);
        Ok(all)
    }

    fn take_default_qos(&self, dump: &Dump, entry: &mut super::entry::Entry) -> Option<LimitSet> {
        let name = dump.default_qos(entry)?.name.clone();
        entry.take("DefaultQOS");
        entry.take_if("QOS", &[&name]);
        Some(self.qos[&name].each_user.clone())
    }

    /// Gives an account's queue its limits.
    pub(super) fn limit_account(&self, queue: &mut SiteQueue, name: &str, findings: &mut Findings) {
        let Some(account) = self.accounts.get(name) else { return };
        queue.limit_all(&account.limits);
        let each_user = or(&account.of_qos, &account.limits.each_user);
        let is_leaf = !self.parents.contains(name);
        if is_leaf {
            queue.limit_each_user(&each_user);
        }
        if name != ROOT {
            let base = if is_leaf { each_user } else { LimitSet::new() };
            add_exceptions(queue, (name, account), None, (&LimitSet::new(), &base), findings);
        }
    }

    /// Gives a partition's queue the limits of its QOS, and the limits that each user has in any partition. Returns false
    /// if the QOS is unknown.
    pub(super) fn limit_partition(
        &self,
        queue: &mut SiteQueue,
        partition: &str,
        qos: Option<&str>,
        findings: &mut Findings,
    ) -> bool {
        let own = qos.and_then(|name| self.qos.get(name));
        own.into_iter().for_each(|own| queue.limit_all(own));
        let first = own.map(|own| own.each_user.clone()).unwrap_or_default();
        let root = self
            .accounts
            .get(ROOT)
            .map(|root| or(&root.of_qos, &root.limits.each_user))
            .unwrap_or_default();
        let base = or(&first, &root);
        queue.limit_each_user(&base);
        for (name, account) in self.accounts.iter().filter(|(name, _)| *name != ROOT) {
            if queue.policy.allow_accounts.is_empty()
                || queue.policy.allow_accounts.contains(&site_name(name))
            {
                add_exceptions(queue, (name, account), Some(partition), (&first, &base), findings);
            }
        }
        own.is_some() || qos.is_none()
    }
}

/// Adds the limits in which an account and its users differ from `base`, which the queue has for each user. The limits in
/// `first` replace all `Max` limits.
fn add_exceptions(
    queue: &mut SiteQueue,
    (name, account): (&str, &Account),
    partition: Option<&str>,
    (first, base): (&LimitSet, &LimitSet),
    findings: &mut Findings,
) {
    let of_account = or(first, &or(&account.of_qos, &account.limits.each_user));
    let mut all = vec![("*", differences(&of_account, base))];
    let mut users: Vec<&User> = account
        .users
        .iter()
        .filter(|user| user.partition.is_none() || user.partition.as_deref() == partition)
        .collect();
    users.sort_by_key(|user| user.partition.is_some()); // An association with a partition replaces the general one.
    for user in users {
        let of_qos = user.of_qos.as_ref().unwrap_or(&account.of_qos);
        let max = or(first, &or(of_qos, &or(&user.limits.each_user, &account.limits.each_user)));
        all.retain(|(other, _)| *other != user.name);
        let own = lowest(&max, &user.limits.group);
        // A limit that equals the account's is listed too, so that it replaces the value of an earlier import.
        let mut limits = own.clone();
        limits.retain(|kind, _| user.limits.each_user.contains_key(kind));
        all.push((&user.name, or(&differences(&own, &of_account), &limits)));
    }
    for (user, limits) in all.into_iter().filter(|(_, limits)| !limits.is_empty()) {
        if queue.limits.users.len() < MAX_LIMITED_USERS {
            queue.limits.users.insert(format!("{}/{user}", site_name(name)), limits);
        } else {
            findings.note(&queue.name, format!("some users' limits were omitted, because a queue can have them for {MAX_LIMITED_USERS} users"));
        }
    }
}

/// The limits that turn `base` into `own`.
fn differences(own: &LimitSet, base: &LimitSet) -> LimitSet {
    let changed = LimitKind::ALL.into_iter().filter(|kind| own.get(kind) != base.get(kind));
    changed.map(|kind| (kind, own.get(&kind).copied().unwrap_or_default())).collect()
}
