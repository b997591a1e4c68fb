//! The differences between two fabrics. The order of nodes and switches is not compared.

use std::collections::{BTreeMap, BTreeSet};

use rowen_topology::{FabricRecord, NodeRecord};
use schemars::JsonSchema;
use serde::Serialize;

/// The changes that setting a fabric would make.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FabricDiffView {
    /// The changes. Empty if the fabrics are equal.
    pub changes: Vec<FabricChangeView>,
}

/// One change, which affects several nodes or switches in the same way.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FabricChangeView {
    /// `node`, `leaf` or `spine`.
    pub kind: &'static str,
    /// `add`, `change`, `remove` or `replace`. A node is replaced if its GPU model or count changes.
    pub action: &'static str,
    /// The affected nodes or switches.
    pub names: Vec<String>,
    /// The old and the new value of each changed key. An absent value is empty.
    pub keys: BTreeMap<String, [String; 2]>,
}

/// The values of a node or switch, by their keys in a fabric file.
type Keys = BTreeMap<String, String>;
/// A kind and a name, with the values.
type Item<'a> = ((&'static str, &'a String), Keys);

impl FabricDiffView {
    /// Compares two fabrics.
    pub fn new(old: &FabricRecord, new: &FabricRecord) -> Self {
        let mut left: BTreeMap<_, _> = items(old).collect();
        let mut groups: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for ((kind, name), keys) in items(new) {
            let changed = left.remove(&(kind, name)).map(|old| changed(&old, &keys));
            let action = match &changed {
                None => "add",
                Some(keys) if keys.is_empty() => continue,
                Some(keys) if keys.contains_key("gpu.model") || keys.contains_key("gpu.count") => {
                    "replace"
                }
                Some(_) => "change",
            };
            groups
                .entry((action, kind, changed.unwrap_or_default()))
                .or_default()
                .push(name.clone());
        }
        for ((kind, name), _) in items(old).filter(|(id, _)| left.contains_key(id)) {
            groups.entry(("remove", kind, BTreeMap::new())).or_default().push(name.clone());
        }
        let change = |((action, kind, keys), names)| FabricChangeView { kind, action, names, keys };
        FabricDiffView { changes: groups.into_iter().map(change).collect() }
    }

    /// The nodes that an action affects.
    pub fn nodes(&self, action: &str) -> Vec<String> {
        let changes = self.changes.iter().filter(|one| one.kind == "node" && one.action == action);
        changes.flat_map(|one| one.names.clone()).collect()
    }
}

fn changed(old: &Keys, new: &Keys) -> BTreeMap<String, [String; 2]> {
    let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let keys = keys.into_iter().filter(|key| old.get(*key) != new.get(*key));
    keys.map(|key| (key.clone(), [old, new].map(|keys| keys.get(key).cloned().unwrap_or_default())))
        .collect()
}

fn items(fabric: &FabricRecord) -> impl Iterator<Item = Item<'_>> {
    let nodes = fabric.nodes.iter().map(|node| (("node", &node.name), node_keys(node)));
    let leafs = fabric.leafs.iter().map(|leaf| {
        let rail = leaf.rail.map(|rail| rail.to_string()).unwrap_or_default();
        (
            ("leaf", &leaf.name),
            Keys::from([("rail".into(), rail), ("spines".into(), leaf.spines.join(","))]),
        )
    });
    nodes.chain(leafs).chain(fabric.spines.iter().map(|name| (("spine", name), Keys::new())))
}

fn node_keys(node: &NodeRecord) -> Keys {
    let plain = [
        ("site", node.site.clone()),
        ("rack", node.rack.clone()),
        ("nvlink_domain", node.nvlink_domain.clone().unwrap_or_default()),
        ("leafs", node.leafs.join(",")),
        ("gpu.model", node.gpu_model.clone()),
        ("gpu.count", node.gpu_count.to_string()),
        ("gpu.memory_mib", node.gpu_memory_mib.to_string()),
        ("nic", node.nic_model.clone()),
        ("cpus", node.cpus.to_string()),
        ("memory_mib", node.memory_mib.to_string()),
        ("addr", node.addr.clone().unwrap_or_default()),
    ];
    let mut keys = Keys::from(plain.map(|(key, value)| (key.to_owned(), value)));
    for (table, pairs) in [("failure_domains", &node.failure_domains), ("labels", &node.labels)] {
        keys.extend(pairs.iter().map(|(key, value)| (format!("{table}.{key}"), value.clone())));
    }
    keys
}
