//! Converts accounts to tenants, and to a tree of queues with the accounts' shares and limits.
//!
//! A tenant's job has no team, and belongs to one queue. The tree is therefore separate from the partitions' queues.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::scheduler::{claims::LEASED_QUEUE, queues::QueuePolicy};

use super::{
    associations::Associations,
    dump::{Dump, ROOT},
    entry::Entry,
    findings::Findings,
    names::{self, OPEN_LABEL},
    partitions::{DEFAULT_QUEUE, MAX_QUEUES},
    queue::SiteQueue,
};
use crate::FileError;

/// The queue that replaces the root account.
const ROOT_QUEUE: &str = "accounts";
/// The maximum number of levels in a queue tree.
const MAX_DEPTH: usize = 8;
const MAX_WEIGHT: u32 = 1_000_000;
/// The two spellings of a share that is inherited from the parent account.
const INHERITED_SHARE: [&str; 2] = ["parent", "2147483647"];
/// Settings that do not affect scheduling.
const DESCRIPTIVE: [&str; 4] = ["Description", "Organization", "Comment", "DefaultAccount"];

/// The tenant that replaces an account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tenant {
    /// The name of the tenant.
    pub name: String,
    /// The users of the account.
    pub users: BTreeSet<String>,
}

/// Appends the accounts' queues, and returns their tenants. `policy` has the cluster's default resources.
pub(super) fn convert(
    (mut dump, associations): (Dump, &Associations),
    policy: QueuePolicy,
    queues: &mut Vec<SiteQueue>,
    findings: &mut Findings,
) -> Result<Vec<Tenant>, FileError> {
    let Some(cluster) = dump.cluster.take() else { return Ok(Vec::new()) };
    let accounts = std::mem::take(&mut dump.accounts);
    let mut taken: BTreeSet<String> = queues.iter().map(|queue| queue.name.clone()).collect();
    taken.extend([DEFAULT_QUEUE, LEASED_QUEUE].map(str::to_owned));
    let mut tree = Tree { associations, queues, findings, taken };

    let root = SiteQueue {
        name: ROOT_QUEUE.to_owned(),
        source: "account root".to_owned(),
        label: Some(OPEN_LABEL.to_owned()),
        policy,
        ..SiteQueue::default()
    };
    let root = tree.add(root, ROOT, cluster, 1)?;
    let mut places = BTreeMap::from([(ROOT.to_owned(), root)]);
    let (mut tenants, mut tenant_names) = (BTreeMap::new(), BTreeSet::new());
    for (parent, entry) in accounts {
        let name = names::checked(&entry, "Account", &entry.name)?;
        if entry.name == ROOT || !tenant_names.insert(name.clone()) {
            let text = format!("the tenant name {name} is already in use; rename the account");
            return Err(entry.error("Account", text));
        }
        let above = places.get(&parent).ok_or_else(|| unknown_parent(&entry, &parent))?;
        let queue = SiteQueue {
            name: name.clone(),
            source: format!("account {}", entry.name),
            parent: Some(above.queue.clone()),
            tenant: Some(name.clone()),
            ..SiteQueue::default()
        };
        let account = entry.name.clone();
        let place = tree.add(queue, &account, entry, above.depth + 1)?;
        places.insert(account.clone(), place);
        tenants.insert(account, Tenant { name, users: BTreeSet::new() });
    }

    for (account, user) in dump.users {
        match tenants.get_mut(&account) {
            Some(tenant) => drop(tenant.users.insert(user.name.clone())),
            None if account == ROOT => {}
            None => return Err(unknown_parent(&user, &account)),
        }
        report_user(findings, &account, user);
    }
    for (name, qos) in dump.qos {
        report(findings, "QOS", &name, qos);
    }
    findings.note(
        "",
        "an account's share and Grp limits apply only to jobs in the account's queue, and a partition's limits only to \
         jobs in the partition's queue; a user's limits apply in each queue separately",
    );
    Ok(tenants.into_values().collect())
}

/// The position of an account in the queue tree.
struct Place {
    queue: String,
    depth: usize,
}

struct Tree<'a> {
    associations: &'a Associations,
    queues: &'a mut Vec<SiteQueue>,
    findings: &'a mut Findings,
    /// The queue names that are in use or reserved.
    taken: BTreeSet<String>,
}

impl Tree<'_> {
    /// Adds an account's queue with its limits, if the cluster can have another queue at this depth.
    fn add(
        &mut self,
        mut queue: SiteQueue,
        account: &str,
        mut entry: Entry,
        depth: usize,
    ) -> Result<Place, FileError> {
        self.associations.limit_account(&mut queue, account, self.findings);
        queue.weight = take_weight(&mut entry, self.findings)?.filter(|_| queue.parent.is_some());
        if self.taken.contains(&queue.name) {
            while self.taken.contains(&queue.name) {
                queue.name = names::checked(&entry, "Account", &format!("account-{}", queue.name))?;
            }
            let note = "an account's queue has the prefix `account-`, because its name is in use";
            self.findings.note(&entry.name, note);
        }
        let place = Place { queue: queue.name.clone(), depth };
        // The count of taken names includes the default queue, which always exists.
        if depth > MAX_DEPTH || self.taken.len() > MAX_QUEUES {
            let note = format!(
                "some accounts have no queue, because a cluster can have {MAX_QUEUES} queues in {MAX_DEPTH} levels"
            );
            self.findings.note(&entry.name, note);
            self.findings.omitted(&queue.name, "all");
        } else {
            self.taken.insert(queue.name.clone());
            self.queues.push(queue);
        }
        report(self.findings, "account", account, entry);
        Ok(place)
    }
}

pub(super) fn take_weight(
    account: &mut Entry,
    findings: &mut Findings,
) -> Result<Option<u32>, FileError> {
    if account.take_if("Fairshare", &INHERITED_SHARE) {
        findings.note(&account.name, "Fairshare=parent became the default weight of 1");
    }
    Ok(account.take_number::<u32>("Fairshare")?.map(|share| share.clamp(1, MAX_WEIGHT)))
}

pub(super) fn report_user(findings: &mut Findings, account: &str, mut user: Entry) {
    // The users of a team or a queue have equal shares.
    user.take_if("Fairshare", &["1"]);
    user.take_if("AdminLevel", &["none"]);
    report(findings, "user", &format!("{account}/{}", user.name), user);
}

pub(super) fn report(findings: &mut Findings, kind: &'static str, name: &str, mut entry: Entry) {
    for key in DESCRIPTIVE {
        entry.take(key);
    }
    findings.remaining_values(kind, name, &entry);
}

pub(super) fn unknown_parent(entry: &Entry, parent: &str) -> FileError {
    let text = format!("unknown account {parent}; define it with an Account line before this line");
    entry.error("Parent", text)
}
