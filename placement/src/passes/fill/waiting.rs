//! Orders the extra replicas that wait for idle GPUs.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rowen_state::scheduler::jobs::Job;

use crate::{book::Book, ledger::Ledger, panics::Subject};

/// The extra replicas that have not been considered yet.
pub(super) struct Extras<'a> {
    /// By value, and then by priority and age.
    pub(super) waiting: BTreeMap<Reverse<u64>, Vec<&'a Job>>,
    /// The cycle's usage, including the replicas that start.
    pub(super) book: Book<'a>,
}

impl<'a> Extras<'a> {
    /// Returns `None` if no extra replica waits.
    pub(super) fn new(ledger: &Ledger<'a>) -> Option<Self> {
        let view = ledger.view;
        let mut waiting: BTreeMap<_, Vec<_>> = BTreeMap::new();
        // Preempting a required replica can stop its whole job.
        let victims = ledger.evicted.iter().filter_map(|id| view.allocations().get(id));
        let required = victims.filter(|one| !one.resources.is_extra());
        let preempted: BTreeSet<_> =
            required.filter_map(|one| Some(view.job_of_gang(one)?.0.id)).collect();
        let may_start = |job: &&Job| {
            !preempted.contains(&job.turn()) && !ledger.panics.skips(Subject::Job(job.id))
        };
        for job in view.waiting_extras().filter(may_start) {
            waiting
                .entry(Reverse(view.replica_value_micros(&job.spec.queue)))
                .or_default()
                .push(job);
        }
        (!waiting.is_empty()).then(|| Extras { waiting, book: ledger.book.clone() })
    }
}
