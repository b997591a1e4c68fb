//! Records each job's events as observed by its client and its node. The control plane's reports are checked against
//! this journal.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{RngCore, SeedableRng};
use rowen_api::v1::Owner;
use tokio::sync::Semaphore;

use crate::bench::agents::{Event, Observer};

/// How many faults the report shows.
const FAULTS: usize = 20;

/// All jobs of a run, and the node leases of the agents.
pub(super) struct Journal {
    begun: Instant,
    /// A job without its own run time runs for half of this to one and a half times this.
    run_ms: u64,
    inner: Mutex<Inner>,
    /// How many more jobs may be submitted before others are over.
    pub(super) room: Semaphore,
}

#[derive(Default)]
struct Inner {
    jobs: Vec<Life>,
    faults: Vec<String>,
    /// For each agent the term of its newest node lease, and when it got the first lease of that term.
    leases: BTreeMap<usize, (u64, u64)>,
    renewals: u64,
    over: usize,
}

/// One job. Times in microseconds since the journal was begun; 0: not yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Life {
    pub(super) submitted_us: u64,
    /// The id with which it was acknowledged; 0: not yet.
    pub(super) id: u64,
    pub(super) acknowledged_us: u64,
    /// When its node was told to launch it.
    pub(super) placed_us: u64,
    /// When it was in the log that it runs.
    pub(super) running_us: u64,
    /// When its end was in the log.
    pub(super) over_us: u64,
    /// How long it runs; 0: a random time.
    run_ms: u64,
    launches: u32,
    launched_id: u64,
}

impl Journal {
    pub(super) fn new(room: usize, run_ms: u64) -> Journal {
        let inner = Mutex::new(Inner::default());
        Journal { begun: Instant::now(), run_ms, inner, room: Semaphore::new(room) }
    }

    /// The number of a new job, whose submission begins now. It runs for `run_ms`; 0: a random time.
    pub(super) fn submits(&self, run_ms: u64) -> usize {
        let submitted_us = self.now_us();
        let mut inner = self.lock();
        inner.jobs.push(Life { submitted_us, run_ms, ..Life::default() });
        inner.jobs.len() - 1
    }

    pub(super) fn acknowledged(&self, number: usize, id: u64) {
        let now_us = self.now_us();
        let mut inner = self.lock();
        let job = &mut inner.jobs[number];
        (job.id, job.acknowledged_us) = (id, now_us);
    }

    /// Notes that a node was told to launch a job, and returns how long the job runs.
    fn launched(&self, number: usize, id: u64) -> u64 {
        let now_us = self.now_us();
        let mut inner = self.lock();
        let job = &mut inner.jobs[number];
        job.placed_us = job.placed_us.max(now_us);
        (job.launches, job.launched_id) = (job.launches + 1, id);
        match job.run_ms {
            0 => {
                self.run_ms / 2 + SplitMix64::seed_from_u64(number as u64).next_u64() % self.run_ms
            }
            run_ms => run_ms,
        }
    }

    /// Notes that the leader has acknowledged a report of a job.
    fn reported(&self, number: usize, is_over: bool) {
        let now_us = self.now_us();
        let mut inner = self.lock();
        let job = &mut inner.jobs[number];
        if job.running_us == 0 {
            job.running_us = now_us;
        }
        if is_over && job.over_us == 0 {
            job.over_us = now_us;
            inner.over += 1;
            self.room.add_permits(1);
        }
    }

    /// How many heartbeats have renewed a node lease.
    pub(super) fn renewals(&self) -> u64 {
        self.lock().renewals
    }

    /// Notes that the leader of `term` has renewed an agent's node lease.
    fn renewed(&self, agent: usize, term: u64) {
        let now_us = self.now_us();
        let mut inner = self.lock();
        inner.renewals += 1;
        let held = inner.leases.entry(agent).or_insert((term, now_us));
        if held.0 < term {
            *held = (term, now_us);
        }
    }

    fn fault(&self, what: String) {
        let mut inner = self.lock();
        if inner.faults.len() < FAULTS {
            inner.faults.push(what);
        }
    }

    pub(super) fn faults(&self) -> Vec<String> {
        self.lock().faults.clone()
    }

    /// When each agent first held a lease of `term` or a later one.
    pub(super) fn leases_since(&self, term: u64) -> Vec<u64> {
        let inner = self.lock();
        let held = inner.leases.values().filter(|(of, _)| *of >= term);
        held.map(|(_, since_us)| *since_us).collect()
    }

    /// How many jobs were submitted, and how many are over.
    pub(super) fn counts(&self) -> (usize, usize) {
        let inner = self.lock();
        (inner.jobs.len(), inner.over)
    }

    pub(super) fn lives(&self) -> Vec<Life> {
        self.lock().jobs.clone()
    }

    pub(super) fn now_us(&self) -> u64 {
        self.begun.elapsed().as_micros() as u64
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Observer for Journal {
    fn observe(&self, agent: usize, event: Event<'_>) {
        match event {
            Event::Renewed { term, .. } => self.renewed(agent, term),
            Event::Up(owner) | Event::Ended(owner) => {
                if let Some(number) = number(&owner.name) {
                    self.reported(number, matches!(event, Event::Ended(_)));
                }
            }
            Event::Fault(what) => self.fault(what),
            Event::Received { .. }
            | Event::Disconnected
            | Event::Connected
            | Event::Witnessed
            | Event::Stopped => {}
        }
    }

    fn launch(&self, owner: &Owner) -> Option<u64> {
        let run_ms = number(&owner.name).map(|number| self.launched(number, owner.id));
        if run_ms.is_none() {
            self.fault(format!("a node received an unexpected task of {:?}", owner.name));
        }
        run_ms
    }
}

/// What is wrong with a job that was acknowledged and should be over, if anything.
pub(super) fn wrong(number: usize, job: &Life) -> Option<String> {
    let what = match job {
        Life { launches: 0, .. } => "never ran".into(),
        Life { launches: 2.., .. } => format!("ran {} times", job.launches),
        Life { over_us: 0, .. } => "has not finished".into(),
        _ if job.launched_id != job.id => format!("ran as job {}", job.launched_id),
        _ => return None,
    };
    Some(format!("{} (job {}) {what}", name(number), job.id))
}

/// What a job is called.
pub(super) fn name(number: usize) -> String {
    format!("bench-{number}")
}

/// The number of the job with that name.
fn number(name: &str) -> Option<usize> {
    name.strip_prefix("bench-")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_right_only_if_it_ran_once_under_its_own_id() {
        let journal = Journal::new(0, 1);
        let at = journal.submits(0);
        journal.acknowledged(at, 7);
        let wrong_now = || wrong(at, &journal.lives()[at]).unwrap_or_default();
        assert_eq!(wrong_now(), "bench-0 (job 7) never ran");
        journal.launched(at, 7);
        journal.reported(at, false);
        assert_eq!(wrong_now(), "bench-0 (job 7) has not finished");
        journal.reported(at, true);
        journal.reported(at, true);
        assert_eq!((wrong_now().as_str(), journal.counts()), ("", (1, 1)));
        assert_eq!(journal.room.available_permits(), 1, "once, however often it is told");
        journal.launched(at, 8);
        assert_eq!(wrong_now(), "bench-0 (job 7) ran 2 times");
        assert_eq!(number(&name(12)), Some(12));
    }

    #[test]
    fn a_lease_counts_from_the_first_renewal_of_its_term() {
        let journal = Journal::new(0, 1);
        journal.renewed(0, 3);
        journal.renewed(1, 4);
        let first = journal.leases_since(4);
        journal.renewed(1, 4);
        assert_eq!((first.len(), journal.leases_since(4)), (1, first));
        assert_eq!(journal.leases_since(3).len(), 2);
    }
}
