//! The phase of a planning cycle that places jobs without GPUs.

use rowen_state::JobId;

use super::{Cycle, Placed, Verdict};
use crate::{ask::Candidate, grant::Given, passes::cpu::CpuRooms, queues::order::Order};

impl Cycle<'_> {
    /// Considers every queued job without GPUs. Returns false if the plan ended early.
    pub(super) fn place_cpu_jobs(&mut self) -> bool {
        let view = self.ledger.view;
        if view.cpu_queue().next().is_none() {
            return true;
        }
        self.ledger.queues.charge_running_cpu_jobs();
        let mut order = Order::of(view, &self.ledger.remaining, view.cpu_queue());
        while let Some(job) = order.next(&self.ledger.queues) {
            if self.decisions.is_full() {
                return false;
            }
            let candidate = self.trial.draft.candidate(job);
            let verdict = self.consider(&candidate);
            self.decisions.add(view, job, verdict);
        }
        !self.decisions.needs_rows
    }

    /// Runs the only pass for a job without GPUs.
    pub(super) fn place_cpu_job(&mut self, candidate: &Candidate<'_>) -> Verdict {
        self.trial.complete_host_bookings(&self.ledger);
        let (view, draft) = (self.ledger.view, &mut self.trial.draft);
        let rooms = self.searches.cpu_rooms.get_or_insert_with(|| {
            let given = self.ledger.given.iter().flat_map(|given| given.reach(draft));
            // A stream of CPU jobs on its reserved nodes would starve a gang that needs exclusive nodes.
            let is_exclusive = |id: &JobId| {
                view.jobs().get(*id).is_some_and(|job| job.spec.shape.nodes.exclusive.is_some())
            };
            let kept = self
                .kept_for
                .iter()
                .filter(|(id, _)| is_exclusive(id))
                .flat_map(|(_, on)| on.iter());
            // The pending placement of a member without GPUs sets no cores aside.
            let members = view.pending_jobs_with_roles().flat_map(|job| view.tasks_of(job.id));
            let pending = members
                .filter(|row| row.spec.resources.is_cpu_only())
                .flat_map(|row| &row.hold)
                .flat_map(|hold| &hold.places);
            let closed = given
                .chain(kept.map(|grant| grant.pos))
                .chain(pending.filter_map(|place| view.pos_of(place.node)));
            CpuRooms::new(draft, &closed.collect())
        });
        if candidate.spec.roles().is_some() {
            return self.place_members(candidate).unwrap_or_else(Verdict::wait);
        }
        match rooms.place(draft, candidate) {
            Ok(placement) => {
                self.ledger.given.push(Given::of(candidate, &placement, view.now_ms()));
                self.ledger.queues.give_places(candidate.spec, &placement);
                Verdict::Placed(Placed { placement, spares: Vec::new(), before: Vec::new() })
            }
            Err(wait) => Verdict::Wait(wait),
        }
    }
}
