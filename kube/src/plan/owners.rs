//! Suspends workloads while their jobs wait, and resumes them when the jobs are placed.
//!
//! A workload that Rowen has suspended is *deferred*. It has no pods, so its job is built from the pods that its templates
//! will produce.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::{Group, Input, Key, Patch, Round, Write, slots};
use crate::{
    groups::{Membership, is_launcher},
    objects::{JOB, MPI_JOB, RAY_JOB},
    owners::{Owner, REASON, Template},
    pod::Pod,
    quotas,
    request::{KUEUE_QUEUE, WaitingPod},
};

/// A workload whose job is placed within this time keeps its pods.
const DEFER_AFTER_MS: u64 = 3_000;

/// A workload that has not ended, and that its user has not suspended.
pub(super) struct Managed<'a> {
    pub(super) owner: Owner<'a>,
    pub(super) templates: Vec<Template<'a>>,
    pub(super) is_deferred: bool,
    can_defer: bool,
    /// Whether pending pods would use up a deadline or a quota.
    loses_by_waiting: bool,
    /// The pod of each template, if the workload is or may become deferred.
    expected: Vec<Arc<Pod>>,
}

impl<'a> Managed<'a> {
    pub(super) fn all(Input { config, objects, .. }: Input<'a>) -> Vec<Self> {
        let allowed = Owner::all(objects).filter(|owner| config.rule(owner.namespace()).is_ok());
        let managed = allowed.filter_map(|owner| {
            let templates = owner.templates(objects);
            let is_for_kueue = owner.object.labels().contains_key(KUEUE_QUEUE);
            let can_defer = owner.can_suspend() && (config.resume_kueue_jobs || !is_for_kueue);
            let names_rowen = |one: &Template<'_>| {
                config.is_scheduler(one.value["spec"]["schedulerName"].as_str())
            };
            let ray_head =
                &owner.object.data["spec"]["rayClusterSpec"]["headGroupSpec"]["template"];
            // Manifests for Kueue often set `suspend`, and rely on Kueue to clear it. A later suspension is the user's own.
            let is_new = can_defer
                && is_for_kueue
                && owner.object.metadata.generation == Some(1)
                && !owner.object.annotations().contains_key(REASON)
                && (templates.iter().any(names_rowen)
                    || config.is_scheduler(ray_head["spec"]["schedulerName"].as_str()));
            let is_deferred = owner.is_suspended();
            if is_deferred && !is_new && !owner.is_marked() {
                return None;
            }
            let loses_by_waiting =
                can_defer && (owner.has_deadline() || quotas::exist(objects, owner.namespace()));
            let expected = templates.iter().filter(|_| is_deferred || loses_by_waiting);
            let expected =
                expected.map_while(|one| owner.expected_pod(one).map(Arc::new)).collect();
            Some(Managed { owner, templates, is_deferred, can_defer, loses_by_waiting, expected })
        });
        managed.collect()
    }

    pub(super) fn keys(&self) -> BTreeSet<Key> {
        self.templates.iter().map(|one| (self.owner.namespace().into(), one.key.clone())).collect()
    }

    pub(super) fn patch(&self, patch: Value) -> Patch {
        Patch::new(self.owner.kind, &self.owner.object.metadata, patch)
    }

    /// Whether its expected pods include the changes that admission makes.
    pub(super) fn has_samples(&self) -> bool {
        self.templates.iter().any(|one| self.owner.sample(one).is_some())
    }

    pub(super) fn can_wait_without_pods(&self, input: Input<'_>) -> bool {
        self.loses_by_waiting && self.is_predictable(input) && self.names_rowen(input)
    }

    /// Whether a group can be built from the templates alone.
    fn is_predictable(&self, input: Input<'_>) -> bool {
        let is_member = |(pod, template): (&Arc<Pod>, &Template<'_>)| {
            !pod.is_gated()
                && Membership::of(pod, input.objects).is_ok_and(|of| of.key == template.key)
        };
        !self.expected.is_empty()
            && self.expected.len() == self.templates.len()
            && self.expected.iter().zip(&self.templates).all(is_member)
    }

    fn names_rowen(&self, input: Input<'_>) -> bool {
        self.expected
            .iter()
            .all(|pod| input.config.is_scheduler(pod.spec.scheduler_name.as_deref()))
    }
}

impl<'a> Round<'a> {
    /// Puts the expected pods of deferred workloads into their groups.
    pub(super) fn add_deferred(&mut self, groups: &mut BTreeMap<Key, Group<'a>>) {
        for one in self.managed {
            let owner = one.owner;
            if !one.is_deferred {
                // Its user has resumed it, and may suspend it later.
                if owner.is_marked() {
                    let metadata = owner.set_suspended(false)["metadata"].take();
                    self.plan.writes.push(Write::Patch(one.patch(json!({"metadata": metadata}))));
                }
            } else if one.is_predictable(self.input)
                && one.names_rowen(self.input)
                && (owner.is_marked() || one.loses_by_waiting)
            {
                if !owner.is_marked() {
                    self.plan.writes.push(Write::Patch(
                        one.patch(owner.suspend_for_now(self.input.objects, &[])),
                    ));
                }
                for key in one.keys() {
                    let waiting = self.expected_members(one, &key);
                    groups.entry(key).or_default().waiting = waiting;
                }
            } else if self.pods_of(one).is_empty()
                && (owner.kind != RAY_JOB
                    || !owner.is_marked()
                    || owner.object.data["status"]["jobDeploymentStatus"] == "Suspended")
            {
                self.resume(one, "so that its pods can wait in the queue");
            }
        }
    }

    pub(super) fn expected_members(
        &mut self,
        one: &'a Managed<'a>,
        key: &Key,
    ) -> Vec<WaitingPod<'a>> {
        let own = one
            .expected
            .iter()
            .zip(&one.templates)
            .filter(|(_, template)| template.is_due && template.key == key.1);
        let all = own.filter_map(|(pod, template)| {
            Some(std::iter::repeat_n(self.member(pod)?, template.count as usize))
        });
        all.flatten().collect()
    }

    /// Defers the workloads that have a deadline or a quota, if all their pods are waiting.
    pub(super) fn defer_waiting(&mut self, groups: &BTreeMap<Key, Group<'a>>) {
        for one in self.managed.iter().filter(|one| one.loses_by_waiting && !one.is_deferred) {
            let (keys, pods) = (one.keys(), self.pods_of(one).to_vec());
            let own = || keys.iter().filter_map(|key| groups.get(key));
            let due = one
                .templates
                .iter()
                .filter(|one| one.is_due)
                .map(|one| one.count as usize)
                .sum::<usize>();
            let is_pending = |pod: &&Pod| {
                pod.node().is_none()
                    && self.pods.contains_key(&*pod.uid)
                    && !self.assigned.contains_key(&*pod.uid)
            };
            if own().filter_map(|group| group.workload).any(|job| !job.allocations.is_empty())
                || !pods.iter().all(is_pending)
                || !one.is_predictable(self.input)
                || (!one.names_rowen(self.input) && pods.len() < due.max(1))
            {
                continue;
            }
            let expected: Vec<_> =
                keys.iter().map(|key| (key, self.expected_members(one, key))).collect();
            let is_waiting = match pods.len() {
                // Otherwise, it is waiting for its controller.
                0 => expected.iter().any(|(key, all)| {
                    quotas::Ledger::default()
                        .shortage(self.input.objects, &self.starting(key, all))
                        .is_some()
                }),
                // If its pods are refused but its templates are not, it would be resumed in vain.
                count => {
                    count == own().map(|group| group.waiting.len()).sum::<usize>()
                        || expected.iter().map(|(_, all)| all.len()).sum::<usize>() < due
                }
            };
            if is_waiting && self.lasted(("waiting", one.owner.uid())) >= DEFER_AFTER_MS {
                let patch = self.deferral(
                    one,
                    &pods,
                    "pending pods would use up its deadline or a ResourceQuota",
                );
                self.plan.writes.push(Write::Patch(patch));
            }
        }
    }

    /// The patch that suspends the owner of a stopping job's pods. After a cancellation or the time limit, only its user
    /// resumes it. A disruption leaves it alone if it has further pods that keep running.
    pub(super) fn suspension(
        &self,
        key: &Key,
        pods: &[&Pod],
        stop: &rowen_api::v1::PodStop,
    ) -> Option<Patch> {
        if !stop.is_disruption {
            let one = self.owners.get(key)?;
            // A suspended Job stays active, and would keep its CronJob from starting the next one.
            let (patch, action) = match one.owner.kind == JOB && one.owner.is_of_cron_job() {
                true => (json!({"spec": {"activeDeadlineSeconds": 0}}), "ended the Job"),
                false => {
                    (one.owner.set_suspended(true), "suspended the workload until you resume it")
                }
            };
            let event = Some(("Stopped", format!("Rowen has {action}: {}", stop.reason)));
            return Some(Patch { event, ..one.patch(patch) });
        }
        let one = self.owners.get(key).copied().or_else(|| {
            let (_, top) = self
                .input
                .objects
                .owners(pods.first()?)
                .ok()?
                .pop()
                .filter(|(kind, _)| *kind == RAY_JOB)?;
            self.managed.iter().find(|one| one.owner.object.metadata.uid == top.metadata.uid)
        })?;
        let stays = |pod: &&Pod| match self.assigned.get(pod.uid.as_str()) {
            Some(slots::Slot { allocation, .. }) => allocation.stop.is_none(),
            None => pod.node().is_some() && pod.is_active(),
        };
        let is_whole = match one.owner.kind {
            RAY_JOB => pods.iter().any(|pod| pod.get("ray.io/node-type") == Some("head")),
            _ => !self.pods_of(one).iter().filter(|pod| !is_launcher(pod)).any(stays),
        };
        (one.can_defer && !one.is_deferred && is_whole)
            .then(|| self.deferral(one, pods, &stop.reason))
    }

    fn deferral(&self, one: &Managed<'_>, pods: &[&Pod], why: &str) -> Patch {
        let event =
            Some(("Queued", format!("Rowen has suspended the workload until it can start: {why}")));
        Patch { event, ..one.patch(one.owner.suspend_for_now(self.input.objects, pods)) }
    }

    pub(super) fn resume(&mut self, one: &Managed<'_>, why: &str) {
        // The Job controller checks the deadline before it resets the start time.
        let job = match one.owner.kind {
            JOB => Some(one.owner.object),
            MPI_JOB => {
                let name = format!("{}-launcher", one.owner.object.name_any());
                self.input.objects.get(JOB, one.owner.namespace(), &name).ok()
            }
            _ => None,
        };
        if let Some(job) = job
            && job.data["spec"]["suspend"] == true
            && !job.data["spec"]["activeDeadlineSeconds"].is_null()
            && !job.data["status"]["startTime"].is_null()
        {
            let patch = Patch::new(JOB, &job.metadata, json!({"status": {"startTime": null}}));
            return self.plan.writes.push(Write::Patch(patch));
        }
        let event = Some(("Admitted", format!("Rowen has resumed the workload, {why}")));
        self.plan
            .writes
            .push(Write::Patch(Patch { event, ..one.patch(one.owner.set_suspended(false)) }));
        self.reasons.insert(one.owner.uid().into(), String::new());
    }

    /// Shows why each deferred workload is waiting.
    pub(super) fn report_deferred(&mut self) {
        for one in self.managed.iter().filter(|one| one.is_deferred) {
            let shown = one.owner.object.annotations().get(REASON);
            if let Some(why) = self
                .reasons
                .remove(one.owner.uid())
                .filter(|why| !why.is_empty() && Some(why) != shown)
            {
                let version = &one.owner.object.metadata.resource_version;
                let patch = one.patch(
                    json!({"metadata": {"resourceVersion": version, "annotations": {REASON: why}}}),
                );
                self.plan
                    .writes
                    .push(Write::Explain(Patch { event: Some(("Pending", why)), ..patch }));
            }
        }
    }

    /// The pods of a workload that have not exited, whichever scheduler they name.
    fn pods_of(&self, one: &Managed<'_>) -> &[&'a Pod] {
        let objects = self.input.objects;
        let all = self.pods_by_owner.get_or_init(|| {
            let namespaces: BTreeSet<&str> =
                self.managed.iter().map(|one| one.owner.namespace()).collect();
            let mut all: BTreeMap<&str, Vec<&Pod>> = BTreeMap::new();
            let live = objects.pods.values().filter(|pod| {
                !pod.is_over(self.input.now_ms) && namespaces.contains(&*pod.namespace)
            });
            for pod in live {
                let uids = objects
                    .owners(pod)
                    .into_iter()
                    .flatten()
                    .filter_map(|(_, owner)| owner.metadata.uid.as_deref());
                uids.for_each(|uid| all.entry(uid).or_default().push(pod));
            }
            all
        });
        all.get(one.owner.uid()).map_or(&[], Vec::as_slice)
    }
}
