//! Resolves the limits that each account and user of a dump has or inherits, and writes them to teams and queues.
//!
//! In Slurm, the nearest association's `Max` limit replaces those above it, and a QOS replaces all of them. In Rowen, the
//! limits of all teams and queues above a job apply. So each receives only resolved limits, and only for its own account.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    model::{LimitKind, LimitPeriod},
    scheduler::limits::{LimitSet, MAX_LIMITED_USERS},
};

use super::{
    dump::{Dump, ROOT},
    entry::Entry,
    findings::Findings,
    limits::{Limits, lowest, or},
    names::{self, AccountsAs},
    qos::{Choice, Qos},
    queue::SiteQueue,
};
use crate::{FileError, sbatch::site_name};

/// The limits of an account, or of a user in an account.
#[derive(Clone, Debug, Default)]
struct Association {
    /// Its own `Grp` limits, and the `Max` limits that it has or inherits.
    limits: Limits,
    /// The kinds of the `Max` limits on its own line.
    own: BTreeSet<LimitKind>,
    /// The `Grp` limits of 0 that it has or inherits.
    locks: LimitSet,
    qos: Choice,
}

#[derive(Debug, Default)]
struct Account {
    association: Association,
    users: Vec<User>,
}

#[derive(Debug)]
struct User {
    name: String,
    partition: Option<String>,
    association: Association,
}

/// The limits of a whole dump.
#[derive(Debug)]
pub(super) struct Associations {
    pub(super) accounts_as: AccountsAs,
    accounts: BTreeMap<String, Account>,
    parents: BTreeSet<String>,
    qos: BTreeMap<String, Qos>,
}

impl Association {
    /// The association of a line below this one. Its `limits` have been removed from `entry`.
    fn below(
        &self,
        mut limits: Limits,
        entry: &mut Entry,
        qos: &BTreeMap<String, Entry>,
    ) -> Association {
        let (own, choice) = (limits.each_user.keys().copied().collect(), self.qos.below(entry));
        limits.each_user = or(&limits.each_user, &self.limits.each_user);
        let mut locks = limits.group.clone();
        locks.retain(|_, limit| limit.most == Some(0));
        if qos.contains_key(choice.name()) {
            entry.take("DefaultQOS");
            entry.take_if("QOS", &[choice.name()]);
        }
        entry.take_if("QOS", &["normal"]);
        Association { limits, own, locks: or(&locks, &self.locks), qos: choice }
    }
}

impl Associations {
    /// Removes the limits that have a counterpart from a dump. `partition_qos` are the QOS of partitions.
    pub(super) fn take(
        dump: &mut Dump,
        partition_qos: &BTreeSet<String>,
        (period, accounts_as): (LimitPeriod, AccountsAs),
        findings: &mut Findings,
    ) -> Result<Associations, FileError> {
        let (mut accounts, mut parents) = (BTreeMap::<String, Account>::new(), BTreeSet::new());
        let root = dump.cluster.iter_mut().map(|entry| ("", ROOT.to_owned(), entry));
        let below = dump
            .accounts
            .iter_mut()
            .map(|(parent, entry)| (parent.as_str(), entry.name.clone(), entry));
        for (parent, name, entry) in root.chain(below) {
            let above =
                accounts.get(parent).map(|above| above.association.clone()).unwrap_or_default();
            let association =
                above.below(Limits::take_with_models(entry, period)?, entry, &dump.qos);
            accounts.insert(name, Account { association, users: Vec::new() });
            parents.insert(parent.to_owned());
        }
        for (name, entry) in &mut dump.users {
            // The users of the root account have no tenant, so a queue could not tell them from other users.
            let has_limits = name != ROOT || accounts_as == AccountsAs::Teams;
            let Some(account) = accounts.get_mut(name).filter(|_| has_limits) else { continue };
            let association =
                account.association.below(Limits::take(entry, period)?, entry, &dump.qos);
            let partition = entry.take("Partition").map(|name| site_name(&name));
            if let Some(partition) = &partition {
                let note = "a user's association with one partition does not keep the user out of the others";
                findings.note(&format!("{name}/{}: {partition}", entry.name), note);
            }
            account.users.push(User { name: entry.name.clone(), partition, association });
        }
        let defaults =
            BTreeSet::from_iter(accounts.values().flat_map(Account::all).map(|one| one.qos.name()));
        let mut qos = BTreeMap::new();
        for (name, entry) in &mut dump.qos {
            let (before, is_default) = (entry.clone(), defaults.contains(name.as_str()));
            if !is_default && !partition_qos.contains(name) {
                continue;
            }
            let own = Qos::take(entry, period)?;
            // No queue or team contains just the jobs of a default QOS, so its `Grp` limits are reported.
            if !partition_qos.contains(name) {
                entry.restore(&before, "grp");
            }
            if is_default && !own.limits.each_user.is_empty() {
                let each = if accounts_as == AccountsAs::Teams { "team" } else { "queue" };
                findings.note(
                    name,
                    format!("the limits of a default QOS apply to each {each} separately"),
                );
            }
            qos.insert(name.clone(), own);
        }
        Ok(Associations { accounts_as, accounts, parents, qos })
    }

    /// The limits for each user of an association, in a partition whose QOS has the limits `partition`.
    fn resolved(&self, association: &Association, partition: &LimitSet) -> LimitSet {
        let first = match self.qos.get(association.qos.name()) {
            Some(qos) if qos.is_over_partition => or(&qos.limits.each_user, partition),
            Some(qos) => or(partition, &qos.limits.each_user),
            None => partition.clone(),
        };
        or(&first, &association.limits.each_user)
    }

    /// The same for a user's association, whose `Grp` limits also concern only that user.
    fn of_user(&self, user: &User, partition: &LimitSet) -> LimitSet {
        lowest(&self.resolved(&user.association, partition), &user.association.limits.group)
    }

    /// Gives an account's team or queue its limits.
    pub(super) fn limit_account(
        &self,
        holder: &mut SiteQueue,
        name: &str,
        findings: &mut Findings,
    ) {
        let Some(account) = self.accounts.get(name) else { return };
        let none = LimitSet::new();
        holder.limit_all(&account.association.limits);
        // A limit for each user would also apply in the subaccounts.
        let base = if self.parents.contains(name) {
            none.clone()
        } else {
            self.resolved(&account.association, &none)
        };
        holder.limit_each_user(&base);
        match self.accounts_as {
            AccountsAs::Teams => {
                for user in account.users_in(None, true) {
                    let limits = if user.partition.is_none() {
                        user.exception(&self.of_user(user, &none), &base)
                    } else {
                        differences(&self.resolved(&account.association, &none), &base)
                    };
                    except(holder, user.name.clone(), limits, findings);
                }
            }
            AccountsAs::Tenants if name == ROOT => {}
            AccountsAs::Tenants => self.except_tenant(holder, name, None, (&none, &base), findings),
        }
    }

    /// Gives a partition's queue the limits of its QOS, and those that users have in that partition. Returns false if the
    /// QOS is unknown.
    pub(super) fn limit_partition(
        &self,
        queue: &mut SiteQueue,
        qos: Option<&str>,
        findings: &mut Findings,
    ) -> bool {
        let own = qos.and_then(|name| self.qos.get(name)).map(|qos| &qos.limits);
        own.into_iter().for_each(|own| queue.limit_all(own));
        let first = own.map(|own| own.each_user.clone()).unwrap_or_default();
        let root = self.accounts.get(ROOT).filter(|_| self.accounts_as == AccountsAs::Tenants);
        let base =
            root.map_or_else(|| first.clone(), |root| self.resolved(&root.association, &first));
        queue.limit_each_user(&base);
        let (allowed, partition) = (queue.policy.allow_accounts.clone(), queue.name.clone());
        let is_allowed = |name: &&String| {
            allowed.is_empty()
                || allowed.contains(&site_name(name))
                || allowed.contains(&names::team(name))
        };
        let names = Vec::from_iter(self.accounts.keys().filter(is_allowed));
        match self.accounts_as {
            AccountsAs::Teams => {
                names.iter().for_each(|name| self.except_members(queue, name, &first, findings));
                names.iter().for_each(|name| self.keep_stricter(queue, name, &first, findings));
            }
            AccountsAs::Tenants => {
                for name in names.into_iter().filter(|name| *name != ROOT) {
                    self.except_tenant(queue, name, Some(&partition), (&first, &base), findings);
                }
            }
        }
        own.is_some() || qos.is_none()
    }

    /// Adds the limits that an account's users have in one partition, if their team cannot express them.
    fn except_members(
        &self,
        queue: &mut SiteQueue,
        name: &str,
        first: &LimitSet,
        findings: &mut Findings,
    ) {
        let (account, none) = (&self.accounts[name], LimitSet::new());
        for user in account.users_in(Some(&queue.name), false) {
            let own = self.of_user(user, first);
            let of_team = match user.partition {
                Some(_) => self.resolved(&account.association, &none),
                None => self.of_user(user, &none),
            };
            if lowest(&own, &of_team) != own {
                let note = "a team's limit for a user also applies in a queue that allows more, unlike in Slurm";
                findings.note(&format!("{name} in {}", queue.name), note);
            }
            let mut limits = differences(&own, first);
            let is_looser =
                |kind: &LimitKind| first.get(kind).is_some_and(|limit| limit.most < own[kind].most);
            limits.retain(|kind, limit| is_looser(kind) || of_team.get(kind) != Some(limit));
            if !limits.is_empty() {
                findings.note(
                    &user.name,
                    "a user's own limits in a queue apply to that user's jobs of every team",
                );
            }
            except(queue, user.name.clone(), limits, findings);
        }
    }

    /// Removes the exceptions that another account's `OverPartQOS` has given to this account's users, because they would
    /// also apply to this account's jobs.
    fn keep_stricter(
        &self,
        queue: &mut SiteQueue,
        name: &str,
        first: &LimitSet,
        findings: &mut Findings,
    ) {
        for user in self.accounts[name].users_in(Some(&queue.name), false) {
            let Some(limits) = queue.limits.users.get_mut(&user.name) else { continue };
            let (own, count) = (self.of_user(user, first), limits.len());
            limits.retain(|kind, limit| !first.contains_key(kind) || limit.most <= own[kind].most);
            if limits.len() < count {
                let note = "OverPartQOS does not raise the limit of a user who can use the partition with another account";
                findings.note(&format!("{} in {}", user.name, queue.name), note);
            }
            if limits.is_empty() {
                queue.limits.users.remove(&user.name);
            }
        }
    }

    /// Adds the limits in which a tenant and its users differ from `base`, which the queue has for each user. `first` has
    /// the limits of the partition's QOS.
    fn except_tenant(
        &self,
        queue: &mut SiteQueue,
        name: &str,
        partition: Option<&str>,
        (first, base): (&LimitSet, &LimitSet),
        findings: &mut Findings,
    ) {
        let (account, tenant) = (&self.accounts[name], site_name(name));
        // The `Grp` limits of an account's queue do not reach a partition's queue, but a 0 is also each user's limit.
        let locks = partition.map(|_| account.association.locks.clone()).unwrap_or_default();
        let of_account = lowest(&self.resolved(&account.association, first), &locks);
        except(queue, format!("{tenant}/*"), differences(&of_account, base), findings);
        for user in account.users_in(partition, false) {
            let own = lowest(&self.of_user(user, first), &locks);
            except(
                queue,
                format!("{tenant}/{}", user.name),
                user.exception(&own, &of_account),
                findings,
            );
        }
    }
}

impl Account {
    fn all(&self) -> impl Iterator<Item = &Association> {
        self.users.iter().map(|user| &user.association).chain([&self.association])
    }

    /// Each user's association for a partition, or else the general one, or else, with `or_any`, another.
    fn users_in(&self, partition: Option<&str>, or_any: bool) -> Vec<&User> {
        let rank = |user: &User| (user.partition.as_deref() == partition, user.partition.is_none());
        let mut all =
            Vec::from_iter(self.users.iter().filter(|user| or_any || rank(user) != (false, false)));
        all.sort_by_key(|user| (&user.name, std::cmp::Reverse(rank(user))));
        all.dedup_by_key(|user| &user.name);
        all
    }
}

impl User {
    /// The limits that turn `base` into `own`. Those on the user's line are always included, so that they replace the
    /// values of an earlier import.
    fn exception(&self, own: &LimitSet, base: &LimitSet) -> LimitSet {
        let mut listed = own.clone();
        listed.retain(|kind, _| self.association.own.contains(kind));
        or(&differences(own, base), &listed)
    }
}

/// Gives a user other limits than each user has.
fn except(holder: &mut SiteQueue, user: String, limits: LimitSet, findings: &mut Findings) {
    let users = &mut holder.limits.users;
    if users.len() >= MAX_LIMITED_USERS && !users.contains_key(&user) && !limits.is_empty() {
        findings.omitted(&holder.name, &user);
    } else if !limits.is_empty() {
        let own = users.entry(user).or_default();
        *own = lowest(&limits, own);
    }
}

/// The limits that turn `base` into `own`.
fn differences(own: &LimitSet, base: &LimitSet) -> LimitSet {
    let changed = LimitKind::ALL.into_iter().filter(|kind| own.get(kind) != base.get(kind));
    changed.map(|kind| (kind, own.get(&kind).copied().unwrap_or_default())).collect()
}
