//! Keeps a job in step with its group of pods, from the queue until the last pod has ended.

use std::collections::BTreeMap;

use rowen_api::v1::{
    self,
    change_pods_request::{Change, Finish},
};

use super::{
    Key, Request, Round,
    slots::{self, Matching, PATIENCE_MS, Slot},
};
use crate::{groups::SINGLE, request::Member};

/// How long a requeued job keeps its place while its controller creates new pods.
const REPLACEMENT_MS: u64 = 60_000;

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
        if slots::is_stopping(job) {
            self.report_all(
                &waiting,
                &format!("waiting for the earlier pods of job {} to stop", owner.id),
            );
        } else if slots::all(job).all(|slot| slot.task.pod.is_empty()) {
            self.start(key, (job, owner), waiting);
        } else if occupants.iter().all(|pod| pod.node().is_none() && self.claim(key, pod).is_err())
        {
            self.end((job, owner));
        } else {
            return self.refill((job, owner), waiting);
        }
        Vec::new()
    }

    /// Handles a job whose current attempt has no pods yet. It assigns all pods or none.
    fn start(&mut self, key: &Key, (job, owner): Job<'a>, waiting: Vec<Member<'a>>) {
        let is_queued = job.allocations.is_empty();
        let was_requeued =
            owner.part > 0 && self.input.rowen.now_ms < job.queued_ms + REPLACEMENT_MS;
        match self.request(key, &waiting, 0) {
            Ok(submit) if submit.group == job.group => {}
            Err(why) if is_queued && was_requeued && !key.1.starts_with(SINGLE) => {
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
        self.plan.requests.extend(self.has_waited(job).then_some(Request::Requeue(owner.id)));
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
