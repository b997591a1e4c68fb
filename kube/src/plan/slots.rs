//! Matches waiting pods with vacant slots, binds the assigned pods, and evicts those whose slots are stopping.

use std::{collections::VecDeque, sync::Arc};

use rowen_api::v1::{self, change_pods_request::Assignment};

use super::{Binding, Key, Round, Write};
use crate::{
    demand::Claim,
    nodes::Occupant,
    pod::{FILLER_ANNOTATION, JOB_ANNOTATION, Pod},
    request::{Member, is_role_of},
};

/// How long a slot is kept although its node rejects the pod. The kubelet needs a moment to release a preempted pod.
pub(super) const PATIENCE_MS: u64 = 15_000;

/// A task that holds resources for one pod at a time.
#[derive(Clone, Copy)]
pub(super) struct Slot<'a> {
    pub(super) allocation: &'a v1::PodAllocation,
    rank: u32,
    pub(super) task: &'a v1::PodSlot,
}

#[derive(Default)]
pub(super) struct Matching<'a> {
    pub(super) pairs: Vec<(Member<'a>, Slot<'a>)>,
    /// The pods whose slots are on nodes that reject them, with the reason.
    pub(super) blocked: Vec<(Member<'a>, String)>,
    /// The pods for which there is no slot.
    pub(super) surplus: Vec<Member<'a>>,
    pub(super) vacant: VecDeque<Slot<'a>>,
}

pub(super) fn all(workload: &v1::PodWorkload) -> impl Iterator<Item = Slot<'_>> {
    let allocations = workload.allocations.iter();
    allocations.flat_map(|allocation| {
        (0..).zip(&allocation.slots).map(move |(rank, task)| Slot { allocation, rank, task })
    })
}

pub(super) fn is_stopping(workload: &v1::PodWorkload) -> bool {
    workload.allocations.iter().any(|allocation| allocation.stop.is_some())
}

impl Slot<'_> {
    pub(super) fn resources(&self) -> v1::Resources {
        self.allocation.resources.clone().unwrap_or_default()
    }

    /// The first pod of a slot may be larger than the template that the slot was sized by, for example because a webhook
    /// has added a sidecar. The excess is subtracted from the node like another scheduler's pod.
    pub(super) fn suits(&self, member: &Member<'_>) -> bool {
        let (has, needs) = (self.resources(), &member.demand.resources);
        has.gpus == needs.gpus
            && (self.task.pod.is_empty()
                || (has.cpus >= needs.cpus && has.memory_mib >= needs.memory_mib))
            && is_role_of(&self.allocation.role, member.of.set)
    }

    fn is_made_for(&self, member: &Member<'_>) -> bool {
        self.allocation.class == member.demand.class
            && self.resources() == member.demand.resources
            && self.suits(member)
    }
}

impl<'a> Round<'a> {
    /// The pod that still has a right to the slot.
    pub(super) fn occupant(&self, slot: &Slot<'_>) -> Option<&'a Arc<Pod>> {
        self.pods.get(slot.task.pod.as_str()).copied().filter(|pod| !pod.is_over(self.input.now_ms))
    }

    /// The matched pods count as being on their nodes for the rest of the round.
    pub(super) fn match_slots(
        &mut self,
        workload: &'a v1::PodWorkload,
        waiting: Vec<Member<'a>>,
    ) -> Matching<'a> {
        let is_vacant =
            |slot: &Slot<'_>| slot.allocation.stop.is_none() && self.occupant(slot).is_none();
        let mut found = Matching {
            vacant: all(workload).filter(is_vacant).collect(),
            surplus: waiting,
            ..Default::default()
        };
        for suits in [Slot::is_made_for, Slot::suits] {
            for member in std::mem::take(&mut found.surplus) {
                let check = |slot: &Slot<'_>| {
                    let checked =
                        self.nodes.check(&slot.task.node, member.pod, &member.demand.constraints);
                    checked.map_err(|why| {
                        format!("node {} does not accept the pod: {why}", slot.task.node)
                    })
                };
                let mut candidates = found
                    .vacant
                    .iter()
                    .enumerate()
                    .filter(|(_, slot)| slot.task.is_ready && suits(slot, &member));
                let accepted = candidates.clone().find(|(_, slot)| check(slot).is_ok());
                let Some((at, &slot)) = accepted.or_else(|| candidates.next()) else {
                    found.surplus.push(member);
                    continue;
                };
                if let Err(why) = check(&slot) {
                    found.blocked.push((member, why));
                    continue;
                }
                found.vacant.remove(at);
                self.nodes
                    .add(&slot.task.node, Occupant { pod: member.pod, counted: slot.resources() });
                found.pairs.push((member, slot));
            }
        }
        found
    }

    pub(super) fn assign(&mut self, pairs: &[(Member<'a>, Slot<'a>)]) {
        self.assignments.extend(pairs.iter().map(|(member, slot)| Assignment {
            allocation: slot.allocation.id,
            epoch: slot.allocation.epoch,
            rank: slot.rank,
            replaces: slot.task.pod.clone(),
            pod: Some(member.demand.claim.assign(member.pod, &slot.task.gpus)),
        }));
    }

    pub(super) fn bind_and_evict(
        &mut self,
        key: &Key,
        workload: &'a v1::PodWorkload,
        owner: &v1::Owner,
    ) {
        let mut bindings = Vec::new();
        for slot in all(workload) {
            let Some(pod) = self.occupant(&slot).filter(|pod| pod.is_active()) else { continue };
            match (pod.node(), &slot.allocation.stop) {
                (Some(_), Some(stop)) => {
                    // A grace period of 0 would remove the pod while it is running.
                    let left_s = stop
                        .deadline_ms
                        .saturating_sub(self.input.rowen.now_ms)
                        .div_ceil(1_000)
                        .max(1);
                    let (reason, is_disruption) = (stop.reason.clone(), stop.is_disruption);
                    self.plan.writes.push(Write::Evict {
                        pod: pod.clone(),
                        grace_s: left_s as u32,
                        reason,
                        is_disruption,
                    });
                }
                (Some(node), None) if node != slot.task.node => self.evict_stray(pod),
                (Some(_), None) | (None, Some(_)) => {}
                (None, None) => match self.claim(key, pod) {
                    Ok(claim) => bindings.push(Binding {
                        pod: pod.clone(),
                        node: slot.task.node.clone(),
                        gpus: slot.task.gpus.clone(),
                        claim,
                        annotation: match owner.kind() {
                            v1::OwnerKind::Job => (JOB_ANNOTATION, owner.id.to_string()),
                            _ => (FILLER_ANNOTATION, owner.name.clone()),
                        },
                        group: key.clone(),
                    }),
                    Err(why) => self.report(pod, &why),
                },
            }
        }
        match owner.kind() {
            v1::OwnerKind::Job => {
                self.plan.writes.extend((!bindings.is_empty()).then_some(Write::Bind(bindings)))
            }
            _ => self.plan.writes.extend(bindings.into_iter().map(|one| Write::Bind(vec![one]))),
        }
    }

    /// The claim of an assigned pod, or why the pod cannot be bound.
    pub(super) fn claim(&self, key: &Key, pod: &Pod) -> Result<Claim, String> {
        self.input
            .rejections
            .get(key)
            .cloned()
            .map_or_else(|| Claim::of(pod, self.input.objects), Err)
    }

    /// Evicts a pod that has no slot on its node, for example because the node was lost.
    pub(super) fn evict_stray(&mut self, pod: &Arc<Pod>) {
        let reason = "its resources have been released".into();
        self.plan.writes.push(Write::Evict {
            pod: pod.clone(),
            grace_s: 1,
            reason,
            is_disruption: true,
        });
    }
}
