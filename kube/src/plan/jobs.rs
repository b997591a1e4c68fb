//! Keeps a job in step with its group of pods, from the queue until the last pod has ended.

use std::{collections::BTreeMap, sync::Arc};

use rowen_api::v1::{
    self,
    change_pods_request::{Change, Complete, Finish},
};

use super::{
    Key, Request, Round,
    slots::{self, Matching, PATIENCE_MS, Slot},
};
use crate::{groups::SINGLE, pod::Pod, request::Member};

type Job<'a> = (&'a v1::PodWorkload, &'a v1::Owner);

impl<'a> Round<'a> {
    /// Returns the pods for which the running job has no slot.
    pub(super) fn advance_job(
        &mut self,
        key: &Key,
        (job, owner): Job<'a>,
        waiting: Vec<Member<'a>>,
    ) -> Vec<Member<'a>> {
        let occupants: Vec<_> = slots::all(job).filter_map(|slot| self.occupant(&slot)).collect();
        let is_refused = |pod: &&Arc<Pod>| pod.node().is_none() && self.claim(key, pod).is_err();
        let is_original =
            |pod: &&Arc<Pod>| job.allocations.iter().all(|own| pod.created_ms() <= own.bound_ms);
        if slots::is_stopping(job) {
            self.report_all(
                &waiting,
                &format!("waiting for the earlier pods of job {} to stop", owner.id),
            );
        } else if slots::all(job).all(|slot| slot.task.pod.is_empty()) {
            self.start(key, (job, owner), waiting);
        } else if occupants.iter().all(is_refused) {
            self.end((job, owner));
        } else if occupants.iter().any(|pod| is_refused(pod) && is_original(pod)) {
            // Only a part of the group has started.
            self.plan.requests.push(Request::Requeue(owner.id));
        } else {
            return self.refill((job, owner), waiting);
        }
        Vec::new()
    }

    /// Handles a job whose current attempt has no pods yet. It assigns all pods or none.
    fn start(&mut self, key: &Key, (job, owner): Job<'a>, waiting: Vec<Member<'a>>) {
        let is_queued = job.allocations.is_empty();
        let expects_pods = is_queued
            && job.awaits_pods
            && !key.1.starts_with(SINGLE)
            && self.input.rowen.now_ms < job.queued_ms + self.replacement_ms(key);
        match self.request(key, &waiting, 0) {
            // A new job would not be held.
            _ if is_queued && job.is_held && !waiting.is_empty() => {}
            Ok(submit) if submit.group == job.group => {
                let complete =
                    Change::Complete(Complete { job: owner.id, attempt: owner.part as u32 });
                self.plan
                    .requests
                    .extend((is_queued && job.awaits_pods).then_some(Request::Change(complete)));
            }
            Err(why) if expects_pods => {
                return self.report_all(&waiting, &why);
            }
            // If the group has changed, the next round submits it again.
            _ => return self.plan.requests.push(Request::Cancel(owner.id)),
        }
        if is_queued {
            return self.report_queued(&waiting, &format!("job {}", owner.id), job);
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
        let is_excluded =
            slots::all(job).any(|slot| self.nodes.excludes(&slot.task.node, slot.allocation.class));
        self.plan
            .requests
            .extend((is_excluded || self.has_waited(job)).then_some(Request::Requeue(owner.id)));
    }

    fn has_waited(&self, job: &v1::PodWorkload) -> bool {
        job.allocations.iter().all(|own| own.bound_ms + PATIENCE_MS <= self.input.rowen.now_ms)
    }

    /// Detects node labels that contradict the fabric.
    fn topology_error(&self, pairs: &[(Member<'a>, Slot<'a>)]) -> Option<String> {
        let mut values = BTreeMap::new();
        pairs.iter().find_map(|(member, slot)| {
            let label = member.topology_label()?;
            let value = self.nodes.label(&slot.task.node, label)?;
            let differs = *values.entry(slot.allocation.id).or_insert(value) != value;
            differs.then(|| format!("the node label {label} does not match Rowen's fabric; ask an operator to correct either"))
        })
    }

    /// Gives the vacant slots of a running job to new pods.
    fn refill(&mut self, (job, owner): Job<'a>, waiting: Vec<Member<'a>>) -> Vec<Member<'a>> {
        let Matching { pairs, blocked, mut surplus, .. } = self.match_slots(job, waiting);
        self.assign(&pairs);
        blocked.iter().for_each(|(member, why)| self.report(member.pod, why));
        if blocked
            .iter()
            .any(|(member, _)| member.pod.created_ms() + PATIENCE_MS <= self.input.now_ms)
        {
            self.plan.requests.push(Request::Requeue(owner.id));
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

    /// Ends a job with the result of its last pods. It is canceled if they were all deleted.
    fn end(&mut self, (job, owner): Job<'a>) {
        let codes =
            slots::all(job).filter_map(|slot| self.pods.get(slot.task.pod.as_str())?.exit_code());
        self.plan.requests.push(match codes.min_by_key(|code| *code == 0) {
            Some(exit_code) => Request::Change(Change::Finish(Finish {
                job: owner.id,
                attempt: owner.part as u32,
                exit_code,
            })),
            None => Request::Cancel(owner.id),
        });
    }
}
