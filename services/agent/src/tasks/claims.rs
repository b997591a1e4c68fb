//! Finds the task that a kubelet's claim belongs to, and stops the pods of tasks that the agent has lost.

use anyhow::Context as _;
use rowen_api::{
    kubernetes::{device_name, dra, gpus_of},
    v1,
};

use super::{Found, Tasks};
use crate::{
    clock,
    core::Core,
    events::ClaimState,
    gpus::Gpus,
    pods::{Kubernetes, check_runtime, devices::GPU_KIND},
};

/// The number of revoked claims that are remembered.
const REVOKED: usize = 256;

/// The namespace and the name of a task's claim.
fn claim_of(task: &v1::DesiredTask) -> Option<(String, String)> {
    Some((task.pod_namespace.clone(), task.pod.as_ref()?.claim.clone()))
}

impl Tasks {
    /// Records the claims that the next desired state takes away.
    pub(super) fn revoke_claims(&mut self, next: &[v1::DesiredTask]) {
        let kept: Vec<_> =
            next.iter().filter(|task| task.stop.is_none()).filter_map(claim_of).collect();
        for claim in self.wanted.values().chain(next).filter_map(claim_of) {
            self.revoked_claims.retain(|other| *other != claim);
            self.revoked_claims.extend((!kept.contains(&claim)).then_some(claim));
        }
        self.revoked_claims.drain(..self.revoked_claims.len().saturating_sub(REVOKED));
    }

    pub(crate) fn claim(&self, claim: &dra::Claim, core: &Core, gpus: &Gpus) -> ClaimState {
        match self.revoked_claims.contains(&(claim.namespace.clone(), claim.name.clone())) {
            true => ClaimState::Revoked,
            false => self.assignment(claim, core, gpus).unwrap_or(ClaimState::Unknown),
        }
    }

    /// Returns `None` unless the claim's pod is assigned to a running task. A task runs only after its epoch is on disk
    /// and its GPUs are clean.
    fn assignment(&self, claim: &dra::Claim, core: &Core, gpus: &Gpus) -> Option<ClaimState> {
        let (_, task) = self.wanted.iter().find(|(key, task)| {
            task.pod_namespace == claim.namespace
                && task.pod.as_ref().is_some_and(|pod| pod.claim == claim.name)
                && task.stop.is_none()
                && core.may_enter(key, clock::boottime_ms())
        })?;
        let (slot, pod) = (self.config.kubernetes.as_ref()?.slot(task), task.pod.as_ref()?);
        let mut devices = Vec::new();
        for (request, mask) in &pod.requests {
            let mut own = Some(slot.cdi_name(&pod.uid, request));
            for gpu in gpus_of(*mask) {
                // NVIDIA's CDI spec provides the device files and the driver's libraries.
                let uuid = gpus.uuids().get(&gpu).filter(|_| self.config.simulate.is_none());
                let real = uuid.map(|uuid| format!("{GPU_KIND}={uuid}"));
                devices.push(dra::Device {
                    request_names: vec![request.clone()],
                    pool_name: self.config.node.clone(),
                    device_name: device_name(gpu),
                    cdi_device_ids: own.take().into_iter().chain(real).collect(),
                });
            }
        }
        Some(ClaimState::Assigned { slot, uid: pod.uid.clone(), devices })
    }
}

/// Kills the pods that belong to no live task, for example because the agent's directory was deleted. This call blocks.
pub(crate) fn kill_stray_pods(paths: &Kubernetes, found: &[Found]) -> anyhow::Result<()> {
    let live = || found.iter().filter(|one| one.task.lives());
    // Live tasks need an agent even while the runtime is down.
    if live().next().is_none() {
        check_runtime(&paths.cri_socket).with_context(|| {
            format!("--cri-socket: no container runtime answers at {}", paths.cri_socket.display())
        })?;
    }
    let known: Vec<_> =
        live().filter_map(|one| one.spec.pod_slot.as_ref()?.record.file_name()).collect();
    let strays = paths
        .occupied_slots()
        .filter(|slot| slot.record.file_name().is_some_and(|name| !known.contains(&name)));
    strays.for_each(|slot| slot.clear());
    Ok(())
}
