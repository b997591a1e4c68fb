//! Finds a free volume or a provisioner for a claim with `WaitForFirstConsumer`. It never looks at access by other pods.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::{
    api::core::v1::{Node, NodeSelector, TopologySelectorTerm},
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use kube::{
    ResourceExt as _,
    api::DynamicObject,
    core::{Selector, SelectorExt as _},
};
use serde::{Deserialize as _, Serialize};
use serde_json::{Value, json};

use crate::{
    objects::{Kind, Objects, STORAGE_CLASS, VOLUME, VOLUME_CLAIM},
    pod::{HOSTNAME, MIB, setting},
    quantity,
    selector::{is_in_topology, matches},
};

/// Asks the provisioner for a volume. The provisioner rejects the node by removing this annotation.
pub(super) const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// When each node was selected. Without this record, a rejected claim would look like a new claim.
const TRIED_NODES: &str = "rowen.dev/tried-nodes";
/// How long after its selection a rejected node is avoided.
const REJECTION_MS: u64 = 5 * 60_000;

/// The request of a claim that waits for its first pod.
#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct Unbound {
    namespace: String,
    class: String,
    /// In thousandths of a byte.
    pub(super) size: u64,
    modes: Vec<String>,
    is_block: bool,
    attributes: Value,
    selector: Option<LabelSelector>,
    /// Where the provisioner can create volumes. `None` if the class has no provisioner.
    topologies: Option<Vec<TopologySelectorTerm>>,
    /// Whether each pod of the class needs an existing volume of its own.
    pub(super) is_counted: bool,
}

/// A merge patch that moves a claim toward its volume.
pub(crate) struct Step<'a> {
    pub(crate) kind: Kind,
    pub(crate) object: &'a DynamicObject,
    pub(crate) patch: Value,
}

#[derive(Default)]
pub(super) struct Stock<'a> {
    /// The available volumes with their node affinity, by the only hostname that it allows.
    free: BTreeMap<Option<String>, Vec<(&'a DynamicObject, Option<NodeSelector>)>>,
    /// By the UID of the claim.
    reserved: BTreeMap<&'a str, &'a DynamicObject>,
    /// The requests that a provisioner has rejected, by node. They count for all equal claims, so the class stays whole.
    rejected: BTreeMap<String, Vec<Unbound>>,
    /// The number of pods that name each claim.
    references: BTreeMap<(&'a str, &'a str), usize>,
}

impl Unbound {
    /// Returns `None` if Kubernetes binds the claim without a scheduler.
    pub(super) fn of(
        namespace: &str,
        spec: &Value,
        objects: &Objects,
    ) -> Result<Option<Self>, String> {
        let class = match spec["storageClassName"].as_str() {
            Some("") => None,
            Some(name) => objects.all(STORAGE_CLASS)?.get(&format!("/{name}")),
            None => objects
                .all(STORAGE_CLASS)?
                .values()
                .filter(|one| {
                    setting(&one.metadata, "storageclass.kubernetes.io/is-default-class")
                        == Some("true")
                })
                .max_by_key(|one| one.creation_timestamp()),
        };
        Ok(class.filter(|one| one.data["volumeBindingMode"] == "WaitForFirstConsumer").map(
            |class| {
                let is_static = class.data["provisioner"] == "kubernetes.io/no-provisioner";
                Unbound {
                    namespace: namespace.into(),
                    class: class.name_any(),
                    size: size(&spec["resources"]["requests"]),
                    modes: modes(spec).map(Into::into).collect(),
                    is_block: spec["volumeMode"] == "Block",
                    attributes: spec["volumeAttributesClassName"].clone(),
                    selector: LabelSelector::deserialize(&spec["selector"]).ok(),
                    topologies: (!is_static).then(|| {
                        Vec::deserialize(&class.data["allowedTopologies"]).unwrap_or_default()
                    }),
                    is_counted: is_static,
                }
            },
        ))
    }

    /// The name under which the matching free volumes count as a resource of their nodes.
    pub(crate) fn resource(&self) -> String {
        let Unbound { class, size, modes, attributes, selector, .. } = self;
        let kind = if self.is_block { "block volumes" } else { "volumes" };
        let extras = [json!(selector), attributes.clone()].into_iter().filter(|one| !one.is_null());
        let name =
            format!("{} {kind} of class {class} with {} MiB", modes.join("/"), size.div_ceil(MIB));
        extras.fold(name, |name, extra| format!("{name} and {extra}"))
    }

    fn accepts(&self, volume: &DynamicObject) -> bool {
        let spec = &volume.data["spec"];
        let selects = |own| Selector::try_from(own).is_ok_and(|own| own.matches(volume.labels()));
        spec["storageClassName"] == self.class
            && size(&spec["capacity"]) >= self.size
            && self.modes.iter().all(|own| modes(spec).any(|mode| mode == own))
            && (spec["volumeMode"] == "Block") == self.is_block
            && spec["volumeAttributesClassName"] == self.attributes
            && self.selector.clone().is_none_or(selects)
    }
}

impl<'a> Stock<'a> {
    pub(super) fn new(objects: &'a Objects, now_ms: u64) -> Result<Self, String> {
        let mut stock = Stock::default();
        for volume in objects.all(VOLUME)?.values() {
            let claim = &volume.data["spec"]["claimRef"];
            stock.reserved.extend(claim["uid"].as_str().zip(Some(&**volume)));
            if claim.is_null()
                && volume.data["status"]["phase"] == "Available"
                && volume.metadata.deletion_timestamp.is_none()
            {
                let affinity = affinity(volume);
                let host = affinity.as_ref().and_then(only_hostname);
                stock.free.entry(host).or_default().push((volume, affinity));
            }
        }
        for claim in objects.all(VOLUME_CLAIM)?.values() {
            let selected = claim.annotations().get(SELECTED_NODE);
            for node in tried_nodes(claim, now_ms).into_keys().filter(|one| Some(one) != selected) {
                let namespace = claim.namespace().unwrap_or_default();
                let request = Unbound::of(&namespace, &claim.data["spec"], objects)?;
                stock.rejected.entry(node).or_default().extend(request);
            }
        }
        for pod in objects.pods.values().filter(|pod| pod.is_active()) {
            for name in pod.volume_claims() {
                *stock.references.entry((&pod.namespace, name)).or_default() += 1;
            }
        }
        Ok(stock)
    }

    pub(super) fn reserved_for(&self, claim: &DynamicObject) -> Option<&'a DynamicObject> {
        self.reserved.get(claim.metadata.uid.as_deref()?).copied()
    }

    pub(super) fn is_shared(&self, namespace: &str, claim: &str) -> bool {
        self.references.get(&(namespace, claim)).is_some_and(|pods| *pods > 1)
    }

    pub(super) fn free(
        &self,
        claim: &Unbound,
        node: &Node,
    ) -> impl Iterator<Item = &'a DynamicObject> {
        let local = node.labels().get(HOSTNAME).and_then(|host| self.free.get(&Some(host.clone())));
        let all = local.into_iter().chain(self.free.get(&None)).flatten();
        all.filter(|(volume, affinity)| {
            affinity.iter().all(|one| matches(one, node)) && claim.accepts(volume)
        })
        .map(|(volume, _)| *volume)
    }

    /// Takes the smallest free volume, or returns `None` if one must be provisioned. The error describes the node.
    pub(super) fn take(
        &self,
        claim: &Unbound,
        node: &Node,
        taken: &mut BTreeSet<String>,
    ) -> Result<Option<&'a DynamicObject>, String> {
        let free =
            self.free(claim, node).filter(|one| !taken.contains(&one.uid().unwrap_or_default()));
        if let Some(volume) = free.min_by_key(|one| size(&one.data["spec"]["capacity"])) {
            taken.extend(volume.uid());
            return Ok(Some(volume));
        }
        let class = &claim.class;
        match &claim.topologies {
            None => Err(format!("insufficient {}", claim.resource())),
            Some(all) if !all.is_empty() && !all.iter().any(|term| is_in_topology(term, node)) => {
                Err(format!("outside the allowedTopologies of StorageClass {class}"))
            }
            Some(_)
                if self.rejected.get(&node.name_any()).is_some_and(|all| all.contains(claim)) =>
            {
                Err(format!("rejected by the provisioner of StorageClass {class}"))
            }
            Some(_) => Ok(None),
        }
    }
}

impl<'a> Step<'a> {
    /// The version keeps the patch from taking a volume that another scheduler has just reserved. The annotation lets
    /// Kubernetes free the volume again if the claim is bound to another one.
    pub(super) fn reserve(volume: &'a DynamicObject, claim: &DynamicObject) -> Self {
        let patch = json!({
            "metadata": {
                "resourceVersion": volume.resource_version(),
                "annotations": {"pv.kubernetes.io/bound-by-controller": "yes"},
            },
            "spec": {"claimRef": {
                "apiVersion": VOLUME_CLAIM.0, "kind": VOLUME_CLAIM.1,
                "namespace": claim.namespace(), "name": claim.name_any(), "uid": claim.uid(),
            }},
        });
        Step { kind: VOLUME, object: volume, patch }
    }

    pub(super) fn provision(claim: &'a DynamicObject, node: &Node, now_ms: u64) -> Self {
        let mut tried = tried_nodes(claim, now_ms);
        // The time is rounded so that the next rounds plan an equal write, which is then dropped.
        tried.insert(node.name_any(), now_ms.next_multiple_of(10_000));
        let patch = json!({"metadata": {
            "resourceVersion": claim.resource_version(),
            "annotations": {SELECTED_NODE: node.name_any(), TRIED_NODES: json!(tried).to_string()},
        }});
        Step { kind: VOLUME_CLAIM, object: claim, patch }
    }
}

pub(super) fn affinity(volume: &DynamicObject) -> Option<NodeSelector> {
    NodeSelector::deserialize(&volume.data["spec"]["nodeAffinity"]["required"]).ok()
}

pub(super) fn modes(parent: &Value) -> impl Iterator<Item = &str> {
    parent["accessModes"].as_array().into_iter().flatten().filter_map(Value::as_str)
}

fn size(amounts: &Value) -> u64 {
    amounts["storage"].as_str().and_then(quantity::milli).unwrap_or(u64::MAX)
}

fn only_hostname(selector: &NodeSelector) -> Option<String> {
    let [term] = &selector.node_selector_terms[..] else { return None };
    let mut rules = term.match_expressions.iter().flatten();
    let hosts = rules.find(|one| one.key == HOSTNAME && one.operator == "In")?.values.as_ref()?;
    hosts.first().filter(|_| hosts.len() == 1).cloned()
}

fn tried_nodes(claim: &DynamicObject, now_ms: u64) -> BTreeMap<String, u64> {
    let all = claim.annotations().get(TRIED_NODES).and_then(|text| serde_json::from_str(text).ok());
    let mut all: BTreeMap<String, u64> = all.unwrap_or_default();
    all.retain(|_, at_ms| now_ms.abs_diff(*at_ms) < REJECTION_MS);
    all
}
