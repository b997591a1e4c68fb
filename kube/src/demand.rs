//! Translates one pod to Rowen's terms: its resources, its class, and how its containers divide its GPUs.

use std::{ops::Range, rc::Rc};

use rowen_api::{kubernetes::DRIVER, v1};
use serde::Serialize;

use crate::{
    claims::{self, Devices},
    constraints::{Constraints, Neighbors},
    objects::{DEVICE_CLASS, Objects},
    pod::{MIB, Pod, is_sidecar, requested},
};

/// Followed by the UID of the pod, it names a claim that this scheduler has created.
pub(crate) const CLAIM_PREFIX: &str = "rowen-";
const NVIDIA_GPU: &str = "nvidia.com/gpu";
/// Followed by the name of a DeviceClass, it names an extended resource.
const CLASS_RESOURCE: &str = "deviceclass.resource.kubernetes.io/";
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
    /// The names of the pod's further claims, which request its job's IMEX channel.
    pub(crate) channels: Vec<String>,
}

impl Demand {
    pub(crate) fn of(
        pod: &Pod,
        neighbors: &Neighbors<'_>,
        objects: &Objects,
    ) -> Result<Demand, String> {
        let claim = Claim::of(pod, objects)?;
        let gpus = claim.requests.iter().map(|(_, range)| range.end as u32).max().unwrap_or(0);
        let constraints = Constraints::of(pod, (gpus, claim.resource.clone()), neighbors)?;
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
        if let Some(name) = pod.requests.keys().find(|name| name.starts_with(CLASS_RESOURCE)) {
            return Err(format!(
                "resource {name} is not supported; use a claim template for {DRIVER}"
            ));
        }
        let mut claim = extended(pod, objects)?.unwrap_or_default();
        for (name, devices) in claims::listed(pod, objects)? {
            match devices {
                Devices::Channel => claim.channels.push(name),
                Devices::Gpus(counts) if claim.requests.is_empty() => {
                    claim.name = name;
                    for (request, count) in counts {
                        let used = claim.requests.last().map_or(0, |(_, range)| range.end);
                        claim.requests.push((request, positions(used, count)));
                    }
                }
                Devices::Gpus(_) => {
                    return Err(
                        "request GPUs only once: as a resource, or with one resource claim".into(),
                    );
                }
            }
        }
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
        v1::Pod { uid: pod.uid.clone(), claim: self.name.clone(), requests, is_deleted: false }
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
