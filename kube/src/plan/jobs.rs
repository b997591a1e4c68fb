//! Keeps a job in step with its group, from the queue until its first pods are assigned.

use std::collections::BTreeMap;

use rowen_api::v1::{
    self,
    change_pods_request::{Block, Change, Complete, Submit, submit::Spec},
};

use super::{
    Key, Request, Round,
    owners::Managed,
    slots::{self, Matching, PATIENCE_MS, Slot},
};
use crate::{
    groups::SINGLE,
    quotas,
    request::{WaitingPod, gang},
};

/// How long a job waits for pods that a controller creates without a delay.
const CREATION_MS: u64 = 60_000;
/// How long a requeued job keeps its place for a controller that backs off for up to 10 minutes after failures.
const BACKOFF_MS: u64 = 11 * 60_000;
/// How far the API server's clock may be behind Rowen's.
const SKEW_MS: u64 = 30_000;

pub(super) type Job<'a> = (&'a v1::PodWorkload, &'a v1::Owner);

impl<'a> Round<'a> {
    /// Returns the pods for which the running job has no slot.
    pub(super) fn advance_job(
        &mut self,
        key: &Key,
        (job, owner): Job<'a>,
        waiting: Vec<WaitingPod<'a>>,
    ) -> Vec<WaitingPod<'a>> {
        if slots::is_stopping(job) {
            self.report_all(
                &waiting,
                &format!("waiting for the earlier pods of job {} to stop", owner.id),
            );
        } else if job.allocations.is_empty() {
            self.advance_queued(key, (job, owner), &waiting);
        } else if let Some(deferred) = self.deferred(key) {
            self.admit(key, (job, owner), deferred, &waiting);
        } else if slots::is_unused(job) {
            self.start(key, (job, owner), waiting);
        } else {
            return self.advance_running(key, (job, owner), waiting);
        }
        Vec::new()
    }

    fn deferred(&self, key: &Key) -> Option<&'a Managed<'a>> {
        self.owners.get(key).copied().filter(|one| one.is_deferred)
    }

    fn advance_queued(&mut self, key: &Key, (job, owner): Job<'a>, waiting: &[WaitingPod<'a>]) {
        let (id, attempt) = (owner.id, owner.part as u32);
        let change = match self.request(key, waiting, 0) {
            // A new job would not be held.
            _ if job.is_held && !waiting.is_empty() => None,
            Err(why) if self.expects_pods(key, job) => return self.report_all(waiting, &why),
            Ok(_) if self.lacks_quota(key, waiting) => {
                let block = Request::Change(Change::Block(Block { job: id, attempt }));
                return self.plan.requests.extend((!job.lacks_quota).then_some(block));
            }
            Ok(_) if self.needs_samples(key, waiting) => None,
            Ok(submit) if submit.group == job.group => {
                if let Some(Spec::Job(spec)) = submit.spec.as_ref().filter(|_| job.is_too_wide)
                    && self.nodes.fit(&waiting[0].demand, 1).is_settled()
                {
                    self.split(key, &waiting[0], Some(&spec.queue), &job.reason);
                }
                (job.awaits_pods || job.lacks_quota)
                    .then_some(Change::Complete(Complete { job: id, attempt }))
            }
            Ok(submit) => Some(Change::Submit(Submit { replaces: id, ..submit })),
            // If the group still exists, a later round submits it again.
            Err(_) => return self.plan.requests.push(Request::Cancel(id)),
        };
        self.plan.requests.extend(change.map(Request::Change));
        self.report_queued(waiting, &format!("job {id}"), job);
    }

    /// Whether a queued job keeps its place although its group is incomplete.
    fn expects_pods(&mut self, key: &Key, job: &v1::PodWorkload) -> bool {
        let limit_ms = match (self.owners.contains_key(key), job.awaits_pods) {
            (true, true) => BACKOFF_MS,
            // Its controller is replacing a pending pod.
            (true, false) if !self.input.rejections.contains_key(key) => PATIENCE_MS,
            (false, true) if !key.1.starts_with(SINGLE) && !key.1.starts_with("job") => CREATION_MS,
            _ => 0,
        };
        self.lasted(("incomplete", key)) < limit_ms
    }

    /// Resumes a workload that has never had pods, if its placement depends on what admission adds to them.
    pub(super) fn needs_samples(&mut self, key: &Key, waiting: &[WaitingPod<'a>]) -> bool {
        let Some(deferred) =
            self.deferred(key).filter(|one| !one.has_samples() && !waiting.is_empty())
        else {
            return false;
        };
        let is_needed = quotas::depend_on_admission(self.input.objects, &key.0)
            || waiting.iter().any(|one| self.nodes.fit(&one.demand, 1).has_taints);
        if is_needed {
            self.resume(deferred, "to see which requests and tolerations its pods receive");
        }
        is_needed
    }

    /// Resumes the workload of a placed job, unless it was edited or other pods have taken its quota.
    fn admit(
        &mut self,
        key: &Key,
        (job, owner): Job<'a>,
        deferred: &Managed<'_>,
        waiting: &[WaitingPod<'a>],
    ) {
        if slots::is_unused(job)
            && (!self.request(key, waiting, 0).is_ok_and(|submit| submit.group == job.group)
                || self.lacks_quota(key, waiting))
        {
            // The quota counts deleted pods for a moment.
            let is_due = self.lasted(("refused", owner.id)) >= PATIENCE_MS / 5;
            self.plan.requests.extend(is_due.then_some(Request::Requeue(owner.id)));
        } else {
            self.resume(deferred, &format!("because job {} has been placed", owner.id));
        }
    }

    /// Handles a placed job that has no pods yet. It assigns all pods or none.
    fn start(&mut self, key: &Key, (job, owner): Job<'a>, waiting: Vec<WaitingPod<'a>>) {
        match self.request(key, &waiting, 0) {
            Ok(submit) if submit.group == job.group || self.fits_slots(key, job, &waiting) => {}
            Ok(_) => return self.plan.requests.push(Request::Requeue(owner.id)),
            Err(why) if self.owners.contains_key(key) => {
                // Each new pod restarts the time.
                if self.lasted(("creating", owner.id, waiting.len())) >= CREATION_MS {
                    self.plan.failures.extend((!waiting.is_empty()).then(|| (key.clone(), why)));
                    self.plan.requests.push(Request::Requeue(owner.id));
                }
                return;
            }
            // A job that moves is placed again before its controller has replaced the pods.
            Err(_)
                if owner.part > 1
                    && !key.1.starts_with(SINGLE)
                    && self.lasted(("creating", owner.id, owner.part)) < CREATION_MS =>
            {
                return;
            }
            Err(_) => return self.plan.requests.push(Request::Cancel(owner.id)),
        }
        if !slots::all(job).all(|slot| slot.task.is_ready) {
            if self.has_waited(job) {
                self.report_all(
                    &waiting,
                    &format!("job {}: its nodes are being checked", owner.id),
                );
            }
            return;
        }
        let Matching { pairs, blocked, .. } = self.match_slots(job, waiting.clone());
        let Some(why) =
            blocked.into_iter().map(|(_, why)| why).next().or_else(|| self.topology_error(&pairs))
        else {
            return self.assign(&pairs);
        };
        self.report_all(&waiting, &why);
        // The planner does not choose such a node again, so there is nothing to wait for.
        let is_excluded = slots::all(job).any(|slot| {
            let excludes = |class| self.nodes.excludes(&slot.task.node, class);
            excludes(slot.allocation.class) || waiting.iter().all(|one| excludes(one.demand.class))
        });
        self.plan
            .requests
            .extend((is_excluded || self.has_waited(job)).then_some(Request::Requeue(owner.id)));
    }

    /// Whether the pods of a resumed workload have exactly the slots that they need, although they differ from its templates.
    fn fits_slots(&self, key: &Key, job: &'a v1::PodWorkload, waiting: &[WaitingPod<'a>]) -> bool {
        let sets = self.sets(key, &waiting[0].of);
        let mut left: std::collections::VecDeque<_> = slots::all(job).collect();
        job.allocations.iter().all(|own| own.bound_ms < waiting[0].pod.created_ms() + SKEW_MS)
            && self.owners.contains_key(key)
            && sets.iter().map(|set| set.size).sum::<u64>() == left.len() as u64
            && sets.iter().flat_map(|set| gang(waiting, set)).all(|member| {
                left.iter()
                    .position(|slot| slot.suits(member))
                    .and_then(|at| left.remove(at))
                    .is_some()
            })
    }

    fn has_waited(&self, job: &v1::PodWorkload) -> bool {
        job.allocations.iter().all(|own| own.bound_ms + PATIENCE_MS <= self.input.rowen.now_ms)
    }

    /// Detects node labels that contradict the fabric.
    fn topology_error(&self, pairs: &[(WaitingPod<'a>, Slot<'a>)]) -> Option<String> {
        let mut values = BTreeMap::new();
        pairs.iter().find_map(|(member, slot)| {
            let label = member.topology_label()?;
            let value = self.nodes.label(&slot.task.node, label)?;
            let differs = *values.entry(slot.allocation.id).or_insert(value) != value;
            differs.then(|| format!("the node label {label} does not match Rowen's fabric; ask an operator to correct either"))
        })
    }
}
