//! Writes the claims of a group's pods, and then binds the pods. Every step can be repeated.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::join_all;
use kube::api::Patch;
use rowen_api::kubernetes::{DRIVER, device_name, gpus_of};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    watch::POD,
    writes::{Calls, requests, status},
};
use crate::{objects::CLAIM, plan::Binding};

/// A quota keeps counting the claim of an earlier pod for a moment after its deletion.
const QUOTA_DELAY: Duration = Duration::from_secs(10);
const CLAIM_STATUS: &str = "extendedResourceClaimStatus";

/// The binding comes last, because the kubelet would start a pod without a claim, and give it no GPUs.
pub(super) async fn bind(calls: &Calls, all: &[Binding]) -> Result<()> {
    let retry_until = Instant::now() + QUOTA_DELAY;
    let with_gpus = all.iter().filter(|one| !one.claim.requests.is_empty());
    join_all(with_gpus.map(|one| calls.run(prepare(calls, one, retry_until))))
        .await
        .into_iter()
        .collect::<Result<()>>()?;
    join_all(all.iter().map(|one| calls.run(post_binding(calls, one))))
        .await
        .into_iter()
        .collect::<Result<()>>()?;
    if let Some(Binding { pod, annotation: (kind, name), .. }) = all.first() {
        tracing::info!(pod.namespace, pods = all.len(), "bound the pods of {kind} {name}");
    }
    Ok(())
}

async fn prepare(calls: &Calls, one: &Binding, retry_until: Instant) -> Result<()> {
    let Binding { pod, claim, .. } = one;
    let Some(resource) = &claim.resource else { return allocate(calls, one).await };
    while !one.has_claim
        && let Err(error) = calls.create(CLAIM, &pod.namespace, new_claim(one)).await
    {
        match status(&error).map(|status| status.code) {
            Some(409) => break,
            Some(403) if Instant::now() < retry_until => sleep(Duration::from_secs(1)).await,
            _ => return Err(error),
        }
    }
    allocate(calls, one).await?;
    let mappings = claim.containers.iter().map(|(name, request)| {
        json!({"containerName": name, "resourceName": resource, "requestName": request})
    });
    let mappings: Value = mappings.collect();
    let patch = json!({
        "metadata": {"uid": pod.uid},
        "status": {CLAIM_STATUS: {"resourceClaimName": claim.name, "requestMappings": mappings}},
    });
    let stored = calls.patch_status(POD, &pod.namespace, &pod.name, Patch::Merge(patch)).await?;
    ensure!(
        stored.contains(&format!("\"{CLAIM_STATUS}\"")),
        "the API server ignores {CLAIM_STATUS}; enable the feature gate DRAExtendedResource"
    );
    Ok(())
}

fn new_claim(Binding { pod, claim, .. }: &Binding) -> Value {
    let requests = claim.requests.iter().map(|(name, gpus)| {
        json!({"name": name, "exactly": {"deviceClassName": DRIVER, "allocationMode": "ExactCount", "count": gpus.len()}})
    });
    json!({
        "apiVersion": CLAIM.0,
        "kind": CLAIM.1,
        "metadata": {
            "name": claim.name,
            "annotations": {"resource.kubernetes.io/extended-resource-claim": "true"},
            "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": pod.name, "uid": pod.uid, "controller": true}],
        },
        "spec": {"devices": {"requests": requests.collect::<Value>()}},
    })
}

async fn allocate(calls: &Calls, Binding { pod, claim, node, gpus, .. }: &Binding) -> Result<()> {
    let results = claim.assign(pod, gpus).requests.into_iter().flat_map(|(request, mask)| {
        gpus_of(mask).map(move |gpu| json!({"request": request, "driver": DRIVER, "pool": node, "device": device_name(gpu)}))
    });
    let on_node =
        json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    let allocated = json!({
        "allocation": {"devices": {"results": results.collect::<Value>()}, "nodeSelector": {"nodeSelectorTerms": [on_node]}},
        "reservedFor": [{"resource": "pods", "name": pod.name, "uid": pod.uid}],
    });
    let set = |status: &Value| {
        calls.patch_status(
            CLAIM,
            &pod.namespace,
            &claim.name,
            Patch::Merge(json!({"status": status})),
        )
    };
    if let Err(error) = set(&allocated).await {
        // An allocation from an earlier attempt cannot be changed, only removed.
        if status(&error).is_none_or(|status| status.code != 422) {
            return Err(error);
        }
        set(&json!({"allocation": null, "reservedFor": null})).await?;
        set(&allocated).await?;
    }
    Ok(())
}

/// The API server copies the annotation to the pod.
async fn post_binding(
    calls: &Calls,
    Binding { pod, node, annotation: (key, value), .. }: &Binding,
) -> Result<()> {
    let binding = json!({
        "apiVersion": "v1",
        "kind": "Binding",
        "metadata": {"name": pod.name, "uid": pod.uid, "annotations": {*key: value}},
        "target": {"kind": "Node", "name": node},
    });
    let body = binding.to_string().into();
    let request = requests(POD, &pod.namespace).create_subresource(
        "binding",
        &pod.name,
        &Default::default(),
        body,
    )?;
    calls.client.request_text(request).await?;
    Ok(())
}
