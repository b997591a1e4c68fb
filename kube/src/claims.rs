//! Reads the resource claims that a pod lists, and refuses each one that Rowen cannot honor.
//!
//! A claim for the channel of an NVIDIA ComputeDomain is allocated without devices, because the agent adds the job's IMEX
//! channel to every container that has GPUs. The kubelet then calls no driver for that claim.

use std::sync::Arc;

use kube::api::DynamicObject;
use rowen_api::kubernetes::DRIVER;
use serde_json::{Value, json};

use crate::{
    objects::{CLAIM_TEMPLATE, DEVICE_CLASS, Kind, Objects},
    pod::Pod,
};

const COMPUTE_DOMAIN: Kind = Kind("resource.nvidia.com/v1beta1", "ComputeDomain");
const CHANNEL_CLASS: &str = "compute-domain-default-channel.nvidia.com";
const ONE_CHANNEL: &str = "a job has one IMEX channel; use allocationMode Single";

/// The devices that a claim requests.
#[derive(Debug, PartialEq)]
pub(crate) enum Devices {
    /// The name and the count of each request.
    Gpus(Vec<(String, u64)>),
    Channel,
}

/// The name and the devices of each ResourceClaim of a pod. The names are empty for a pod template, which has no UID.
pub(crate) fn listed(pod: &Pod, objects: &Objects) -> Result<Vec<(String, Devices)>, String> {
    let mut all = Vec::new();
    for own in pod.spec.resource_claims.iter().flatten() {
        let refuse = |why: String| format!("resource claim {} is not supported: {why}", own.name);
        let template = own.resource_claim_template_name.as_ref().ok_or_else(|| {
            refuse("pods cannot share a claim; use resourceClaimTemplateName".into())
        })?;
        let devices = match objects.get(CLAIM_TEMPLATE, &pod.namespace, template) {
            Ok(template) => Devices::of(&template.data["spec"]["spec"]),
            Err(why) => Devices::of(&channel_spec(domain(pod, template, objects).ok_or(why)?)),
        };
        all.push((&own.name, devices.map_err(refuse)?));
    }
    let resolve = |(own, devices): (&String, Devices)| {
        let status =
            pod.status.resource_claim_statuses.iter().flatten().find(|one| one.name == *own);
        let name = status.and_then(|one| one.resource_claim_name.clone());
        let name = name.or(pod.uid.is_empty().then(String::new));
        name.zip(Some(devices))
            .ok_or_else(|| format!("waiting for Kubernetes to create resource claim {own}"))
    };
    all.into_iter().map(resolve).collect()
}

/// The templates that a pod waits for, and that NVIDIA's controller would create if it were installed.
pub(crate) fn missing_templates(pod: &Pod, objects: &Objects) -> Vec<Value> {
    let claims = pod.spec.resource_claims.iter().flatten();
    let names = claims.filter_map(|one| one.resource_claim_template_name.as_ref());
    let is_missing = |name: &&String| {
        objects.get(CLAIM_TEMPLATE, &pod.namespace, name).is_err()
            && objects.get(DEVICE_CLASS, "", CHANNEL_CLASS).is_err()
    };
    let template = |name: &String| {
        let (domain, Kind(version, kind)) = (domain(pod, name, objects)?, COMPUTE_DOMAIN);
        let owner = json!({"apiVersion": version, "kind": kind, "name": domain.metadata.name, "uid": domain.metadata.uid});
        Some(json!({
            "apiVersion": CLAIM_TEMPLATE.0,
            "kind": CLAIM_TEMPLATE.1,
            "metadata": {"name": name, "namespace": pod.namespace, "ownerReferences": [owner]},
            "spec": {"spec": channel_spec(domain)},
        }))
    };
    names.filter(is_missing).filter_map(template).collect()
}

impl Devices {
    /// Reads the spec of a ResourceClaim.
    pub(crate) fn of(spec: &Value) -> Result<Devices, String> {
        let list = |key| spec["devices"][key].as_array().map_or(&[][..], Vec::as_slice);
        let (requests, config) = (list("requests"), list("config"));
        let is_channel =
            matches!(requests, [one] if one["exactly"]["deviceClassName"] == CHANNEL_CLASS);
        let class = if is_channel { CHANNEL_CLASS } else { DRIVER };
        let counts = requests.iter().map(|one| count(one, class)).collect::<Result<Vec<_>, _>>()?;
        let parameters = || config.iter().map(|one| &one["opaque"]["parameters"]);
        if counts.is_empty() {
            Err("it requests no devices; remove it".into())
        } else if !list("constraints").is_empty() {
            Err("remove its constraints".into())
        } else if parameters().any(|one| !is_channel || one["kind"] != "ComputeDomainChannelConfig")
        {
            Err("remove its config".into())
        } else if !is_channel {
            Ok(Devices::Gpus(counts))
        } else if counts[0].1 > 1 || parameters().any(|one| one["allocationMode"] == "All") {
            Err(ONE_CHANNEL.into())
        } else {
            Ok(Devices::Channel)
        }
    }
}

/// The name and the count of a request, which must be for a number of devices of `class`.
fn count(request: &Value, class: &str) -> Result<(String, u64), String> {
    let exactly = &request["exactly"];
    let named = exactly["deviceClassName"].as_str().ok_or("replace firstAvailable with exactly")?;
    if named != class {
        return Err(format!(
            "Rowen cannot allocate devices of the class {named} for it; a claim must request either {DRIVER} or a ComputeDomain's channel"
        ));
    }
    let extras = [
        ("selectors", !exactly["selectors"].is_null()),
        ("capacity", !exactly["capacity"].is_null()),
        ("adminAccess", exactly["adminAccess"] == true),
        ("allocationMode", exactly["allocationMode"] == "All"),
    ];
    let name = request["name"].as_str().unwrap_or_default();
    match extras.iter().find(|(_, is_set)| *is_set) {
        Some((field, _)) => Err(format!("remove {field} from request {name}")),
        None => Ok((name.into(), exactly["count"].as_u64().unwrap_or(1))),
    }
}

/// The ComputeDomain in the pod's namespace that names this template.
fn domain<'a>(pod: &Pod, template: &str, objects: &'a Objects) -> Option<&'a DynamicObject> {
    objects.all(COMPUTE_DOMAIN).ok()?.values().map(Arc::as_ref).find(|one| {
        one.metadata.namespace.as_ref() == Some(&pod.namespace)
            && one.metadata.deletion_timestamp.is_none()
            && one.data["spec"]["channel"]["resourceClaimTemplate"]["name"] == template
    })
}

fn channel_spec(domain: &DynamicObject) -> Value {
    let parameters = json!({
        "apiVersion": COMPUTE_DOMAIN.0,
        "kind": "ComputeDomainChannelConfig",
        "domainID": domain.metadata.uid,
        "allocationMode": domain.data["spec"]["channel"]["allocationMode"].as_str().unwrap_or("Single"),
    });
    json!({"devices": {
        "requests": [{"name": "channel", "exactly": {"deviceClassName": CHANNEL_CLASS}}],
        "config": [{"opaque": {"driver": "compute-domain.nvidia.com", "parameters": parameters}}],
    }})
}
