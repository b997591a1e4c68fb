//! Marks the filler instances that disruption budgets need, so that the planner prefers other victims.

use std::{cmp::Reverse, collections::BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::core::{Selector, SelectorExt as _};
use rowen_api::v1::{self, change_pods_request::Mark};

use super::{Round, slots};
use crate::objects::DISRUPTION_BUDGET;

impl Round<'_> {
    /// Each budget leaves as many of its youngest ready pods unprotected as it allows disruptions.
    pub(super) fn protect_budgets(&mut self) {
        let is_filler = |one: &&v1::PodWorkload| {
            one.owner.iter().all(|owner| owner.kind() != v1::OwnerKind::Job)
        };
        let fillers = self.input.rowen.workloads.iter().filter(is_filler);
        let mut all: Vec<_> =
            fillers.flat_map(slots::all).filter(|slot| slot.allocation.stop.is_none()).collect();
        all.sort_by_key(|slot| Reverse(slot.allocation.id));
        let pods = all.iter().filter_map(|slot| Some((slot.allocation.id, self.occupant(slot)?)));
        let ready: Vec<_> = pods
            .filter(|(_, pod)| {
                pod.is_active() && pod.condition("Ready").is_some_and(|one| one.status == "True")
            })
            .collect();
        let mut protected = BTreeSet::new();
        for namespace in ready.iter().map(|(_, pod)| &pod.namespace).collect::<BTreeSet<_>>() {
            for budget in self.input.objects.in_namespace(DISRUPTION_BUDGET, namespace) {
                let selector = serde_json::from_value::<LabelSelector>(
                    budget.data["spec"]["selector"].clone(),
                );
                let Ok(Ok(selector)) = selector.map(Selector::try_from) else { continue };
                let covered = ready.iter().filter(|(_, pod)| {
                    pod.namespace == *namespace
                        && pod.meta.labels.iter().any(|labels| selector.matches(labels))
                });
                let allowed = budget.data["status"]["disruptionsAllowed"].as_u64().unwrap_or(0);
                protected.extend(covered.skip(allowed as usize).map(|(id, _)| *id));
            }
        }
        let changed = all
            .iter()
            .map(|slot| slot.allocation)
            .filter(|own| own.is_protected != protected.contains(&own.id));
        self.marks.extend(changed.map(|own| Mark {
            allocation: own.id,
            is_protected: !own.is_protected,
            ..Default::default()
        }));
    }
}
