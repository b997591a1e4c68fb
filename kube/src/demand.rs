//! Translates one pod to Rowen's terms: its resources, its class, and how its containers divide its GPUs.

use std::{ops::Range, rc::Rc};

use rowen_api::{kubernetes::DRIVER, v1};
use serde::Serialize;

use crate::{
    constraints::{Constraints, Term},
    objects::{CLAIM_TEMPLATE, DEVICE_CLASS, Objects},
    pod::{MIB, Pod, is_sidecar, requested},
};

/// Followed by the UID of the pod, it names a claim that this scheduler has created.
pub(crate) const CLAIM_PREFIX: &str = "rowen-";
const NVIDIA_GPU: &str = "nvidia.com/gpu";
/// A ResourceClaim can list at most this many devices.
const MAX_DEVICES: usize = 32;

#[derive(Debug)]
pub(crate) struct Demand {
    pub(crate) resources: v1::Resources,
    pub(crate) class: u64,
    pub(crate) constraints: Rc<Constraints>,
    pub(crate) claim: Claim,
}

/// The ResourceClaim of a pod. It has no name and no requests if the pod needs no GPUs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Claim {
    pub(crate) name: String,
    /// The extended resource for which the scheduler creates the claim. `None` if the claim comes from a template.
    pub(crate) resource: Option<String>,
    /// The positions among the pod's GPUs that each request receives.
    pub(crate) requests: Vec<(String, Range<usize>)>,
    /// With an extended resource, each container that has GPUs and the name of its request.
    pub(crate) containers: Vec<(String, String)>,
}

impl Demand {
    pub(crate) fn of(pod: &Pod, terms: &[Term], objects: &Objects) -> Result<Demand, String> {
        let claim = Claim::of(pod, objects)?;
        let gpus = claim.requests.iter().map(|(_, range)| range.end as u32).max().unwrap_or(0);
        let constraints = Constraints::of(pod, (gpus, claim.resource.clone()), terms, objects)?;
        let resources = v1::Resources {
            gpus,
            cpus: pod.request("cpu").div_ceil(1_000).try_into().unwrap_or(u32::MAX),
            memory_mib: pod.request("memory").div_ceil(MIB),
            ..Default::default()
        };
        Ok(Demand {
            resources,
            class: hash(&constraints),
            constraints: Rc::new(constraints),
            claim,
        })
    }
}

impl Claim {
    pub(crate) fn of(pod: &Pod, objects: &Objects) -> Result<Claim, String> {
        let claim = match (extended(pod, objects)?, from_template(pod, objects)?) {
            (Some(_), Some(_)) => {
                return Err(
                    "request GPUs either as a resource or with a resource claim, not both".into()
                );
            }
            (one, other) => one.or(other).unwrap_or_default(),
        };
        match claim.requests.iter().map(|(_, range)| range.len()).sum::<usize>() {
            ..=MAX_DEVICES => Ok(claim),
            _ => Err(format!(
                "the containers of a pod can request at most {MAX_DEVICES} GPUs in total"
            )),
        }
    }

    /// The record that gives `gpus` to the pod.
    pub(crate) fn assign(&self, pod: &Pod, gpus: &[u32]) -> v1::Pod {
        let mask = |range: &Range<usize>| {
            gpus.iter().take(range.end).skip(range.start).map(|gpu| 1 << gpu).sum()
        };
        let requests =
            self.requests.iter().map(|(name, range)| (name.clone(), mask(range))).collect();
        v1::Pod { uid: pod.uid.clone(), claim: self.name.clone(), requests }
    }
}

pub(crate) fn hash(value: &impl Serialize) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&serde_json::to_vec(value).expect("all keys are strings"))
}

/// The positions of `count` GPUs after the first `from`. A count above the limit is reduced, but stays above it.
fn positions(from: usize, count: u64) -> Range<usize> {
    from..from + count.min(MAX_DEVICES as u64 + 1) as usize
}

fn extended(pod: &Pod, objects: &Objects) -> Result<Option<Claim>, String> {
    let class = objects.get(DEVICE_CLASS, "", DRIVER);
    let named =
        class.as_ref().ok().and_then(|class| class.data["spec"]["extendedResourceName"].as_str());
    if pod.request(named.unwrap_or(NVIDIA_GPU)) == 0 {
        return Ok(None);
    }
    class?;
    let resource = named.ok_or_else(|| {
        format!("DeviceClass {DRIVER} has no extendedResourceName; enable the feature gate DRAExtendedResource, or use a resource claim")
    })?;
    let inits = pod.spec.init_containers.as_ref().map_or(0, Vec::len);
    let name = format!("{CLAIM_PREFIX}{}", pod.uid);
    let (mut claim, mut used) =
        (Claim { name, resource: Some(resource.into()), ..Claim::default() }, 0);
    for (at, container) in pod.containers().enumerate() {
        let range = positions(
            used,
            requested(&container.resources).get(resource).map_or(0, |milli| milli.div_ceil(1_000)),
        );
        // Later containers reuse the GPUs of an init container.
        if at >= inits || is_sidecar(container) {
            used = range.end;
        }
        if !range.is_empty() {
            // A quota would count a second request for the same GPUs.
            let shared = claim
                .requests
                .iter()
                .find(|(_, other)| *other == range)
                .map(|(name, _)| name.clone());
            claim.requests.extend(shared.is_none().then(|| (container.name.clone(), range)));
            claim
                .containers
                .push((container.name.clone(), shared.unwrap_or_else(|| container.name.clone())));
        }
    }
    Ok(Some(claim))
}

fn from_template(pod: &Pod, objects: &Objects) -> Result<Option<Claim>, String> {
    let Some((own, more)) = pod.spec.resource_claims.as_ref().and_then(|all| all.split_first())
    else {
        return Ok(None);
    };
    let unsupported = || {
        let name = &more.first().unwrap_or(own).name;
        format!(
            "resource claim {name} is not supported; use one claim template that only requests a number of {DRIVER} devices"
        )
    };
    let template = own
        .resource_claim_template_name
        .as_ref()
        .filter(|_| more.is_empty())
        .ok_or_else(unsupported)?;
    let devices =
        &objects.get(CLAIM_TEMPLATE, &pod.namespace, template)?.data["spec"]["spec"]["devices"];
    let (mut requests, mut used) = (Vec::new(), 0);
    for request in devices["requests"].as_array().ok_or_else(unsupported)? {
        let exactly = &request["exactly"];
        let extras = [
            &devices["constraints"],
            &devices["config"],
            &exactly["selectors"],
            &exactly["capacity"],
        ];
        if exactly["deviceClassName"] != DRIVER
            || exactly["allocationMode"] == "All"
            || exactly["adminAccess"] == true
            || extras.iter().any(|value| !value.is_null())
        {
            return Err(unsupported());
        }
        let range = positions(used, exactly["count"].as_u64().unwrap_or(1));
        used = range.end;
        requests.push((request["name"].as_str().unwrap_or_default().to_owned(), range));
    }
    let name = pod
        .status
        .resource_claim_statuses
        .iter()
        .flatten()
        .find_map(|one| one.resource_claim_name.clone());
    // A pod template has no UID, and needs no claim yet.
    let name = name.or(pod.uid.is_empty().then(String::new));
    let name = name
        .ok_or_else(|| format!("waiting for Kubernetes to create resource claim {}", own.name))?;
    Ok(Some(Claim { name, requests, ..Claim::default() }))
}
