//! The phase of a planning cycle that places jobs without GPUs.

use rowen_state::{Start, Wait};

use super::{Cycle, Verdict};
use crate::{
    ask::{Ask, Candidate},
    passes::{cpu, request},
    queues::order::Order,
    reason,
};

/// All that decides where a job without roles fits: its request, queue, time limit and grace period, whether it is
/// preemptible or may be, and whether it needs a port.
pub(super) type Kind = (Ask, String, Option<u64>, u64, [bool; 3]);

impl Cycle<'_> {
    /// Considers every queued job without GPUs. Returns false if the plan ended early.
    pub(super) fn place_cpu_jobs(&mut self) -> bool {
        let view = self.ledger.view;
        if view.cpu_queue().next().is_none() {
            return true;
        }
        self.ledger.queues.charge_running_cpu_jobs();
        self.ledger.cpu_rooms = Some(self.ledger.cpu_rooms(&self.trial.draft).into_owned());
        let mut order = Order::of(view, &self.ledger.remaining, view.cpu_queue());
        while let Some(job) = order.next(&self.ledger.queues) {
            if self.decisions.is_full() {
                return false;
            }
            if self.guarantees.decided.contains(&job.id) {
                continue;
            }
            let candidate = self.trial.draft.candidate(job);
            let verdict = self.consider(&candidate);
            self.decisions.add(view, job, verdict);
        }
        !self.decisions.needs_rows
    }

    /// Like [`Cycle::place`], without the passes that concern only GPUs.
    pub(super) fn place_cpu_job(&mut self, job: &Candidate<'_>) -> Verdict {
        let (view, spec) = (self.ledger.view, job.spec);
        let flags =
            [spec.resources.preemptible, view.borrowing_claim(spec).is_some(), spec.needs_port()];
        let kind = (job.ask, spec.queue.clone(), spec.time_limit_ms, spec.notice_ms, flags);
        let kind = spec.roles().is_none().then_some(kind);
        if let Some(why) = kind.as_ref().and_then(|kind| self.searches.lacking_cores.get(kind)) {
            return Verdict::wait(why.clone());
        }
        self.trial.complete_host_bookings(&self.ledger);
        if let Some(found) = self.beside_gangs(job, Some(job)) {
            return self.commit(job, found);
        }
        let why = request::why_not(&self.ledger, &mut self.trial.draft, job);
        self.searches.lacking_cores.extend(kind.map(|kind| (kind, why.clone())));
        let required: Vec<usize> = spec.roles().iter().flat_map(|roles| roles.required()).collect();
        let start = match required[..] {
            _ if reason::is_never(&why) => Start::Unknown,
            [] => self.reserve_cores(job),
            [role] => {
                let spec = &spec.member(role, None);
                let ask = self.trial.draft.ask(spec, false);
                self.reserve_cores(&Candidate { spec, ask, ..*job })
            }
            _ => self.reserve_start(job, &why),
        };
        Verdict::Wait(Wait { why, start })
    }

    fn reserve_cores(&mut self, job: &Candidate<'_>) -> Start {
        let draft = &self.trial.draft;
        let rooms = self.ledger.cpu_rooms.take();
        let mut rooms = rooms.unwrap_or_else(|| self.ledger.cpu_rooms(draft).into_owned());
        let start = cpu::reserve(&mut rooms, draft, job);
        self.ledger.cpu_rooms = Some(rooms);
        start.unwrap_or(Start::Unknown)
    }
}
