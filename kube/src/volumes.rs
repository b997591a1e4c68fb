//! Decides where a pod's persistent volumes let it run, and how its unbound claims obtain volumes there.
//!
//! It never binds a claim. Like kube-scheduler, it reserves a volume or selects a node, and Kubernetes does the rest.

mod stock;

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

use k8s_openapi::api::core::v1::{Node, NodeSelector};
use kube::{ResourceExt as _, api::DynamicObject};
use serde::Serialize;
use serde_json::Value;

pub(crate) use self::stock::Step;
use self::stock::{SELECTED_NODE, Stock, Unbound, affinity, modes};
use crate::{
    objects::{Objects, VOLUME, VOLUME_CLAIM},
    pod::{Pod, controller},
    selector::matches,
};

/// The volumes of the cluster, and the pods that use them, during one round.
pub(crate) struct Volumes<'a> {
    objects: &'a Objects,
    now_ms: u64,
    /// The UIDs and nodes of the placed pods, by the namespace and name of a claim.
    users: BTreeMap<(&'a str, &'a str), Vec<(&'a str, &'a str)>>,
    /// Only a round with an unbound claim needs it.
    stock: OnceCell<Result<Stock<'a>, String>>,
    /// The claims and volumes that earlier steps of this round change, by UID.
    taken: BTreeSet<String>,
}

/// The part of a class that comes from volumes. It names a claim only if another pod is using that claim, so that pods
/// with a claim each stay in one class.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(crate) struct Needs {
    unbound: Vec<Unbound>,
    /// Each claim that is in use, with the only node on which a further pod can use it.
    in_use: Vec<(String, Option<String>)>,
}

/// Who can use a claim at one time.
#[derive(Clone, Copy, PartialEq)]
enum Access {
    OnePod,
    OneNode,
}

enum State<'a> {
    Bound(&'a DynamicObject),
    /// Kubernetes is about to bind the claim to this volume.
    Reserved(&'a DynamicObject),
    Unbound(Unbound),
}

impl Needs {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Needs::default()
    }

    /// The claims for which each pod uses up an existing volume.
    pub(crate) fn counted(&self) -> impl Iterator<Item = &Unbound> {
        self.unbound.iter().filter(|one| one.is_counted)
    }
}

impl<'a> Volumes<'a> {
    pub(crate) fn new(objects: &'a Objects, now_ms: u64) -> Self {
        let (users, stock, taken) = Default::default();
        Volumes { objects, now_ms, users, stock, taken }
    }

    pub(crate) fn add(&mut self, pod: &'a Pod, node: &'a str) {
        for name in pod.volume_claims() {
            self.users.entry((&pod.namespace, name)).or_default().push((&pod.uid, node));
        }
    }

    /// Also returns the node affinity of each volume that the pod already has.
    pub(crate) fn needs(&self, pod: &Pod) -> Result<(Needs, Vec<NodeSelector>), String> {
        let (mut unbound, mut selectors) = (Vec::new(), Vec::new());
        for (_, state) in self.claims(pod)? {
            match state {
                State::Bound(one) | State::Reserved(one) => selectors.extend(affinity(one)),
                State::Unbound(one) => unbound.push(one),
            }
        }
        // A template has no name, and no claims for its ephemeral volumes yet.
        for volume in pod.spec.volumes.iter().flatten().filter(|_| pod.name.is_empty()) {
            for template in volume.ephemeral.iter().flat_map(|one| &one.volume_claim_template) {
                let spec: Value = serde_json::to_value(&template.spec).unwrap_or_default();
                unbound.extend(Unbound::of(&pod.namespace, &spec, self.objects)?);
            }
        }
        unbound.sort_by_key(|one| one.size);
        Ok((Needs { unbound, in_use: self.in_use(pod) }, selectors))
    }

    /// Checks a class. The error describes the node.
    pub(crate) fn check(&self, needs: &Needs, node: &Node) -> Result<(), String> {
        check_access(&needs.in_use, node)?;
        let mut taken = BTreeSet::new();
        needs.unbound.iter().try_for_each(|one| self.stock()?.take(one, node, &mut taken).map(drop))
    }

    /// Checks a pod against the pods that were placed after its class was derived.
    pub(crate) fn check_users(&self, pod: &Pod, node: &Node) -> Result<(), String> {
        check_access(&self.in_use(pod), node)
    }

    /// The number of free volumes for such a claim that any of these nodes can reach.
    pub(crate) fn count<'n>(&self, claim: &Unbound, nodes: impl Iterator<Item = &'n Node>) -> u64 {
        let Ok(stock) = self.stock() else { return 0 };
        let all = nodes.flat_map(|node| stock.free(claim, node)).map(|one| &one.metadata.name);
        all.collect::<BTreeSet<_>>().len() as u64
    }

    /// A claim that keeps a group on one node. Each pod stands for this many pods with the same claims.
    pub(crate) fn shared_claim<'p>(
        &self,
        pods: impl Iterator<Item = (&'p Pod, u64)>,
    ) -> Result<Option<&'p str>, String> {
        let (mut seen, mut found) = (BTreeSet::new(), None);
        for (pod, count) in pods {
            for name in
                pod.volume_claims().into_iter().filter(|one| !seen.insert(*one) || count > 1)
            {
                match self.access(&pod.namespace, name) {
                    Some(Access::OnePod) => {
                        return Err(format!(
                            "the pods of a group cannot share PersistentVolumeClaim {name}, which is ReadWriteOncePod; use ReadWriteMany or an ephemeral volume"
                        ));
                    }
                    Some(Access::OneNode) => found = Some(name),
                    None => {}
                }
            }
        }
        Ok(found)
    }

    /// Returns a claim that these pods still wait for, and the next steps for all their claims. There are no steps if
    /// any pod cannot have its volumes on its node, because a volume would tie the other pods to their nodes.
    pub(crate) fn prepare<'p>(
        &mut self,
        pods: impl Iterator<Item = (&'p Pod, &'a Node)>,
    ) -> Result<Option<(String, Vec<Step<'a>>)>, String> {
        let (mut taken, mut steps, mut awaited) = (self.taken.clone(), Vec::new(), None);
        for (pod, node) in pods {
            let about = |why| format!("node {} does not accept the pod: {why}", node.name_any());
            for (claim, state) in self.claims(pod)? {
                match state {
                    State::Bound(one) | State::Reserved(one)
                        if affinity(one).is_some_and(|own| !matches(&own, node)) =>
                    {
                        return Err(about(format!("it cannot reach volume {}", one.name_any())));
                    }
                    State::Bound(_) => continue,
                    State::Unbound(unbound)
                        if !claim.annotations().contains_key(SELECTED_NODE)
                            && taken.insert(claim.uid().unwrap_or_default()) =>
                    {
                        let volume =
                            self.stock()?.take(&unbound, node, &mut taken).map_err(about)?;
                        steps.push(match volume {
                            Some(volume) => Step::reserve(volume, claim),
                            None => Step::provision(claim, node, self.now_ms),
                        });
                    }
                    State::Reserved(_) | State::Unbound(_) => {}
                }
                awaited.get_or_insert_with(|| claim.name_any());
            }
        }
        self.taken = taken;
        Ok(awaited.zip(Some(steps)))
    }

    fn stock(&self) -> Result<&Stock<'a>, String> {
        let stock = self.stock.get_or_init(|| Stock::new(self.objects, self.now_ms));
        stock.as_ref().map_err(String::clone)
    }

    /// The unbound claims are sorted by size, as in [`Needs`], so that they choose the same volumes.
    fn claims(&self, pod: &Pod) -> Result<Vec<(&'a DynamicObject, State<'a>)>, String> {
        let get = |name: &str| self.objects.get(VOLUME_CLAIM, &pod.namespace, name);
        let mut claims = pod.volume_claims().into_iter().map(get).collect::<Result<Vec<_>, _>>()?;
        let volumes = pod.spec.volumes.iter().flatten();
        for volume in volumes.filter(|one| one.ephemeral.is_some() && !pod.name.is_empty()) {
            let name = format!("{}-{}", pod.name, volume.name);
            let claim = get(&name)?;
            if controller(&claim.metadata).is_none_or(|owner| owner.uid != pod.uid) {
                return Err(format!("PersistentVolumeClaim {name} was not created for this pod"));
            }
            claims.push(claim);
        }
        let all = claims.into_iter().map(|claim| Ok((claim, self.state(pod, claim)?)));
        let mut all = all.collect::<Result<Vec<_>, String>>()?;
        all.sort_by_key(|(_, state)| if let State::Unbound(one) = state { one.size } else { 0 });
        Ok(all)
    }

    fn state(&self, pod: &Pod, claim: &DynamicObject) -> Result<State<'a>, String> {
        let (name, spec) = (claim.name_any(), &claim.data["spec"]);
        if claim.metadata.deletion_timestamp.is_some() {
            return Err(format!("PersistentVolumeClaim {name} is being deleted"));
        }
        let volume = spec["volumeName"].as_str();
        let is_bound = claim.data["status"]["phase"] == "Bound";
        if let Some(volume) =
            volume.filter(|_| is_bound).and_then(|one| self.objects.get(VOLUME, "", one).ok())
        {
            return Ok(State::Bound(volume));
        }
        let stock = self.stock()?;
        if let Some(volume) = stock.reserved_for(claim) {
            return Ok(State::Reserved(volume));
        }
        // The cache can show that a claim is bound before it shows the new volume.
        let is_selected = claim.annotations().contains_key(SELECTED_NODE);
        let is_open = volume.is_none() || (is_selected && claim.data["status"]["phase"] != "Lost");
        let mut unbound = Unbound::of(&pod.namespace, spec, self.objects)?
            .filter(|_| is_open)
            .ok_or_else(|| format!("PersistentVolumeClaim {name} is not bound to a volume"))?;
        unbound.is_counted &= !pod.name.is_empty() && !stock.is_shared(&pod.namespace, &name);
        Ok(State::Unbound(unbound))
    }

    /// A bound claim has the access modes of its volume, which can allow more than the claim has requested.
    fn access(&self, namespace: &str, name: &str) -> Option<Access> {
        let claim = &self.objects.get(VOLUME_CLAIM, namespace, name).ok()?.data;
        let all = || modes(&claim["spec"]).chain(modes(&claim["status"]));
        match all().any(|mode| mode == "ReadWriteOncePod") {
            true => Some(Access::OnePod),
            false => all().all(|mode| mode == "ReadWriteOnce").then_some(Access::OneNode),
        }
    }

    fn in_use(&self, pod: &Pod) -> Vec<(String, Option<String>)> {
        let of_claim = |name: &str| {
            let users = self.users.get(&(pod.namespace.as_str(), name))?;
            let (_, node) = users.iter().find(|(uid, _)| *uid != pod.uid)?;
            let access = self.access(&pod.namespace, name)?;
            Some((name.to_owned(), (access == Access::OneNode).then(|| node.to_string())))
        };
        pod.volume_claims().into_iter().filter_map(of_claim).collect()
    }
}

fn check_access(in_use: &[(String, Option<String>)], node: &Node) -> Result<(), String> {
    match in_use.iter().find(|(_, only)| *only != node.metadata.name) {
        None => Ok(()),
        Some((name, None)) => Err(format!("another pod uses the ReadWriteOncePod claim {name}")),
        Some((name, Some(only))) => {
            Err(format!("the ReadWriteOnce claim {name} is in use on {only}"))
        }
    }
}
