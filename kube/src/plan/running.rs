//! Keeps a running job in step with its pods: passes slots to replacements, releases the others, and ends the job.

use std::collections::BTreeMap;

use rowen_api::v1::change_pods_request::Mark;

use super::{
    Key, Request, Round,
    jobs::Job,
    slots::{self, Matching, PATIENCE_MS, Slot},
};
use crate::{
    groups::{Membership, SINGLE},
    objects::{JOB, JOB_SET, LEADER_WORKER_SET},
    pod::{Pod, controller},
    request::{READY_TIMEOUT, WaitingPod, is_role_of, seconds},
};

impl<'a> Round<'a> {
    /// Returns the pods for which the job has no slot.
    pub(super) fn advance_running(
        &mut self,
        key: &Key,
        (job, owner): Job<'a>,
        waiting: Vec<WaitingPod<'a>>,
    ) -> Vec<WaitingPod<'a>> {
        self.remember_result((job, owner));
        let occupants: Vec<&Pod> =
            slots::all(job).filter_map(|slot| self.occupant(&slot)).map(|pod| &**pod).collect();
        let refused: Vec<_> = occupants
            .iter()
            .filter(|pod| pod.node().is_none() && self.claim(key, pod).is_err())
            .collect();
        if !refused.is_empty() && refused.len() == occupants.len() {
            self.end(key, (job, owner));
            return Vec::new();
        }
        let is_original =
            |pod: &Pod| job.allocations.iter().all(|own| pod.created_ms() <= own.bound_ms);
        if refused.iter().any(|pod| is_original(pod))
            || self.has_timed_out(key, &occupants)
            || (occupants.is_empty() && self.has_outgrown(key, (job, owner), &waiting))
        {
            self.plan.requests.push(Request::Requeue(owner.id));
            return Vec::new();
        }
        if self.release_sweep(key, (job, owner), occupants.is_empty()) {
            return waiting;
        }
        let Matching { pairs, blocked, mut surplus, vacant } = self.match_slots(job, waiting);
        self.assign(&pairs);
        blocked.iter().for_each(|(member, why)| self.report(member.pod, why));
        if !blocked.is_empty() {
            let is_due = self.lasted(("blocked", owner.id)) >= PATIENCE_MS;
            self.plan.requests.extend(is_due.then_some(Request::Requeue(owner.id)));
        } else if pairs.is_empty() {
            self.give_back(key, (job, owner), vacant.into(), occupants.is_empty());
        }
        // A controller can create a replacement while the earlier pod is still terminating.
        let leaving: Vec<_> = slots::all(job)
            .filter(|slot| self.occupant(slot).is_some_and(|pod| pod.is_deleted()))
            .collect();
        let successors: Vec<_> = surplus
            .extract_if(.., |member| leaving.iter().any(|slot| slot.suits(member)))
            .collect();
        self.report_all(
            &successors,
            &format!("waiting for an earlier pod of job {} to stop", owner.id),
        );
        surplus
    }

    /// Gives up the slots of a sweep's completed pods, so that its next pods wait for their turn. Returns whether there are any.
    fn release_sweep(&mut self, key: &Key, (job, owner): Job<'a>, is_empty: bool) -> bool {
        let is_done = |slot: &Slot<'_>| {
            let pod = self.pods.get(slot.task.pod.as_str()).filter(|pod| pod.has_succeeded());
            pod.and_then(|pod| Membership::of(pod, self.input.objects).ok()?.partial_minimum())
                .is_some()
        };
        let marks: Vec<_> = slots::all(job)
            .filter(is_done)
            .map(|slot| Mark {
                allocation: slot.allocation.id,
                release: [(slot.rank, slot.task.pod.clone())].into(),
                ..Default::default()
            })
            .collect();
        match (marks.is_empty(), is_empty) {
            (true, _) => return false,
            (false, true) => self.end(key, (job, owner)),
            (false, false) => self.marks.extend(marks),
        }
        true
    }

    /// Whether a pod has taken too long to become ready. The group's next attempt is then delayed.
    fn has_timed_out(&mut self, key: &Key, occupants: &[&'a Pod]) -> bool {
        let Some(pod) = occupants.iter().find(|pod| pod.is_starting()) else { return false };
        let Ok(rule) = self.input.config.rule(&key.0) else { return false };
        let own = Membership::of(pod, self.input.objects)
            .ok()
            .and_then(|of| of.get(pod, &[READY_TIMEOUT]));
        let limit_s =
            seconds(READY_TIMEOUT, own).ok().flatten().unwrap_or(rule.ready_timeout_seconds);
        let is_late = limit_s > 0 && self.lasted(("starting", &pod.uid)) / 1_000 >= limit_s;
        if is_late {
            let why = format!(
                "pod {} was not ready after {limit_s} s ({}); see {READY_TIMEOUT}",
                pod.name,
                pod.obstacle()
            );
            self.plan.failures.push((key.clone(), why));
        }
        is_late
    }

    /// Whether a group that restarts as a whole needs other slots than its job still has.
    fn has_outgrown(&self, key: &Key, (job, _): Job<'a>, waiting: &[WaitingPod<'a>]) -> bool {
        let restarts = self.owners.get(key).filter(|one| one.owner.body.0 == JOB_SET);
        let templates =
            restarts.iter().flat_map(|one| &one.templates).filter(|one| one.key == key.1);
        templates.map(|one| one.count).sum::<u64>() > slots::all(job).count() as u64
            || waiting.iter().any(|member| !slots::all(job).any(|slot| slot.suits(member)))
    }

    /// Gives up the vacant slots for which no pod is expected, or whose pod is overdue.
    fn give_back(
        &mut self,
        key: &Key,
        (job, owner): Job<'a>,
        mut vacant: Vec<Slot<'a>>,
        is_empty: bool,
    ) {
        let last_pod = |slot: &Slot<'_>| self.pods.get(slot.task.pod.as_str());
        vacant.sort_by_key(|slot| last_pod(slot).is_some_and(|pod| pod.has_succeeded()));
        let (mut missing, limit_ms) = (self.missing(key), self.replacement_ms(key));
        let (mut released, mut is_kept, mut is_overdue) =
            (BTreeMap::<u64, BTreeMap<_, _>>::new(), false, false);
        for slot in vacant {
            let wait_ms = match &mut missing {
                Some(sets) => {
                    let own = sets
                        .iter_mut()
                        .find(|(set, count)| **count > 0 && is_role_of(&slot.allocation.role, set));
                    own.map(|(_, count)| *count -= 1).map(|()| limit_ms)
                }
                None => self.unmanaged_wait_ms(key, (job, owner), &slot, is_empty),
            };
            // A pod that is created only when others are ready is bounded by their timeout.
            let is_late = slot.task.pod.is_empty() && !is_empty;
            if wait_ms.is_some_and(|ms| {
                is_late || self.lasted((slot.allocation.id, slot.rank, &slot.task.pod)) < ms
            }) {
                is_kept = true;
            } else {
                is_overdue |= wait_ms.is_some() && missing.is_some();
                released
                    .entry(slot.allocation.id)
                    .or_default()
                    .insert(slot.rank, slot.task.pod.clone());
            }
        }
        match (is_empty, is_overdue, is_kept) {
            (true, true, _) => self.plan.requests.push(Request::Requeue(owner.id)),
            (true, false, false) => self.end(key, (job, owner)),
            _ => self.marks.extend(released.into_iter().map(|(allocation, release)| Mark {
                allocation,
                release,
                ..Default::default()
            })),
        }
    }

    /// The number of pods of each set that the group's controller has yet to create, if that is known.
    pub(super) fn missing(&self, key: &Key) -> Option<BTreeMap<&'a str, u64>> {
        let Some(managed) = self.owners.get(key) else {
            let prefix = key.1.split('.').next()?;
            let has_ended = [JOB, JOB_SET].iter().any(|kind| kind.1.eq_ignore_ascii_case(prefix));
            return (has_ended || key.1.starts_with(SINGLE)).then(BTreeMap::new);
        };
        let mut all = BTreeMap::<_, u64>::new();
        for template in managed.templates.iter().filter(|one| one.key == key.1) {
            *all.entry(template.set).or_default() += template.count;
        }
        all.iter_mut().for_each(|(set, count)| {
            *count = count.saturating_sub(self.progress(key, set).running)
        });
        Some(all)
    }

    /// How long a slot waits for a pod from a controller that Rowen does not read.
    fn unmanaged_wait_ms(
        &self,
        key: &Key,
        (_, owner): Job<'a>,
        slot: &Slot<'_>,
        is_empty: bool,
    ) -> Option<u64> {
        let limit_ms = self.replacement_ms(key);
        if !is_empty {
            let last = self.pods.get(slot.task.pod.as_str());
            return last
                .is_none_or(|pod| !pod.has_succeeded() || controller(&pod.meta).is_some())
                .then_some(limit_ms);
        }
        // A LeaderWorkerSet recreates a whole group without a delay.
        let name = owner.name.split_once('.').filter(|_| key.1.starts_with("lws."))?.1;
        self.input
            .objects
            .get(LEADER_WORKER_SET, &key.0, name)
            .ok()
            .map(|_| limit_ms.min(PATIENCE_MS))
    }

    pub(super) fn replacement_ms(&self, key: &Key) -> u64 {
        self.input.config.rule(&key.0).map_or(0, |rule| rule.replacement_seconds * 1_000)
    }
}
