//! The calls that evict pods and update status. Each names the object's UID or version, because names are reused.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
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
    plan::NODE_CONDITION,
    pod::Pod,
};

const LIMIT: Duration = Duration::from_secs(30);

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

    /// Deletes the pod, because an eviction through the API could be blocked by a disruption budget.
    pub(super) async fn evict(
        &self,
        pod: &Pod,
        grace_s: u32,
        reason: &str,
        is_disruption: bool,
    ) -> Result<()> {
        let message = format!("Rowen is stopping the pod: {reason}");
        if is_disruption {
            let condition = json!({
                "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler",
                "message": message, "lastTransitionTime": now(),
            });
            let patch =
                json!({"metadata": {"uid": pod.uid}, "status": {"conditions": [condition]}});
            self.patch_status(POD, &pod.namespace, &pod.name, Patch::Strategic(patch)).await?;
        }
        let own = Preconditions { uid: Some(pod.uid.clone()), resource_version: None };
        let options = DeleteParams::default().grace_period(grace_s).preconditions(own);
        self.client
            .request_text(requests(POD, &pod.namespace).delete(&pod.name, &options)?)
            .await?;
        tracing::info!(pod.namespace, pod.name, reason, "deleted a pod");
        self.event(pod, "Normal", if is_disruption { "Preempted" } else { "Stopped" }, &message)
            .await
    }

    pub(super) async fn report(&self, pod: &Pod, message: &str) -> Result<()> {
        let condition = json!({
            "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message,
            "lastProbeTime": now(), "lastTransitionTime": pod.meta.creation_timestamp,
        });
        // The version keeps a late report from changing a pod that has been bound.
        let patch = json!({"metadata": {"resourceVersion": pod.meta.resource_version}, "status": {"conditions": [condition]}});
        self.patch_status(POD, &pod.namespace, &pod.name, Patch::Strategic(patch)).await?;
        self.event(pod, "Warning", "FailedScheduling", message).await
    }

    /// The kubelet processes a pod at once when its annotations change.
    pub(super) async fn nudge(&self, pod: &Pod) -> Result<()> {
        let patch =
            json!({"metadata": {"uid": pod.uid, "annotations": {"rowen.dev/retried-at": now()}}});
        self.patch_status(POD, &pod.namespace, &pod.name, Patch::Merge(patch)).await.map(drop)
    }

    async fn event(&self, pod: &Pod, severity: &str, reason: &str, message: &str) -> Result<()> {
        let event = json!({
            "metadata": {"generateName": format!("rowen-{}-", pod.uid)},
            "involvedObject": {"apiVersion": "v1", "kind": "Pod", "namespace": pod.namespace, "name": pod.name, "uid": pod.uid},
            "type": severity, "reason": reason, "message": message, "source": {"component": "rowen"},
            "count": 1, "firstTimestamp": now(), "lastTimestamp": now(),
        });
        self.create(Kind("v1", "Event"), &pod.namespace, event).await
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

    pub(super) async fn suspend(
        &self,
        kind: Kind,
        object: &ObjectMeta,
        is_suspended: bool,
    ) -> Result<()> {
        let [namespace, name] =
            [&object.namespace, &object.name].map(|one| one.as_deref().unwrap_or_default());
        let patch = Patch::Merge(
            json!({"metadata": {"uid": object.uid}, "spec": {"suspend": is_suspended}}),
        );
        self.client
            .request_text(requests(kind, namespace).patch(name, &Default::default(), &patch)?)
            .await?;
        Ok(())
    }
}
