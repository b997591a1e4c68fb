//! The requests and writes that a round produces.

use std::sync::Arc;

use kube::api::ObjectMeta;
use rowen_api::v1::change_pods_request::Change;
use serde_json::Value;

use super::Key;
use crate::{demand::Claim, objects::Kind, pod::Pod};

/// A request to Rowen.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most requests are changes")]
pub(crate) enum Request {
    Change(Change),
    Cancel(u64),
    Requeue(u64),
    RemoveFiller(String),
}

/// A write to Kubernetes.
pub(crate) enum Write {
    /// Binds none of the pods until all have their claims.
    Bind(Vec<Binding>),
    Evict(Eviction),
    /// Makes the kubelet try again to start a pod.
    Nudge(Arc<Pod>),
    /// Says why a pod is waiting.
    Report {
        pod: Arc<Pod>,
        message: String,
        /// Whether more nodes could end the wait.
        needs_nodes: bool,
    },
    NodeCondition {
        node: String,
        status: &'static str,
        reason: String,
        message: String,
    },
    Patch(Patch),
    /// Says why a suspended workload is waiting.
    Explain(Patch),
    /// Creates the claim template of a ComputeDomain.
    CreateTemplate(serde_json::Value),
    DeleteClaim {
        pod: Arc<Pod>,
        name: String,
    },
}

pub(crate) struct Binding {
    pub(crate) pod: Arc<Pod>,
    pub(crate) node: String,
    pub(crate) gpus: Vec<u32>,
    pub(crate) claim: Claim,
    /// Whether the claim exists. A quota would reject a second attempt to create it.
    pub(crate) has_claim: bool,
    pub(crate) annotation: (&'static str, String),
    pub(crate) group: Key,
}

/// Deletes pods that stop together.
pub(crate) struct Eviction {
    pub(crate) pods: Vec<Arc<Pod>>,
    /// The most time that a pod has.
    pub(crate) grace_s: u32,
    pub(crate) reason: String,
    pub(crate) is_disruption: bool,
    /// Suspends their owner first.
    pub(crate) suspension: Option<Patch>,
}

/// A merge patch that applies only to this object, and not to a later one with its name.
pub(crate) struct Patch {
    pub(crate) kind: Kind,
    pub(crate) object: Box<ObjectMeta>,
    /// Changes either the status or the rest of the object.
    pub(crate) patch: Value,
    /// The reason and the message of an event about the change.
    pub(crate) event: Option<(&'static str, String)>,
}

impl Eviction {
    pub(crate) fn of(pod: &Arc<Pod>, grace_s: u32, reason: &str) -> Self {
        Eviction {
            pods: vec![pod.clone()],
            grace_s,
            reason: reason.into(),
            is_disruption: false,
            suspension: None,
        }
    }
}

impl Patch {
    pub(crate) fn new(kind: Kind, object: &ObjectMeta, mut patch: Value) -> Self {
        patch["metadata"]["uid"] = object.uid.clone().into();
        Patch { kind, object: object.clone().into(), patch, event: None }
    }
}
