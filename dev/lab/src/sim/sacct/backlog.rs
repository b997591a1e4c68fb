//! Submits jobs to a simulated cluster at their arrival times, and holds back long runs of similar waiting jobs.
//!
//! The planner examines every waiting job whenever a job ends. If all tasks of a large array were submitted at once,
//! the time of a replay would grow with the square of the array's size. A held job is submitted as soon as a similar
//! job starts, so holding it back leaves no GPU idle.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rowen_state::{JobId, JobSpec, JobState};

use crate::sim::World;

/// The maximum number of similar jobs that wait in the cluster. It exceeds the backfill reservations of a queue.
pub(super) const VISIBLE_JOBS: usize = 16;

/// A job that has yet to arrive.
pub(super) struct Arrival {
    /// The time since the start of the simulation.
    pub(super) after_ms: u64,
    /// Similar jobs have the same group.
    pub(super) group: (usize, usize),
    pub(super) spec: JobSpec,
    pub(super) duration_ms: u64,
}

#[derive(Default)]
struct Group {
    /// Submitted jobs that may still be waiting.
    submitted: Vec<JobId>,
    held: VecDeque<Arrival>,
}

/// The jobs that have not been submitted.
pub(super) struct Backlog<I: Iterator<Item = Arrival>> {
    arrivals: std::iter::Peekable<I>,
    groups: BTreeMap<(usize, usize), Group>,
    /// The groups that have held jobs.
    holding: BTreeSet<(usize, usize)>,
}

impl<I: Iterator<Item = Arrival>> Backlog<I> {
    /// The arrivals must be sorted by time.
    pub(super) fn new(arrivals: I) -> Backlog<I> {
        Backlog { arrivals: arrivals.peekable(), groups: BTreeMap::new(), holding: BTreeSet::new() }
    }

    /// Runs the simulation until every job that can be submitted by `end_ms` has been submitted.
    pub(super) fn submit_until(&mut self, world: &mut World, end_ms: u64) {
        while let Some(now_ms) = self.next_ms(world).filter(|ms| *ms <= end_ms) {
            world.advance_to(now_ms);
            while let Some(arrival) = self.arrivals.next_if(|next| next.after_ms <= now_ms) {
                self.holding.insert(arrival.group);
                self.groups.entry(arrival.group).or_default().held.push_back(arrival);
            }
            self.holding.retain(|key| {
                let group = self.groups.get_mut(key).expect("each arrival creates its group");
                group.release(world);
                !group.held.is_empty()
            });
        }
    }

    fn next_ms(&mut self, world: &World) -> Option<u64> {
        let event_ms = world.next_event_ms().filter(|_| !self.holding.is_empty());
        event_ms.into_iter().chain(self.arrivals.peek().map(|next| next.after_ms)).min()
    }
}

impl Group {
    fn release(&mut self, world: &mut World) {
        let jobs = world.cluster().jobs();
        self.submitted.retain(|id| jobs.get(*id).is_some_and(|job| job.state == JobState::Queued));
        while self.submitted.len() < VISIBLE_JOBS
            && let Some(Arrival { spec, duration_ms, .. }) = self.held.pop_front()
        {
            self.submitted.extend(world.submit_now(spec, duration_ms));
        }
    }
}
