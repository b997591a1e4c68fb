//! Starts extra replicas, which compete with fillers by the value of their queue.
//!
//! Unlike fillers, they avoid the GPUs of backfill reservations. A replica that needs the GPUs of cheaper instances
//! has no pending placement: each cycle withholds these GPUs from the later fillers until all of them are free.

use std::{cmp::Reverse, collections::BTreeSet};

use rowen_state::{AllocationId, Cluster, Decision, Job, ModelGpus, Place, ReplicaDecision};

use super::{Filling, waiting::Extras};
use crate::{
    ask::Ask,
    grant::{Grant, Placement, put_on},
    ledger::Ledger,
    passes::{
        allocate,
        coming::{self, Waits},
    },
    queues::Queues,
};

impl<'a> Filling<'_, 'a> {
    /// Considers the extra replicas whose value is higher than `value_micros`, or all that remain.
    pub(super) fn start_extras(
        &mut self,
        ledger: &Ledger<'a>,
        extras: &mut Extras<'a>,
        value_micros: Option<u64>,
    ) {
        while let Some(first) =
            extras.waiting.first_entry().filter(|first| Some(first.key().0.0) > value_micros)
        {
            let ((Reverse(value_micros), ..), jobs) = first.remove_entry();
            let before = self.draft.checkpoint();
            self.close_reserved(ledger, jobs[0]);
            let found = self.place_extras(&jobs, value_micros, &mut extras.queues);
            self.draft.rollback(before);
            found
                .iter()
                .for_each(|(ask, one)| put_on(self.draft, &ask.claim, &one.on, &one.victims));
        }
    }

    /// Closes the GPUs that fillers may use but gangs may not.
    fn close_reserved(&mut self, ledger: &Ledger<'a>, job: &Job) {
        let view = ledger.view;
        let (of_calendar, of_jobs) = ledger.bookings.all.split_at(ledger.bookings.of_calendar);
        let is_imminent = |grant: &&Grant| {
            !view.admits_extra(
                job.id,
                &[Place { node: view.node_at(grant.pos).id, gpus: grant.gpus }],
            )
        };
        let imminent = of_calendar.iter().flat_map(|booking| booking.on.iter()).filter(is_imminent);
        for grant in of_jobs.iter().flat_map(|booking| booking.on.iter()).chain(imminent) {
            self.draft.keep(grant.pos, grant.gpus);
        }
        view.spares()
            .filter_map(|(node, _)| view.pos_of(node))
            .for_each(|pos| self.draft.close(pos));
    }

    fn place_extras(
        &mut self,
        jobs: &[&'a Job],
        value_micros: u64,
        queues: &mut Queues<'a>,
    ) -> Vec<(Ask, Placement)> {
        let view = self.draft.view;
        let (mut found, mut unplaceable, mut cheaper) = (Vec::new(), BTreeSet::new(), None);
        for job in jobs {
            let ask = self.draft.candidate(job).ask;
            let of_any_model = ModelGpus::from([(String::new(), ask.gpus())]);
            if self.is_full()
                || unplaceable.contains(&ask)
                || !queues.allows_extra(&job.spec, &of_any_model)
            {
                continue;
            }
            let mut before = self.draft.checkpoint();
            let placement = allocate::allocate(self.draft, &ask).or_else(|| {
                let cheaper = cheaper.get_or_insert_with(|| self.leave_only_cheaper(value_micros));
                before = self.draft.checkpoint();
                let may_leave = |id: &AllocationId| cheaper.contains(id) || is_stopping(view, *id);
                let is_worthwhile = !cheaper.is_empty() || self.draft.may_be_releasing();
                is_worthwhile
                    .then(|| coming::evicting(self.draft, &ask, Waits::ForFillers))?
                    .filter(|one| one.victims.iter().all(may_leave))
            });
            let is_allowed = |one: &Placement| {
                queues.allows_extra(&job.spec, &view.gpus_of(&one.places))
                    && view.admits_extra(job.id, &one.places)
            };
            let Some(placement) = placement.filter(is_allowed) else {
                self.draft.rollback(before);
                unplaceable.insert(ask);
                continue;
            };
            queues.give_places(&job.spec, &placement);
            self.decide_extra(job, &placement);
            found.push((ask, placement));
        }
        found
    }

    fn decide_extra(&mut self, job: &Job, placement: &Placement) {
        if placement.victims.is_empty() {
            let (places, why) = (placement.places.clone(), placement.why.clone());
            return self.decisions.push(Decision::Start { job: job.id, places, why });
        }
        let victims =
            placement.victims.iter().filter_map(|id| self.draft.view.allocations().get(*id));
        let victims: Vec<_> = victims.filter(|one| self.census.stays(one)).collect();
        victims.iter().for_each(|one| self.census.leaves(one));
        if !victims.is_empty() {
            let victims = victims.iter().map(|one| one.id).collect();
            self.decisions
                .push(Decision::Replica(ReplicaDecision::MakeRoom { extra: job.id, victims }));
        }
    }

    /// Returns the instances that a replica of this value may preempt, and closes the GPUs of all other evictable
    /// allocations. A filler keeps its minimum.
    fn leave_only_cheaper(&mut self, value_micros: u64) -> BTreeSet<AllocationId> {
        let view = self.draft.view;
        let mut cheaper = BTreeSet::new();
        for filler in view.fillers().values().filter(|filler| filler.value_micros() < value_micros)
        {
            let (all, ready) = self.census.beyond_minimum(filler);
            let (are_ready, others): (Vec<_>, Vec<_>) = self
                .census
                .staying(filler)
                .filter(|one| one.is_evictable())
                .partition(|one| filler.is_ready(one));
            let spare = others.into_iter().chain(are_ready.into_iter().rev().take(ready as usize));
            cheaper.extend(spare.take(all as usize).map(|one| one.id));
        }
        if cheaper.is_empty() && !self.draft.may_be_releasing() {
            return cheaper;
        }
        let others = view
            .allocations()
            .values()
            .filter(|one| one.is_evictable() && one.stop.is_none() && !cheaper.contains(&one.id));
        for task in others.flat_map(|one| &one.tasks) {
            view.pos_of(task.node).into_iter().for_each(|pos| self.draft.keep(pos, task.gpus));
        }
        cheaper
    }
}

fn is_stopping(view: &Cluster, id: AllocationId) -> bool {
    view.allocations().get(id).is_some_and(|one| one.stop.is_some())
}
