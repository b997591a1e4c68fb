//! Writes the claims of a group's pods, and then binds the pods. Every step can be repeated.

use anyhow::{Result, ensure};
use futures::future::join_all;
use kube::api::Patch;
use rowen_api::kubernetes::{DRIVER, device_name, gpus_of};
use serde_json::{Value, json};

use super::{
    watch::POD,
    writes::{Calls, requests, status},
};
use crate::{objects::Kind, plan::Binding};

const CLAIM: Kind = Kind("resource.k8s.io/v1", "ResourceClaim");
const CLAIM_STATUS: &str = "extendedResourceClaimStatus";

/// The binding comes last, because the kubelet would start a pod without a claim, and give it no GPUs.
pub(super) async fn bind(calls: &Calls, all: &[Binding]) -> Result<()> {
    let with_gpus = all.iter().filter(|one| !one.claim.requests.is_empty());
    join_all(with_gpus.map(|one| calls.run(prepare(calls, one))))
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

async fn prepare(calls: &Calls, one: &Binding) -> Result<()> {
    let Binding { pod, claim, .. } = one;
    let Some(resource) = &claim.resource else { return allocate(calls, one).await };
    calls
        .create(CLAIM, &pod.namespace, new_claim(one))
        .await
        .or_else(|error| unless(409, error))?;
    allocate(calls, one).await?;
    let mapping = |(name, _): &(String, _)| json!({"containerName": name, "resourceName": resource, "requestName": name});
    let mappings: Value = claim.requests.iter().map(mapping).collect();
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
        unless(422, error)?;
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

/// Fails with `error` unless it has this HTTP status.
fn unless(code: u16, error: anyhow::Error) -> Result<()> {
    if status(&error).is_some_and(|status| status.code == code) { Ok(()) } else { Err(error) }
}
