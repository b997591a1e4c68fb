//! Writes the claims of a group's pods, and then binds the pods. Every step can be repeated.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::join_all;
use kube::{api::Patch, core::Status};
use rowen_api::kubernetes::{DRIVER, SIDECARS_ANNOTATION, device_name, gpus_of};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    watch::POD,
    writes::{Calls, requests, status},
};
use crate::{
    claims::Devices,
    objects::CLAIM,
    plan::Binding,
    pod::{Pod, is_sidecar},
};

/// A quota keeps counting the claim of an earlier pod for a moment after its deletion.
const QUOTA_DELAY: Duration = Duration::from_secs(10);
const CLAIM_STATUS: &str = "extendedResourceClaimStatus";

/// The binding comes last, because the kubelet would start a pod without a claim, and give it no GPUs.
pub(super) async fn bind(calls: &Calls, all: &[Binding]) -> Result<()> {
    let retry_until = Instant::now() + QUOTA_DELAY;
    join_all(all.iter().map(|one| calls.run(prepare(calls, one, retry_until))))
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
    for name in &claim.channels {
        reserve(calls, pod, name, Devices::Channel, json!({"devices": {}})).await?;
    }
    if claim.requests.is_empty() {
        return Ok(());
    }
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
    let allocation = json!({"devices": {"results": results.collect::<Value>()}, "nodeSelector": {"nodeSelectorTerms": [on_node]}});
    let counts = claim.requests.iter().map(|(name, gpus)| (name.clone(), gpus.len() as u64));
    reserve(calls, pod, &claim.name, Devices::Gpus(counts.collect()), allocation).await
}

/// Fails unless the claim requests the `expected` devices. Quotas count a claim's requests, and a user can replace a claim
/// or its template at any time, so the check uses the response instead of the cache.
async fn reserve(
    calls: &Calls,
    pod: &Pod,
    name: &str,
    expected: Devices,
    allocation: Value,
) -> Result<()> {
    let user = json!({"resource": "pods", "name": pod.name, "uid": pod.uid});
    let allocated = json!({"allocation": allocation, "reservedFor": [user]});
    let released = json!({"allocation": null, "reservedFor": null});
    let set = |status: &Value| {
        calls.patch_status(CLAIM, &pod.namespace, name, Patch::Merge(json!({"status": status})))
    };
    let check = |stored: String| {
        let stored: Value = serde_json::from_str(&stored)?;
        let why =
            format!("resource claim {name} differs from the pod's request; create the pod again");
        let refusal = kube::Error::Api(Status::failure(&why, "Invalid").with_code(422).boxed());
        ensure!(Devices::of(&stored["spec"]).as_ref() == Ok(&expected), refusal);
        Ok(())
    };
    let stored = match set(&allocated).await {
        // An allocation from an earlier attempt cannot be changed, only removed. It must not be another driver's.
        Err(error) if status(&error).is_some_and(|status| status.code == 422) => {
            check(set(&json!({})).await?)?;
            set(&released).await?;
            set(&allocated).await?
        }
        stored => stored?,
    };
    let checked = check(stored);
    if checked.is_err() {
        set(&released).await?;
    }
    checked
}

/// The API server copies the annotations to the pod.
async fn post_binding(
    calls: &Calls,
    Binding { pod, node, annotation: (key, value), .. }: &Binding,
) -> Result<()> {
    let sidecars = pod.spec.init_containers.iter().flatten().filter(|one| is_sidecar(one));
    let sidecars = sidecars.map(|one| one.name.as_str()).collect::<Vec<_>>().join(",");
    let mut annotations = json!({*key: value});
    if !sidecars.is_empty() {
        annotations[SIDECARS_ANNOTATION] = sidecars.into();
    }
    let binding = json!({
        "apiVersion": "v1",
        "kind": "Binding",
        "metadata": {"name": pod.name, "uid": pod.uid, "annotations": annotations},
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
