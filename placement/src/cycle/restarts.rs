//! Keeps the resources of required replicas between their attempts. A replica that lost them to a later job would stop
//! its whole job after `below_min`.

use std::{cell::LazyCell, cmp::Reverse, collections::BTreeSet};

use rowen_state::{
    Cluster,
    model::{GpuMask, QueueId},
    scheduler::{jobs::Job, queues::Queue},
};

use super::{Cycle, obstacle};
use crate::{
    ask::Candidate,
    capacity::occupant::{Fate, keeps_its_place, last_workers},
    grant::{Given, Grant},
};

impl<'a> Cycle<'a> {
    /// The waiting replicas whose last GPUs no other job has taken: those that precede guarantees, and the borrowers.
    pub(super) fn restarting_replicas(&self) -> (Vec<&'a Job>, Vec<&'a Job>) {
        let view = self.ledger.view;
        let is_untouched = |job: &Job| {
            job.last_tasks.iter().all(|task| {
                let taken = view.nodes().get(task.node).map_or(GpuMask::NONE, |node| {
                    node.mask(|slot| {
                        slot.held.is_some() || slot.owners().any(|id| view.is_gang(id))
                    })
                });
                task.gpus.and(taken).is_empty()
            })
        };
        let claimants = LazyCell::new(|| {
            let book = &self.ledger.book;
            let all = view
                .queue()
                .flat_map(|job| book.guarantees(&book.demand(job.id, &job.spec, job.spec.gpus())));
            all.map(|(queue, _)| queue).collect()
        });
        view.waiting_replicas()
            .filter(|job| {
                !job.last_tasks.is_empty() && keeps_its_place(view, job) && is_untouched(job)
            })
            .partition(|job| is_protected(view, job, &claimants))
    }

    /// Places these replicas, or earmarks their resources until their backoff has ended.
    pub(super) fn restart(&mut self, replicas: &[&'a Job]) {
        replicas.iter().for_each(|job| _ = self.keep_limits(job, 0));
        // A replica that has lost its own nodes must not take those of another one, so it comes last.
        let (mut intact, displaced): (Vec<&Job>, Vec<&Job>) = replicas.iter().partition(|job| {
            let is_intact = self.for_job(job, |cycle| {
                let replica = cycle.trial.draft.candidate(job);
                if obstacle(&cycle.ledger.book, &replica).is_some() {
                    cycle.keep_last_places(job, &replica);
                }
                cycle.fits_last_nodes(job, &replica)
            });
            is_intact == Some(true)
        });
        // If two replicas last ran on the same GPUs, the earlier one had already lost them.
        intact.sort_by_key(|job| Reverse(job.bound_ms));
        for job in intact.into_iter().chain(displaced) {
            self.for_job(job, |cycle| cycle.restart_replica(job));
        }
    }

    fn fits_last_nodes(&self, job: &Job, replica: &Candidate<'_>) -> bool {
        let (view, draft, claim) = (self.ledger.view, &self.trial.draft, &replica.ask.claim);
        // The calendar and leases book only GPUs on the draft, but close their nodes to all workers.
        let rooms = (claim.gpus == 0).then(|| self.ledger.cpu_rooms(draft));
        let is_open = |pos| {
            let node = view.node_at(pos);
            rooms.as_ref().is_none_or(|rooms| rooms.room(draft, replica.spec, pos, node).is_some())
        };
        let holds = |pos| draft.node(pos).holds(claim, |one| one.fate != Fate::Staying);
        last_workers(view, job).is_some_and(|on| {
            on.into_iter().all(|(pos, count)| is_open(pos) && holds(pos) >= count)
        })
    }

    fn restart_replica(&mut self, job: &'a Job) {
        let replica = self.trial.draft.candidate(job);
        if self.guarantees.verdicts.contains_key(&job.id)
            || obstacle(&self.ledger.book, &replica).is_some()
            || self.searches.cells.preempts_gangs()
        {
            return;
        }
        let verdict = match replica.ask.claim.gpus {
            0 => {
                self.close_granted_cells();
                self.beside_gangs(&replica, Some(&replica))
                    .map(|found| self.commit(&replica, found))
            }
            _ => self.place_first(&replica),
        };
        match verdict {
            Some(verdict) => self.record_guaranteed(job.id, verdict),
            None => _ = self.ledger.book.release(job.id), // It waits in the scheduling order.
        }
    }

    fn keep_last_places(&mut self, job: &Job, replica: &Candidate<'_>) {
        let (view, draft, claim) = (self.ledger.view, &mut self.trial.draft, &replica.ask.claim);
        let mut on = Vec::new();
        for task in job.last_tasks.iter() {
            let Some(pos) = view.pos_of(task.node) else { continue };
            // The draft also lacks the GPUs that are booked for the calendar, which the replica can use until then.
            let given = self
                .ledger
                .given
                .iter()
                .flat_map(|given| &given.on)
                .filter(|grant| grant.pos == pos);
            let free =
                given.fold(view.rooms().room(pos).free, |free, grant| free.without(grant.gpus));
            if task.gpus.without(free).is_empty() {
                draft.earmark(pos, task.gpus, claim, 1);
                on.push(Grant { pos, gpus: task.gpus, workers: 1 });
            }
        }
        let idle = on.len() as u64 * u64::from(claim.gpus);
        self.keep_limits(job, idle);
        let from_ms = job.pauses_until_ms(view.now_ms()).unwrap_or(view.now_ms());
        self.give(Given::kept(replica, on, from_ms));
    }
}

/// Whether the replica's last attempt may have been safe from the guarantees of `claimants`, which cover waiting jobs.
fn is_protected(view: &Cluster, job: &Job, claimants: &BTreeSet<QueueId>) -> bool {
    let line = view.queue_line(&job.spec.queue);
    let is_owed = |queue: &&Queue| {
        queue.spec.quotas().any(|(model, quota)| queue.used_of(model) < quota.guarantee_gpus)
    };
    let min_run_ms = line.first().map_or(0, |queue| queue.spec.min_run_ms);
    claimants.iter().all(|id| line.iter().any(|queue| queue.id == *id))
        || line.iter().any(is_owed)
        || job.bound_ms.is_some_and(|bound_ms| view.now_ms() < bound_ms + min_run_ms)
        || job.last_tasks.iter().any(|task| view.is_home(&job.spec.queue, task.node))
}
