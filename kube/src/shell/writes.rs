//! The calls that evict pods and update status. Each names the object's UID or version, because names are reused.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use futures::future::join_all;
use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp};
use kube::{
    api::{DeleteParams, DynamicObject, ObjectMeta, Patch, Preconditions},
    core::{Request, Resource as _, Status},
};
use serde_json::{Value, json};
use tokio::{sync::Semaphore, time::timeout};

use super::watch::{NODE, POD, resource};
use crate::{
    objects::{CLAIM, Kind},
    plan::{self, Eviction, NODE_CONDITION},
    pod::Pod,
};

const LIMIT: Duration = Duration::from_secs(30);
const JOB_TRACKING: &str = "batch.kubernetes.io/job-tracking";

/// A client with a limit on concurrent calls.
#[derive(Clone)]
pub(super) struct Calls {
    pub(super) client: kube::Client,
    pub(super) permits: Arc<Semaphore>,
}

/// The API server's response, if it has rejected a call.
pub(super) fn status(error: &anyhow::Error) -> Option<&Status> {
    if let kube::Error::Api(status) = error.downcast_ref()? { Some(status) } else { None }
}

/// Builds the requests for one kind. Unlike `kube::Api`, it lets the caller skip parsing the responses.
pub(super) fn requests(kind: Kind, namespace: &str) -> Request {
    Request::new(DynamicObject::url_path(
        &resource(kind),
        Some(namespace).filter(|name| !name.is_empty()),
    ))
}

fn now() -> Time {
    Time(Timestamp::now())
}

impl Calls {
    pub(super) async fn run(&self, calls: impl Future<Output = Result<()>>) -> Result<()> {
        let _permit = self.permits.acquire().await?;
        timeout(LIMIT, calls).await.context("the API server is not responding")?
    }

    pub(super) async fn create(&self, kind: Kind, namespace: &str, object: Value) -> Result<()> {
        self.client
            .request_text(
                requests(kind, namespace).create(&Default::default(), object.to_string().into())?,
            )
            .await?;
        Ok(())
    }

    /// Returns the new object as JSON.
    pub(super) async fn patch_status(
        &self,
        kind: Kind,
        namespace: &str,
        name: &str,
        patch: Patch<Value>,
    ) -> Result<String> {
        let request = requests(kind, namespace).patch_subresource(
            "status",
            name,
            &Default::default(),
            &patch,
        )?;
        Ok(self.client.request_text(request).await?)
    }

    /// Marks all pods before it deletes any, because the ranks of a gang fail when one of them exits. No error keeps the
    /// pods from being deleted.
    pub(super) async fn evict(&self, eviction: &Eviction) -> Result<()> {
        let Eviction { pods, reason, is_disruption, suspension, .. } = eviction;
        let message = format!("Rowen is stopping the pod: {reason}");
        let excused = pods.iter().filter(|_| *is_disruption || suspension.is_some());
        let mut results = join_all(
            excused.map(|pod| self.run(self.excuse(pod, is_disruption.then_some(&message)))),
        )
        .await;
        if let Some(patch) = suspension {
            results.push(self.run(self.patch(patch)).await);
        }
        results.extend(
            join_all(pods.iter().map(|pod| self.run(self.delete(pod, eviction, &message)))).await,
        );
        results.into_iter().collect()
    }

    /// Keeps a pod's exit from counting toward its Job's limit and backoff. The Job controller removes the same finalizer
    /// when a Job is suspended, but too slowly for a large gang, and not for a pod that is preempted alone.
    async fn excuse(&self, pod: &Pod, disruption: Option<&String>) -> Result<()> {
        let mut patch = json!({"metadata": {"uid": pod.uid}});
        if pod.meta.finalizers.iter().flatten().any(|name| name == JOB_TRACKING) {
            patch["metadata"]["$deleteFromPrimitiveList/finalizers"] = json!([JOB_TRACKING]);
        }
        if let Some(message) = disruption {
            patch["status"]["conditions"] = json!([{
                "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler",
                "message": message, "lastTransitionTime": now(),
            }]);
        }
        self.patch_status(POD, &pod.namespace, &pod.name, Patch::Strategic(patch)).await.map(drop)
    }

    /// An eviction through the API could be blocked by a disruption budget.
    async fn delete(&self, pod: &Pod, eviction: &Eviction, message: &str) -> Result<()> {
        // A grace period of 0 would remove the pod while it is running.
        let grace_s = pod.grace_s().min(eviction.grace_s.into()).max(1) as u32;
        let own = Preconditions { uid: Some(pod.uid.clone()), resource_version: None };
        let options = DeleteParams::default().grace_period(grace_s).preconditions(own);
        self.client
            .request_text(requests(POD, &pod.namespace).delete(&pod.name, &options)?)
            .await?;
        tracing::info!(pod.namespace, pod.name, reason = eviction.reason, "deleted a pod");
        let reason = if eviction.is_disruption { "Preempted" } else { "Stopped" };
        self.event((POD, &pod.meta), "Normal", reason, message).await
    }

    pub(super) async fn report(&self, pod: &Pod, message: &str, needs_nodes: bool) -> Result<()> {
        // Node autoscalers add nodes for every pod that is `Unschedulable`.
        let reason = if needs_nodes { "Unschedulable" } else { "Waiting" };
        let condition = json!({
            "type": "PodScheduled", "status": "False", "reason": reason, "message": message,
            "lastProbeTime": now(), "lastTransitionTime": pod.meta.creation_timestamp,
        });
        // The version keeps a late report from changing a pod that has been bound.
        let patch = json!({"metadata": {"resourceVersion": pod.meta.resource_version}, "status": {"conditions": [condition]}});
        self.patch_status(POD, &pod.namespace, &pod.name, Patch::Strategic(patch)).await?;
        self.event((POD, &pod.meta), "Warning", "FailedScheduling", message).await
    }

    /// The kubelet processes a pod at once when its annotations change.
    pub(super) async fn nudge(&self, pod: &Pod) -> Result<()> {
        let patch =
            json!({"metadata": {"uid": pod.uid, "annotations": {"rowen.dev/retried-at": now()}}});
        self.patch_status(POD, &pod.namespace, &pod.name, Patch::Merge(patch)).await.map(drop)
    }

    async fn event(
        &self,
        (kind, object): (Kind, &ObjectMeta),
        severity: &str,
        reason: &str,
        message: &str,
    ) -> Result<()> {
        let event = json!({
            "metadata": {"generateName": format!("rowen-{}-", object.uid.as_deref().unwrap_or_default())},
            "involvedObject": {"apiVersion": kind.0, "kind": kind.1, "namespace": object.namespace, "name": object.name, "uid": object.uid},
            "type": severity, "reason": reason, "message": message, "source": {"component": "rowen"},
            "count": 1, "firstTimestamp": now(), "lastTimestamp": now(),
        });
        self.create(Kind("v1", "Event"), object.namespace.as_deref().unwrap_or("default"), event)
            .await
    }

    pub(super) async fn set_node_condition(
        &self,
        node: &str,
        status: &str,
        reason: &str,
        message: &str,
    ) -> Result<()> {
        let condition = json!({
            "type": NODE_CONDITION, "status": status, "reason": reason, "message": message,
            "lastHeartbeatTime": now(), "lastTransitionTime": now(),
        });
        self.patch_status(
            NODE,
            "",
            node,
            Patch::Strategic(json!({"status": {"conditions": [condition]}})),
        )
        .await
        .map(drop)
    }

    pub(super) async fn delete_claim(&self, namespace: &str, name: &str) -> Result<()> {
        self.client
            .request_text(requests(CLAIM, namespace).delete(name, &Default::default())?)
            .await?;
        Ok(())
    }

    pub(super) async fn patch(
        &self,
        plan::Patch { kind, object, patch, event }: &plan::Patch,
    ) -> Result<()> {
        let [namespace, name] =
            [&object.namespace, &object.name].map(|one| one.as_deref().unwrap_or_default());
        let (all, options, merge) =
            (requests(*kind, namespace), Default::default(), Patch::Merge(patch));
        let request = match patch.get("status") {
            Some(_) => all.patch_subresource("status", name, &options, &merge)?,
            None => all.patch(name, &options, &merge)?,
        };
        self.client.request_text(request).await?;
        match event {
            Some((reason, message)) => self.event((*kind, object), "Normal", reason, message).await,
            None => Ok(()),
        }
    }
}
