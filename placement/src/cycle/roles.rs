//! The part of a planning cycle that handles jobs with roles and their replicas.

use std::collections::BTreeSet;

use rowen_state::{Decision, End, Job, JobId, ReplicaDecision, RoleWhy, Start, Why};

use super::{Cycle, Placed, Verdict};
use crate::{
    ask::Candidate,
    grant::{Given, Grant, NEVER},
    passes::{
        backfill::{self, Planned},
        reclaim,
        roles::{self, Part},
    },
    queues::extras::Leaving,
    timeline::periods::UNKNOWN,
};

impl Cycle<'_> {
    /// Like [`Cycle::place`], for all required members of a job.
    pub(super) fn place_members(&mut self, job: &Candidate<'_>) -> Result<Verdict, Why> {
        if let Some(why) = self.ledger.queues.refuse(job.spec, job.spec.gpus()) {
            return Err(why);
        }
        let (ledger, trial) = (&self.ledger, &mut self.trial);
        let has_gpus = job.spec.gpus() > 0;
        let rooms = self.searches.cpu_rooms.as_ref().filter(|_| !has_gpus);
        // A rollback must not undo the deferred bookings.
        trial.complete_bookings(ledger);
        let before = trial.draft.checkpoint();
        let found = roles::place(ledger, trial, job, rooms);
        let found = found.or_else(|| {
            has_gpus
                .then(|| reclaim::for_members(ledger, trial, &mut self.searches.reclaim, job))?
        });
        if let Some(parts) = found {
            let placement = roles::combine(&trial.draft, &parts);
            // The planner knows a queue's limits only for the whole job, whereas apply checks each member.
            if job.id == JobId::default()
                || ledger.view.check_members(job.id, &placement.places, &placement.victims).is_ok()
            {
                self.commit_members(job, &parts);
                return Ok(Verdict::Placed(Placed {
                    placement,
                    spares: Vec::new(),
                    before: Vec::new(),
                }));
            }
            trial.draft.rollback(before);
        }
        let (why, lacks_gpus) = roles::why_not(&mut trial.draft, job);
        if lacks_gpus { Err(why) } else { Ok(Verdict::wait(why)) }
    }

    fn commit_members(&mut self, job: &Candidate<'_>, parts: &[Part]) {
        let from_ms = self.ledger.view.now_ms()
            + parts.iter().map(|part| part.placement.notice_ms).max().unwrap_or(0);
        for part in parts {
            let member = part.candidate(&mut self.trial.draft, job);
            self.record_victims(&part.placement.victims);
            self.give(Given::of(&member, &part.placement, from_ms));
            self.ledger.queues.give_places(member.spec, &part.placement);
            if let Some(rooms) = self.searches.cpu_rooms.as_mut() {
                rooms.close(part.placement.nodes());
            }
        }
    }

    /// Makes the backfill reservation of a job with roles, whose limits allow no start before `from_ms`.
    pub(super) fn reserve_members(
        &mut self,
        job: &Candidate<'_>,
        from_ms: u64,
        counts: bool,
    ) -> Start {
        let Some(all) = roles::reserve(&self.ledger, &self.trial, job, from_ms) else {
            return Start::Unknown;
        };
        let on: Vec<Grant> =
            all.iter().flat_map(|(booking, _)| booking.on.iter()).copied().collect();
        let (mut whole, _) = all[0].clone();
        whole.on = on.into();
        // If time limits are no obstacle, the job waits for allocations that are already stopping.
        let is_known = whole.start_ms > self.ledger.view.now_ms() + 1;
        let start = backfill::expected_start(&self.ledger, &whole)
            .filter(|_| is_known)
            .map_or(Start::Kept, Start::By);
        let until_ms = (whole.start_ms < UNKNOWN)
            .then(|| End::of_new(job.spec, whole.start_ms))
            .flatten()
            .unwrap_or(NEVER);
        self.count_reservation(job, &Planned { start, booking: Some((whole, until_ms)) }, counts);
        for (booking, claim) in all {
            self.book(booking, job.id, until_ms, &claim);
        }
        start
    }

    /// Lets a running extra replica take the place of a required one that waits, unless another job needs its GPUs.
    pub(super) fn promote(&mut self, waiting: &Candidate<'_>) -> Option<Verdict> {
        let view = self.ledger.view;
        let row = view.jobs().get(waiting.id).filter(|_| view.has_running_extras())?;
        let (job, role) = (view.jobs().get(row.turn())?, row.member_index()?.role);
        if self.ledger.queues.refuse(waiting.spec, waiting.ask.gpus()).is_some() {
            return None;
        }
        self.trial.complete_bookings(&self.ledger);
        let draft = &mut self.trial.draft;
        let (extra, on) = view.replicas_of(job, role).find_map(|extra| {
            view.check_promotion(waiting.id, extra.id).ok()?;
            let tasks = view.allocations().get(extra.allocation?)?.tasks.iter();
            let on = tasks.map(|task| {
                let pos = view
                    .pos_of(task.node)
                    .filter(|pos| task.gpus.without(draft.evictable(*pos).gpus).is_empty())?;
                Some(Grant { pos, gpus: task.gpus, workers: 0 })
            });
            Some((extra.id, on.collect::<Option<Vec<_>>>()?))
        })?;
        let given = Given::kept(waiting, on, view.now_ms());
        given.put_on(draft);
        self.give(given);
        self.ledger.queues.give(waiting.spec, waiting.ask.gpus());
        self.decisions
            .list
            .push(Decision::Replica(ReplicaDecision::Promote { waiting: waiting.id, extra }));
        Some(Verdict::wait(Why::Roles(RoleWhy::AwaitsIdleGpus)))
    }

    /// Preempts extra replicas, the highest numbers first, until their queues and users are within their limits.
    pub(super) fn enforce_limits_on_extras(&mut self) {
        let view = self.ledger.view;
        if !view.has_running_extras() || view.queues().is_empty() {
            return;
        }
        // A replica that this plan promotes has been counted again as a required one.
        let promoted: BTreeSet<JobId> = (self.decisions.list.iter())
            .filter_map(|decision| match decision {
                Decision::Replica(ReplicaDecision::Promote { extra, .. }) => Some(*extra),
                _ => None,
            })
            .collect();
        let is_leaving = |row: &&Job| {
            row.stopping.is_some()
                || promoted.contains(&row.id)
                || row.allocation.is_some_and(|own| self.ledger.evicted.contains(own))
        };
        let (stopping, staying): (Vec<_>, Vec<_>) =
            view.running_extras().rev().partition(is_leaving);
        let mut leaving = Leaving::default();
        stopping
            .into_iter()
            .for_each(|row| leaving.add(view, &row.spec, &view.gpus_of_attempt(row)));
        for row in staying {
            let gpus = view.gpus_of_attempt(row);
            if self.ledger.queues.has_too_many_extras(&row.spec, &gpus, &leaving) {
                leaving.add(view, &row.spec, &gpus);
                self.decisions
                    .list
                    .push(Decision::Replica(ReplicaDecision::OverLimit { extra: row.id }));
                self.record_victims(row.allocation.as_slice());
            }
        }
    }
}
