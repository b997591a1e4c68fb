//! Divides what is left of each namespace's ResourceQuotas among its waiting groups, by priority and age.
//!
//! Only a group that has its part can be placed, so no job preempts others for pods that Kubernetes would refuse.

use std::{cmp::Reverse, collections::BTreeMap};

use super::{Group, Key, Round, age, slots};
use crate::{
    groups::{SINGLE, Source, job_key},
    pod::controller,
    quotas::{self, Ledger},
    request::{WaitingPod, gang, priority},
};

/// How long a group must fit before it is let through, because the cache of a quota can lag behind that of the pods.
const SETTLE_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct Admission {
    ledger: Ledger,
    /// By namespace, the highest priority that waits for other pods to end.
    starved: BTreeMap<String, u32>,
    /// The groups that must wait, with the reason. It is empty for a wait that is about to end.
    pub(super) blocked: BTreeMap<Key, String>,
}

impl<'a> Round<'a> {
    pub(super) fn divide_quotas(&mut self, groups: &BTreeMap<Key, Group<'a>>) {
        let mut line = Vec::new();
        for (key, group) in
            groups.iter().filter(|(key, _)| quotas::exist(self.input.objects, &key.0))
        {
            if let Some(job) = group.workload.filter(|job| !job.allocations.is_empty()) {
                if slots::is_unused(job) && !slots::is_stopping(job) {
                    self.reserve_for_placed(key, &group.waiting);
                }
            } else if let (Some(first), Ok(rule)) =
                (group.waiting.first(), self.input.config.rule(&key.0))
                && !matches!(first.of.source, Source::Filler)
            {
                line.push((
                    (Reverse(priority(rule, &group.waiting)), age(first.pod), first.of.name),
                    key,
                    group,
                ));
            }
        }
        line.sort_by_key(|(order, ..)| *order);
        for ((Reverse(priority), ..), key, group) in line {
            if let Some(why) = self.take_turn(key, group, priority) {
                self.admission.blocked.insert(key.clone(), why);
            }
        }
    }

    /// Counts the pods that a placed job is about to receive.
    fn reserve_for_placed(&mut self, key: &Key, waiting: &[WaitingPod<'a>]) {
        let mut all = waiting.to_vec();
        if let Some(one) = self.owners.get(key).copied().filter(|one| !one.is_deferred) {
            all.extend(self.expected_members(one, key).into_iter().skip(waiting.len()));
        }
        let pods = self.starting(key, &all);
        if let Some(shortage) = self.admission.ledger.shortage(self.input.objects, &pods) {
            self.admission.blocked.insert(key.clone(), shortage.message);
        }
        self.admission.ledger.reserve(self.input.objects, &pods);
    }

    /// Returns why the group must wait.
    fn take_turn(&mut self, key: &Key, group: &Group<'a>, priority: u32) -> Option<String> {
        let (objects, pods) = (self.input.objects, self.starting(key, &group.waiting));
        let first = *pods.first()?;
        // A group that cannot start must not hold up the others.
        let is_stuck = group
            .workload
            .is_some_and(|job| job.is_held || job.is_too_wide || job.can_never_start == Some(true))
            || self.input.rejections.contains_key(key);
        if let Some(shortage) = self.admission.ledger.shortage(objects, &pods) {
            if shortage.is_too_wide {
                self.split(key, first, None, &shortage.message);
            }
            if !shortage.is_permanent && !is_stuck {
                let highest = self.admission.starved.entry(key.0.clone()).or_default();
                *highest = priority.max(*highest);
            }
            return Some(shortage.message);
        }
        if self.admission.starved.get(&key.0).is_some_and(|other| *other > priority)
            && self.can_yield(key, first)
        {
            return Some(
                "a workload with a higher priority is waiting for the namespace's ResourceQuota"
                    .into(),
            );
        }
        let has_reserved = !is_stuck
            && self.request(key, &group.waiting, 0).is_ok()
            && self.admission.ledger.reserve(objects, &pods);
        let is_new = has_reserved && group.workload.is_none_or(|job| job.lacks_quota);
        (is_new && self.lasted(("quota", key)) < SETTLE_MS).then(String::new)
    }

    /// Whether waiting makes a group give up its quota. Other pending pods would only keep it longer.
    fn can_yield(&self, key: &Key, first: &WaitingPod<'_>) -> bool {
        let job = controller(&first.pod.meta).filter(|_| key.1.starts_with(SINGLE));
        let key = job.map_or(key.clone(), |job| (key.0.clone(), job_key(&job.uid)));
        self.owners
            .get(&key)
            .is_some_and(|one| one.is_deferred || one.can_wait_without_pods(self.input))
    }

    /// The members that start with the group.
    pub(super) fn starting<'m>(
        &self,
        key: &Key,
        waiting: &'m [WaitingPod<'a>],
    ) -> Vec<&'m WaitingPod<'a>> {
        let sets = waiting.first().map(|first| self.sets(key, &first.of)).unwrap_or_default();
        sets.iter().flat_map(|set| gang(waiting, set)).collect()
    }

    /// Whether a group must wait for a quota. If so, it is told why.
    pub(super) fn lacks_quota(&mut self, key: &Key, waiting: &[WaitingPod<'a>]) -> bool {
        let Some(why) = self.admission.blocked.get(key).cloned() else { return false };
        if !why.is_empty() {
            self.report_all(waiting, &why);
        }
        true
    }
}
