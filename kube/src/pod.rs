//! The parts of a pod that scheduling needs, and the resources that the kubelet counts for it.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::{
    Metadata, Resource,
    api::core::v1::{self as core, Container, PodSpec, PodStatus, ResourceRequirements},
    apimachinery::pkg::{
        api::resource::Quantity,
        apis::meta::v1::{ObjectMeta, OwnerReference, Time},
    },
};
use serde::{Deserialize, de::IgnoredAny};

use crate::quantity;

pub(crate) const HOSTNAME: &str = "kubernetes.io/hostname";
/// The annotations of the pods that Rowen has bound.
pub(crate) const JOB_ANNOTATION: &str = "rowen.dev/job";
pub(crate) const FILLER_ANNOTATION: &str = "rowen.dev/filler";
/// One MiB in the unit of [`Amounts`].
pub(crate) const MIB: u64 = 1_000 << 20;
/// How long after its grace period a deleted pod is left to the kubelet.
const DELETION_SLACK_MS: u64 = 2_000;

/// Amounts by resource name, in thousandths.
pub(crate) type Amounts = BTreeMap<String, u64>;

#[derive(Debug)]
pub(crate) struct Pod {
    pub(crate) uid: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) meta: ObjectMeta,
    pub(crate) spec: PodSpec,
    pub(crate) status: PodStatus,
    pub(crate) requests: Amounts,
    /// The field that puts the pod into one of Kubernetes' own scheduling groups.
    pub(crate) native_group: Option<&'static str>,
}

/// A pod or a pod template as the API server sends it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PodObject {
    metadata: ObjectMeta,
    spec: Spec,
    status: Option<PodStatus>,
}

/// Adds the fields that affect scheduling, and that are newer than the types of `k8s_openapi`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    workload_ref: Option<IgnoredAny>,
    scheduling_group: Option<IgnoredAny>,
    #[serde(flatten)]
    known: PodSpec,
}

impl Resource for PodObject {
    type Scope = <core::Pod as Resource>::Scope;

    const API_VERSION: &str = core::Pod::API_VERSION;
    const GROUP: &str = core::Pod::GROUP;
    const KIND: &str = core::Pod::KIND;
    const URL_PATH_SEGMENT: &str = core::Pod::URL_PATH_SEGMENT;
    const VERSION: &str = core::Pod::VERSION;
}

impl Metadata for PodObject {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl From<PodObject> for Pod {
    fn from(pod: PodObject) -> Self {
        let (mut meta, Spec { workload_ref, scheduling_group, known: mut spec }) =
            (pod.metadata, pod.spec);
        meta.managed_fields = None;
        for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten())
        {
            (container.env, container.command, container.args, container.volume_mounts) =
                Default::default();
        }
        Pod {
            uid: meta.uid.clone().unwrap_or_default(),
            namespace: meta.namespace.clone().unwrap_or_default(),
            name: meta.name.clone().unwrap_or_default(),
            requests: requests(&spec),
            native_group: workload_ref
                .map(|_| "workloadRef")
                .or(scheduling_group.map(|_| "schedulingGroup")),
            status: pod.status.unwrap_or_default(),
            meta,
            spec,
        }
    }
}

impl Pod {
    /// The pod that a template will produce in a namespace. It has no name.
    pub(crate) fn from_template(
        template: serde_json::Value,
        namespace: &str,
    ) -> serde_json::Result<Pod> {
        let mut pod: PodObject = serde_json::from_value(template)?;
        (pod.metadata.namespace, pod.metadata.name) = (Some(namespace.to_owned()), None);
        Ok(Pod::from(PodObject { status: None, ..pod }))
    }

    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        setting(&self.meta, key)
    }

    pub(crate) fn node(&self) -> Option<&str> {
        self.spec.node_name.as_deref()
    }

    pub(crate) fn request(&self, resource: &str) -> u64 {
        self.requests.get(resource).copied().unwrap_or(0)
    }

    pub(crate) fn condition(&self, name: &str) -> Option<&core::PodCondition> {
        self.status.conditions.iter().flatten().find(|one| one.type_ == name)
    }

    pub(crate) fn created_ms(&self) -> u64 {
        self.meta.creation_timestamp.as_ref().map_or(0, unix_ms)
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.meta.deletion_timestamp.is_some()
    }

    pub(crate) fn has_succeeded(&self) -> bool {
        self.status.phase.as_deref() == Some("Succeeded") && !self.is_deleted()
    }

    pub(crate) fn has_exited(&self) -> bool {
        matches!(self.status.phase.as_deref(), Some("Succeeded" | "Failed"))
    }

    pub(crate) fn is_active(&self) -> bool {
        !self.has_exited() && !self.is_deleted()
    }

    pub(crate) fn is_gated(&self) -> bool {
        self.spec.scheduling_gates.iter().any(|gates| !gates.is_empty())
    }

    /// Whether its containers have never all been ready or complete.
    pub(crate) fn is_starting(&self) -> bool {
        let is_first = |one: &core::PodCondition| {
            let times = one.last_transition_time.iter().zip(&self.status.start_time);
            one.status != "True"
                && times
                    .map(|(at, start)| unix_ms(at).saturating_sub(unix_ms(start)))
                    .all(|ms| ms <= 1_000)
        };
        let is_done = |one: &core::ContainerStatus| {
            one.ready
                || one
                    .state
                    .iter()
                    .flat_map(|state| &state.terminated)
                    .any(|end| end.exit_code == 0)
        };
        self.is_active()
            && self.condition("ContainersReady").is_none_or(is_first)
            && !self.status.container_statuses.iter().any(|all| all.iter().all(is_done))
    }

    /// What a starting pod is waiting for.
    pub(crate) fn obstacle(&self) -> &str {
        let all = [&self.status.init_container_statuses, &self.status.container_statuses];
        let reason = all
            .into_iter()
            .flatten()
            .flatten()
            .find_map(|one| one.state.as_ref()?.waiting.as_ref()?.reason.as_deref());
        reason.or(self.status.phase.as_deref()).unwrap_or("Pending")
    }

    pub(crate) fn grace_s(&self) -> u64 {
        self.spec.termination_grace_period_seconds.unwrap_or(30).try_into().unwrap_or(0)
    }

    /// Whether the pod has no further right to its resources. It may still be running if its kubelet is down.
    pub(crate) fn is_over(&self, now_ms: u64) -> bool {
        let is_due = |at: &Time| self.node().is_none() || unix_ms(at) + DELETION_SLACK_MS <= now_ms;
        self.has_exited() || self.meta.deletion_timestamp.as_ref().is_some_and(is_due)
    }

    /// The result of a pod that has exited by itself.
    pub(crate) fn exit_code(&self) -> Option<i32> {
        let all = [&self.status.container_statuses, &self.status.init_container_statuses]
            .into_iter()
            .flatten()
            .flatten();
        let mut codes =
            all.filter_map(|one| Some(one.state.as_ref()?.terminated.as_ref()?.exit_code));
        let code =
            if self.has_succeeded() { 0 } else { codes.find(|code| *code != 0).unwrap_or(1) };
        (self.has_exited() && !self.is_deleted()).then_some(code)
    }

    /// The PersistentVolumeClaims that the pod names, without those of its ephemeral volumes.
    pub(crate) fn volume_claims(&self) -> BTreeSet<&str> {
        let all = self.spec.volumes.iter().flatten().flat_map(|one| &one.persistent_volume_claim);
        all.map(|one| one.claim_name.as_str()).collect()
    }

    /// The init containers, and then the others.
    pub(crate) fn containers(&self) -> impl Iterator<Item = &Container> {
        self.spec.init_containers.iter().flatten().chain(&self.spec.containers)
    }
}

/// The value of a label or an annotation.
pub(crate) fn setting<'a>(meta: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    [&meta.labels, &meta.annotations]
        .into_iter()
        .find_map(|map| map.as_ref()?.get(key))
        .map(String::as_str)
}

pub(crate) fn controller(meta: &ObjectMeta) -> Option<&OwnerReference> {
    meta.owner_references.iter().flatten().find(|owner| owner.controller == Some(true))
}

pub(crate) fn unix_ms(time: &Time) -> u64 {
    time.0.as_millisecond().try_into().unwrap_or(0)
}

/// An amount that cannot be parsed is too large for any node.
pub(crate) fn amounts(all: &Option<BTreeMap<String, Quantity>>) -> Amounts {
    all.iter()
        .flatten()
        .map(|(name, one)| (name.clone(), quantity::milli(&one.0).unwrap_or(u64::MAX)))
        .collect()
}

/// A request defaults to the limit. The API server applies that rule to pods, but not to templates.
pub(crate) fn requested(resources: &Option<ResourceRequirements>) -> Amounts {
    resources
        .iter()
        .flat_map(|one| amounts(&one.limits).into_iter().chain(amounts(&one.requests)))
        .collect()
}

pub(crate) fn is_sidecar(init: &Container) -> bool {
    init.restart_policy.as_deref() == Some("Always")
}

/// The most that the pod's containers need at any time. Each init container runs beside the sidecars before it.
fn requests(spec: &PodSpec) -> Amounts {
    let merge = |mut into: Amounts, other: Amounts, how: fn(u64, u64) -> u64| {
        for (name, amount) in other {
            into.entry(name).and_modify(|own| *own = how(*own, amount)).or_insert(amount);
        }
        into
    };
    let add = |sum: Amounts, container: &Container| {
        merge(sum, requested(&container.resources), u64::saturating_add)
    };
    let (mut sidecars, mut peak) = (Amounts::new(), Amounts::new());
    for init in spec.init_containers.iter().flatten() {
        match is_sidecar(init) {
            true => sidecars = add(sidecars, init),
            false => peak = merge(peak, add(sidecars.clone(), init), u64::max),
        }
    }
    let mut all = merge(peak, spec.containers.iter().fold(sidecars, add), u64::max);
    all.extend(requested(&spec.resources));
    all.insert("pods".into(), 1_000);
    all.retain(|_, amount| *amount > 0);
    merge(all, amounts(&spec.overhead), u64::saturating_add)
}
