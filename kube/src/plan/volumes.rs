//! Holds back the binding of assigned pods until their volumes exist. The readiness timeout bounds that wait.

use rowen_api::v1::{
    self,
    change_pods_request::{Change, Resize},
};

use super::{Binding, Patch, Request, Round, Write, slots};

/// How long pods keep nodes on which they cannot have their volumes. The caches of claims and volumes can briefly disagree.
const REFUSAL_MS: u64 = 3_000;

impl Round<'_> {
    /// Binds all of these pods or none.
    pub(super) fn bind_with_volumes(
        &mut self,
        workload: &v1::PodWorkload,
        owner: &v1::Owner,
        bindings: Vec<Binding>,
    ) {
        let Some(uid) = bindings.first().map(|one| &one.pod.uid) else { return };
        let pods: Vec<_> = bindings
            .iter()
            .filter_map(|one| Some((&*one.pod, self.nodes.get(&one.node)?)))
            .collect();
        let why = match self.nodes.neighbors.volumes.prepare(pods.into_iter()) {
            Ok(None) => return self.plan.writes.push(Write::Bind(bindings)),
            Ok(Some((claim, steps))) => {
                let patches = steps
                    .into_iter()
                    .map(|one| Patch::new(one.kind, &one.object.metadata, one.patch));
                self.plan.writes.extend(patches.map(Write::Patch));
                format!("waiting for the volume of PersistentVolumeClaim {claim}")
            }
            Err(why) => {
                if self.lasted(("volumes", uid)) >= REFUSAL_MS {
                    self.plan.requests.push(place_again(workload, owner, uid));
                }
                why
            }
        };
        bindings.iter().for_each(|one| self.report(&one.pod, &why));
    }
}

/// Gives up the nodes of a whole job, or of one pod of a filler.
fn place_again(workload: &v1::PodWorkload, owner: &v1::Owner, pod: &str) -> Request {
    if owner.kind() == v1::OwnerKind::Job {
        return Request::Requeue(owner.id);
    }
    let stop = slots::all(workload)
        .filter(|slot| slot.task.pod == pod)
        .map(|slot| slot.allocation.id)
        .collect();
    Request::Change(Change::Resize(Resize {
        filler: owner.id,
        max_instances: workload.max_instances,
        stop,
    }))
}
