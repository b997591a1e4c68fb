//! Converts partitions to queues. Each partition's nodes receive a label that its queue selects, so partitions can
//! overlap.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use rowen_state::scheduler::{claims::LEASED_QUEUE, teams::Member};
use rowen_topology::NodeRecord;

use super::{
    access::{self, NO, UNENFORCED},
    associations::Associations,
    dump::Dump,
    entry::{Entry, file_error},
    findings::Findings,
    names::{self, AccountsAs, CLOSED_LABEL, OPEN_LABEL, partition_label},
    policy::{self, Defaults},
    queue::SiteQueue,
};
use crate::FileError;
use crate::sbatch::site_name;

/// The queue of jobs that do not specify one.
pub(super) const DEFAULT_QUEUE: &str = "default";
/// The maximum number of queues in a cluster.
pub(super) const MAX_QUEUES: usize = 1_024;
const MAX_LABELS: usize = 64;
/// The spellings of Slurm's Boolean true.
const YES: &[&str] = &["yes", "up", "true", "1"];

/// The restrictions that queues enforce, with the values that restrict nothing.
const ACCOUNT_LISTS: [(&str, &[&str]); 2] =
    [("AllowAccounts", &["all", ""]), ("DenyAccounts", &[""])];
/// Other settings, with the values that describe how every queue behaves.
const NEUTRAL: [(&str, &[&str]); 8] = [
    ("Default", NO),
    ("Exclusive", NO),
    ("ExclusiveUser", NO),
    ("Hidden", NO),
    ("MaxNodes", &["unlimited", "infinite"]),
    ("MinNodes", &["0", "1"]),
    ("OverSubscribe", &["no"]),
    ("PreemptMode", &["off"]),
];

/// Checks the names of the partitions, and returns the requested ones and the others, without their neutral settings.
pub(super) fn select(
    mut all: Vec<Entry>,
    requested: &[String],
    conf: &Path,
) -> Result<(Vec<Entry>, Vec<Entry>), FileError> {
    let mut taken = BTreeSet::from([DEFAULT_QUEUE.to_owned(), LEASED_QUEUE.to_owned()]);
    for entry in &mut all {
        let name = names::checked(entry, "PartitionName", &entry.name)?;
        if !taken.insert(name.clone()) {
            let text = format!("the queue name {name} is already in use; rename the partition");
            return Err(entry.error("PartitionName", text));
        }
        if taken.len() > MAX_QUEUES {
            return Err(entry.error("PartitionName", format!("more than {MAX_QUEUES} queues")));
        }
        for (key, values) in ACCOUNT_LISTS.iter().chain(&UNENFORCED).chain(&NEUTRAL) {
            entry.take_if(key, values);
        }
    }
    // If several partitions are marked as the default, Slurm uses the last one.
    let mut has_default = false;
    for entry in all.iter_mut().rev() {
        if entry.take_if("Default", YES) && !has_default {
            entry.set("Default", "yes");
            has_default = true;
        }
    }
    let known: Vec<String> = all.iter().map(|entry| site_name(&entry.name)).collect();
    let wanted: Vec<String> = requested.iter().map(|name| site_name(name)).collect();
    if let Some(name) = requested.iter().find(|name| !known.contains(&site_name(name))) {
        let text = format!("unknown partition {name}; the partitions are {}", known.join(", "));
        return Err(file_error(conf, text));
    }
    Ok(all
        .into_iter()
        .partition(|entry| wanted.is_empty() || wanted.contains(&site_name(&entry.name))))
}

/// Labels the nodes of each partition. With `mark_open`, also marks the nodes that all accounts may use.
pub(super) fn label(
    (partitions, others): (&[Entry], &[Entry]),
    node_sets: &[Entry],
    mark_open: bool,
    nodes: &mut [NodeRecord],
) -> Result<(), FileError> {
    let by_name: BTreeMap<String, usize> =
        nodes.iter().map(|node| node.name.clone()).zip(0..).collect();
    let sets: BTreeMap<&str, &Entry> = node_sets.iter().map(|set| (&*set.name, set)).collect();
    let mut is_closed_at: BTreeMap<usize, bool> = BTreeMap::new();
    for partition in partitions {
        let is_closed = is_closed(partition);
        let is_open =
            !is_closed && ACCOUNT_LISTS.iter().all(|(key, _)| partition.get(key).is_none());
        let mut keys = vec![partition_label(&partition.name)];
        keys.extend((is_open && mark_open).then(|| OPEN_LABEL.to_owned()));
        for index in members(partition, &sets, &by_name, nodes)? {
            *is_closed_at.entry(index).or_insert(true) &= is_closed;
            let node = &mut nodes[index];
            node.labels.extend(keys.iter().map(|key| (key.clone(), "true".to_owned())));
            if node.labels.len() > MAX_LABELS {
                let text = format!(
                    "node {} has more than {MAX_LABELS} features and partitions; import fewer with --partition",
                    node.name
                );
                return Err(partition.error("Nodes", text));
            }
        }
    }
    // A later import could not remove the label from the nodes that another partition opens.
    for other in others.iter().filter(|other| !is_closed(other)) {
        for index in members(other, &sets, &by_name, nodes).unwrap_or_default() {
            is_closed_at.remove(&index);
        }
    }
    for (index, _) in is_closed_at.into_iter().filter(|(_, is_closed)| *is_closed) {
        nodes[index].labels.insert(CLOSED_LABEL.to_owned(), "true".to_owned());
    }
    Ok(())
}

fn is_closed(partition: &Entry) -> bool {
    !access::unenforced(partition).is_empty() || partition.get("AllowAccounts").is_some()
}

/// The indexes of the nodes of a partition or a node set.
fn members(
    entry: &Entry,
    sets: &BTreeMap<&str, &Entry>,
    by_name: &BTreeMap<String, usize>,
    nodes: &[NodeRecord],
) -> Result<BTreeSet<usize>, FileError> {
    let list = entry.get("Nodes").unwrap_or_default().trim();
    if list.eq_ignore_ascii_case("all") {
        return Ok((0..nodes.len()).collect());
    }
    let mut found = BTreeSet::new();
    if let Some(feature) = entry.get("Feature").map(str::to_lowercase) {
        found.extend((0..nodes.len()).filter(|index| nodes[*index].labels.contains_key(&feature)));
    }
    // Spaces also separate the names in a quoted list.
    let parts = list.split_whitespace().map(|part| part.trim_matches(','));
    let list = parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join(",");
    let names = if list.is_empty() { Vec::new() } else { entry.hosts("Nodes", &list)? };
    for name in BTreeSet::from_iter(names) {
        match (by_name.get(&name), sets.get(name.as_str())) {
            (Some(index), _) => drop(found.insert(*index)),
            (None, Some(set)) => found.extend(members(set, &BTreeMap::new(), by_name, nodes)?),
            (None, None) => {
                let text = format!("unknown node {name}; define it with NodeName, or remove it");
                return Err(entry.error("Nodes", text));
            }
        }
    }
    Ok(found)
}

/// One queue per partition, and the default queue.
pub(super) fn queues(
    partitions: Vec<Entry>,
    defaults: Defaults,
    (dump, associations): (&Dump, &Associations),
    findings: &mut Findings,
) -> Result<Vec<SiteQueue>, FileError> {
    let (mut queues, mut used_qos) = (Vec::new(), BTreeSet::new());
    let mut children: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (parent, account) in &dump.accounts {
        children.entry(parent.clone()).or_default().push(account.name.clone());
    }
    for mut entry in partitions {
        let has_teams = associations.accounts_as == AccountsAs::Teams;
        // A tenant's user has no groups.
        let groups = has_teams.then(|| entry.take("AllowGroups")).flatten().unwrap_or_default();
        let groups = groups.split(',').map(str::trim).filter(|name| !name.is_empty());
        let unenforced = access::unenforced(&entry);
        let mut queue = SiteQueue {
            name: site_name(&entry.name),
            source: format!("partition {}", entry.name),
            members: groups.map(|name| Member::Group(name).text()).collect(),
            label: Some(partition_label(&entry.name)),
            policy: policy::convert(&mut entry, defaults, &children, findings)?,
            ..SiteQueue::default()
        };
        if has_teams && dump.cluster.is_some() {
            for list in [&mut queue.policy.allow_accounts, &mut queue.policy.deny_accounts] {
                *list = list.iter().map(|account| names::team(account)).collect();
            }
        } else if !has_teams && queue.policy.allow_accounts.len() == 1 {
            queue.tenant = queue.policy.allow_accounts.first().cloned();
        }
        if entry.take_if("OverSubscribe", &["exclusive"]) {
            findings.unsupported("partition", &entry.name, "OverSubscribe=EXCLUSIVE");
        }
        let qos = entry.take("QOS").map(|name| name.to_lowercase());
        if !associations.limit_partition(&mut queue, qos.as_deref(), findings) {
            let note = "the limits of a partition's QOS were not imported, because no dump has its QOS line";
            findings.note(&entry.name, note);
        } else if let Some(qos) = qos.filter(|qos| !used_qos.insert(qos.clone())) {
            findings.note(
                &qos,
                "the limits of a QOS that partitions share apply to each queue separately",
            );
        }
        if !entry.take_if("MaxNodes", &["unlimited", "infinite", "-1"]) {
            entry.take_number("MaxNodes")?.into_iter().for_each(|nodes| queue.limit_nodes(nodes));
        }
        // As a child, the default queue has the partition's nodes and policy, and counts toward its limits.
        let default = entry.take_if("Default", &["yes"]).then(|| SiteQueue {
            name: DEFAULT_QUEUE.to_owned(),
            source: format!("default partition {}", entry.name),
            parent: Some(queue.name.clone()),
            ..SiteQueue::default()
        });
        // A list matches a job's team and the teams above it, so it needs no subaccounts.
        for list in [&mut queue.policy.allow_accounts, &mut queue.policy.deny_accounts]
            .into_iter()
            .filter(|_| has_teams)
        {
            let below = children
                .iter()
                .filter(|(parent, _)| list.contains(&names::team(parent)))
                .flat_map(|(_, below)| below);
            *list = &*list - &below.map(|name| names::team(name)).collect();
        }
        queue.close_for(&unenforced);
        queues.push(queue);
        queues.extend(default);
        for key in UNENFORCED.map(|(key, _)| key).into_iter().chain(["Nodes"]) {
            entry.take(key);
        }
        findings.remaining("partition", &entry);
    }
    if queues.iter().all(|queue| queue.name != DEFAULT_QUEUE) {
        let note = "no default partition was imported, so the queue `default` is not restricted to a partition's nodes";
        findings.note("", note);
    }
    Ok(queues)
}
