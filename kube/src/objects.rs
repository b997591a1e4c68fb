//! The cache of Kubernetes objects that a round reads.
//!
//! Kinds other than pods and nodes are watched from their first use, so a CRD can be absent or be installed later.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::{
    api::{core::v1::Node, resource::v1::ResourceClaim},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::api::DynamicObject;
use rowen_api::kubernetes::DRIVER;

use crate::pod::{Pod, controller};

/// An API version and a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Kind(pub(crate) &'static str, pub(crate) &'static str);

pub(crate) const CLAIM: Kind = Kind("resource.k8s.io/v1", "ResourceClaim");
pub(crate) const CLAIM_TEMPLATE: Kind = Kind("resource.k8s.io/v1", "ResourceClaimTemplate");
pub(crate) const DEVICE_CLASS: Kind = Kind("resource.k8s.io/v1", "DeviceClass");
pub(crate) const DISRUPTION_BUDGET: Kind = Kind("policy/v1", "PodDisruptionBudget");
pub(crate) const JOB: Kind = Kind("batch/v1", "Job");
pub(crate) const JOB_SET: Kind = Kind("jobset.x-k8s.io/v1alpha2", "JobSet");
pub(crate) const LEADER_WORKER_SET: Kind = Kind("leaderworkerset.x-k8s.io/v1", "LeaderWorkerSet");
pub(crate) const LIMIT_RANGE: Kind = Kind("v1", "LimitRange");
pub(crate) const MPI_JOB: Kind = Kind("kubeflow.org/v2beta1", "MPIJob");
pub(crate) const POD_GROUP: Kind = Kind("scheduling.x-k8s.io/v1alpha1", "PodGroup");
const POLICY_BINDING: Kind =
    Kind("admissionregistration.k8s.io/v1", "ValidatingAdmissionPolicyBinding");
pub(crate) const STORAGE_CLASS: Kind = Kind("storage.k8s.io/v1", "StorageClass");
pub(crate) const QUOTA: Kind = Kind("v1", "ResourceQuota");
pub(crate) const RAY_JOB: Kind = Kind("ray.io/v1", "RayJob");
pub(crate) const TRAIN_JOB: Kind = Kind("trainer.kubeflow.org/v1alpha1", "TrainJob");
pub(crate) const VOLUME: Kind = Kind("v1", "PersistentVolume");
pub(crate) const VOLUME_CLAIM: Kind = Kind("v1", "PersistentVolumeClaim");

pub(crate) const KUBEFLOW_JOBS: [Kind; 6] = [
    Kind("kubeflow.org/v1", "JAXJob"),
    Kind("kubeflow.org/v1", "PaddleJob"),
    Kind("kubeflow.org/v1", "PyTorchJob"),
    Kind("kubeflow.org/v1", "TFJob"),
    Kind("kubeflow.org/v1", "XGBoostJob"),
    MPI_JOB,
];
/// The owners of which only the metadata is needed.
pub(crate) const OTHER_OWNERS: [Kind; 6] = [
    Kind("apps/v1", "Deployment"),
    Kind("apps/v1", "ReplicaSet"),
    Kind("apps/v1", "StatefulSet"),
    Kind("batch/v1", "CronJob"),
    Kind("ray.io/v1", "RayCluster"),
    Kind("ray.io/v1", "RayService"),
];
/// Owner references can form a cycle.
const MAX_OWNERS: usize = 6;

/// Objects by `NAMESPACE/NAME`. The namespace of a cluster-wide object is empty.
pub(crate) type Table<T> = BTreeMap<String, Arc<T>>;

#[derive(Default)]
pub(crate) struct Objects {
    pub(crate) pods: Table<Pod>,
    pub(crate) nodes: Table<Node>,
    /// The error says why a kind cannot be listed.
    pub(crate) others: BTreeMap<Kind, Result<Table<DynamicObject>, String>>,
    /// The kinds that were read before they were loaded. A plan that has read any is discarded.
    pub(crate) missing: RefCell<BTreeSet<Kind>>,
}

pub(crate) fn key(meta: &ObjectMeta) -> String {
    format!("{}/{}", meta.namespace.as_deref().unwrap_or(""), meta.name.as_deref().unwrap_or(""))
}

/// The cached form of a claim. Its data is the UIDs in `reservedFor` if the claim has Rowen's GPUs.
pub(crate) fn summarize_claim(claim: ResourceClaim) -> DynamicObject {
    let status = claim.status.unwrap_or_default();
    let devices = status.allocation.and_then(|allocation| allocation.devices?.results);
    let has_gpus = devices.iter().flatten().any(|device| device.driver == DRIVER);
    let pods = status.reserved_for.into_iter().flatten().filter(|_| has_gpus);
    DynamicObject { types: None, metadata: claim.metadata, data: pods.map(|pod| pod.uid).collect() }
}

impl Objects {
    /// Whether the chart's policy against privileged pods is enforced. Returns `None` until the bindings are loaded.
    pub(crate) fn has_gpu_policy(&self) -> Option<bool> {
        let binding = self.get(POLICY_BINDING, "", "rowen-gpu-access").ok();
        let actions = binding.and_then(|one| one.data["spec"]["validationActions"].as_array());
        let denies = actions.is_some_and(|all| all.iter().any(|action| action == "Deny"));
        self.others.contains_key(&POLICY_BINDING).then_some(denies)
    }

    /// Whether a claim has Rowen's GPUs, and lets this pod use them.
    pub(crate) fn is_reserved_for(&self, claim: &str, pod: &Pod) -> bool {
        let claim = self.get(CLAIM, &pod.namespace, claim).ok();
        claim
            .and_then(|claim| claim.data.as_array())
            .is_some_and(|uids| uids.iter().any(|uid| *uid == pod.uid))
    }

    pub(crate) fn all(&self, kind: Kind) -> Result<&Table<DynamicObject>, String> {
        let Some(table) = self.others.get(&kind) else {
            self.missing.borrow_mut().insert(kind);
            return Err(format!("loading the objects of kind {}", kind.1));
        };
        table.as_ref().map_err(|why| format!("cannot list the objects of kind {}: {why}", kind.1))
    }

    /// Empty if the kind cannot be listed.
    pub(crate) fn in_namespace(
        &self,
        kind: Kind,
        namespace: &str,
    ) -> impl Iterator<Item = &DynamicObject> {
        // `0` follows `/` in ASCII.
        let own =
            self.all(kind).map(|all| all.range(format!("{namespace}/")..format!("{namespace}0")));
        own.into_iter().flatten().map(|(_, object)| object.as_ref())
    }

    pub(crate) fn get(
        &self,
        kind: Kind,
        namespace: &str,
        name: &str,
    ) -> Result<&DynamicObject, String> {
        let found = self.all(kind)?.get(&format!("{namespace}/{name}"));
        found.map(Arc::as_ref).ok_or_else(|| format!("{} {name} does not exist", kind.1))
    }

    /// A pod's controller, that object's controller, and so on, up to the first of an unknown kind.
    pub(crate) fn owners(&self, pod: &Pod) -> Result<Vec<(Kind, &DynamicObject)>, String> {
        let (mut all, mut meta) = (Vec::new(), &pod.meta);
        while let Some(owner) = controller(meta).filter(|_| all.len() < MAX_OWNERS) {
            let mut known = [JOB, JOB_SET, RAY_JOB, TRAIN_JOB]
                .into_iter()
                .chain(KUBEFLOW_JOBS)
                .chain(OTHER_OWNERS);
            let Some(kind) = known.find(|kind| kind.0 == owner.api_version && kind.1 == owner.kind)
            else {
                break;
            };
            let object = self.get(kind, &pod.namespace, &owner.name)?;
            if object.metadata.uid.as_ref() != Some(&owner.uid) {
                return Err(format!("{} {} has been replaced", owner.kind, owner.name));
            }
            meta = &object.metadata;
            all.push((kind, object));
        }
        Ok(all)
    }
}
