//! Starts extra replicas, which compete with fillers by the value of their queue.
//!
//! Unlike fillers, they avoid the GPUs of backfill reservations. A replica that needs the GPUs of cheaper instances
//! has no pending placement: each cycle withholds these GPUs from the later fillers until all of them are free.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rowen_state::{
    Cluster,
    model::{
        AllocationId, Place,
        reasons::{RoleWhy, Start, Wait, Why},
    },
    scheduler::{
        jobs::{Job, JobSpec},
        plans::{Decision, ReplicaDecision},
        power::ShedClass,
    },
};

use super::{Filling, waiting::Extras};
use crate::{
    ask::Ask,
    book::{Book, Right, order::Order},
    capacity::counts::Pool,
    fit,
    grant::{Grant, Grants, Placement},
    ledger::Ledger,
    panics::{Subject, blame},
    passes::{
        allocate,
        coming::{self, Waits},
    },
    reason,
};

/// The results for replicas that have the same value and may use the same nodes.
#[derive(Default)]
struct Search {
    found: Vec<(Ask, Placement)>,
    unplaceable: BTreeMap<Ask, Option<Why>>,
    /// The instances that the replicas may preempt. Computed on first use.
    cheaper: Option<BTreeSet<AllocationId>>,
}

impl<'a> Filling<'_, 'a> {
    /// Considers the extra replicas whose value is higher than `value_micros`, or all that remain.
    pub(super) fn start_extras(
        &mut self,
        ledger: &Ledger<'a>,
        extras: &mut Extras<'a>,
        value_micros: Option<u64>,
    ) {
        while let Some(first) =
            extras.waiting.first_entry().filter(|first| Some(first.key().0) > value_micros)
        {
            let (Reverse(value_micros), jobs) = first.remove_entry();
            let mut order = Order::of(ledger.view, &ledger.remaining, jobs.into_iter());
            let mut imminent = BTreeMap::new();
            let mut next_in = |book: &Book<'a>| {
                let job = order.next(book)?;
                let known = imminent.entry((&job.spec.queue, job.spec.notice_ms));
                Some((job, known.or_insert_with(|| imminent_for(ledger, job)).clone()))
            };
            // Consecutive replicas share a search if the calendar leaves them the same nodes.
            let mut next = next_in(&extras.book);
            while let Some((_, closed)) = next.clone() {
                let (before, mut search) = (self.draft.checkpoint(), Search::default());
                self.close_reserved(ledger, &closed);
                while let Some((job, _)) = next.take_if(|(_, own)| *own == closed) {
                    if !self.is_full() {
                        let result = blame(Subject::Job(job.id), &job.spec.name, || {
                            self.place_extra(job, value_micros, &mut extras.book, &mut search)
                        });
                        result.unwrap_or_else(|why| self.tell_extra(job, why));
                    }
                    next = next_in(&extras.book);
                }
                self.draft.rollback(before);
                search.found.iter().for_each(|(ask, one)| one.put_on(self.draft, &ask.claim));
            }
        }
    }

    /// Closes the GPUs that fillers may use but gangs may not.
    fn close_reserved(&mut self, ledger: &Ledger<'a>, imminent: &[Grant]) {
        let (view, of_jobs) = (ledger.view, &ledger.bookings.all[ledger.bookings.of_calendar..]);
        for grant in of_jobs.iter().flat_map(|booking| booking.on.iter()).chain(imminent) {
            self.draft.keep(grant.pos, grant.gpus);
        }
        view.spares()
            .filter_map(|(node, _)| view.pos_of(node))
            .for_each(|pos| self.draft.close(pos));
    }

    /// An error has the reason for waiting, unless the replica only lacks idle GPUs.
    fn place_extra(
        &mut self,
        job: &'a Job,
        value_micros: u64,
        book: &mut Book<'a>,
        search: &mut Search,
    ) -> Result<(), Option<Why>> {
        let (view, Search { found, unplaceable, cheaper }) = (self.draft.view, search);
        let (candidate, gpus) = (self.draft.candidate(job), job.spec.gpus());
        let demand = book.demand(job.id, &job.spec, gpus);
        if let why @ Some(_) =
            reason::delay(view, &candidate).or_else(|| book.admit(&demand, Right::Extra).err())
        {
            return Err(why);
        }
        let ask = candidate.ask;
        if let Some(why) = unplaceable.get(&ask) {
            return Err(why.clone());
        }
        let mut before = self.draft.checkpoint();
        let confined = self.watts.confine(&job.spec).map(|spec| self.draft.ask(&spec, ask.waits));
        let free =
            confined.iter().chain([&ask]).find_map(|ask| allocate::allocate(self.draft, ask));
        let placement = free.or_else(|| {
            let cheaper = cheaper.get_or_insert_with(|| self.leave_only_cheaper(value_micros));
            before = self.draft.checkpoint();
            let may_leave = |id: &AllocationId| cheaper.contains(id) || is_stopping(view, *id);
            let is_worthwhile = !cheaper.is_empty() || self.draft.may_be_releasing();
            is_worthwhile
                .then(|| coming::evicting(self.draft, &ask, Waits::ForFillers))?
                .filter(|one| one.victims.iter().all(may_leave))
        });
        let Some(placement) = placement else {
            self.draft.rollback(before);
            return Err(unplaceable.entry(ask).or_insert(self.why_no_room(job)).clone());
        };
        let why = book.admit(&demand.on(&view.gpus_of(&placement.places)), Right::Extra).err();
        if why.is_some() || !view.admits_extra(job.id, &placement.places) {
            self.draft.rollback(before);
            return Err(why);
        }
        if let Some(why) =
            self.watts.request(&job.spec, &placement, (ShedClass::Surplus, value_micros))
        {
            self.draft.rollback(before);
            return Err(Some(why));
        }
        self.watts.budget.take(&self.watts.cost(&job.spec, &placement));
        book.take_places(job.id, &job.spec, &placement);
        self.decide_extra(job, &placement);
        found.push((ask, placement));
        Ok(())
    }

    fn why_no_room(&mut self, job: &Job) -> Option<Why> {
        let mut spec = JobSpec::clone(&job.spec);
        let level = spec.shape.nodes.within.take()?.level;
        let anywhere = self.draft.ask(&spec, false);
        self.draft.count(&anywhere.claim, Pool::Free);
        match fit::fits(self.draft, &anywhere, self.draft.counted(&anywhere.claim, Pool::Free)) {
            true => Some(Why::Roles(RoleWhy::DomainFull(level))),
            false => reason::never(self.draft, &anywhere),
        }
    }

    fn tell_extra(&mut self, job: &Job, why: Option<Why>) {
        let why = Why::Roles(why.map_or(RoleWhy::AwaitsIdleGpus, |why| RoleWhy::Extra(why.into())));
        let (view, reason) = (self.draft.view, Wait { why, start: Start::Unknown });
        if !view.is_told(job, &reason) {
            self.decisions.push(Decision::Wait { job: job.id, reason });
        }
    }

    fn decide_extra(&mut self, job: &Job, placement: &Placement) {
        if placement.victims.is_empty() {
            let (places, why) = (placement.places.clone(), placement.why.clone());
            return self.decisions.push(Decision::Start { job: job.id, places, why });
        }
        let victims =
            placement.victims.iter().filter_map(|id| self.draft.view.allocations().get(*id));
        let victims: Vec<_> = victims.filter(|one| self.census.stays(one)).collect();
        victims.iter().for_each(|one| self.census.evicts(one));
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
        for filler in view.fillers().values() {
            let warm = self.census.kept_warm(filler).take(self.census.warm(filler) as usize);
            cheaper.extend(warm.map(|one| one.id));
        }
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
            .filter(|one| one.is_evictable() || one.is_provisional())
            .filter(|one| one.stop.is_none() && !cheaper.contains(&one.id));
        for task in others.flat_map(|one| &one.tasks) {
            view.pos_of(task.node).into_iter().for_each(|pos| self.draft.keep(pos, task.gpus));
        }
        cheaper
    }
}

/// The nodes that a calendar reservation or a lease needs too soon for a replica.
fn imminent_for(ledger: &Ledger<'_>, job: &Job) -> Grants {
    let (view, of_calendar) = (ledger.view, &ledger.bookings.all[..ledger.bookings.of_calendar]);
    let is_imminent = |Grant { pos, gpus, .. }: &Grant| {
        !view.admits_extra(job.id, &[Place { node: view.rooms().node(*pos), gpus: *gpus }])
    };
    let all = of_calendar.iter().flat_map(|booking| booking.on.iter()).copied();
    all.filter(is_imminent).collect::<Vec<_>>().into()
}

fn is_stopping(view: &Cluster, id: AllocationId) -> bool {
    view.allocations().get(id).is_some_and(|one| one.stop.is_some())
}
