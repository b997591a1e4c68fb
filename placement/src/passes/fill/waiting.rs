//! Orders the extra replicas that wait for idle GPUs.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rowen_state::Job;

use crate::{ledger::Ledger, queues::Queues};

/// The extra replicas that have not been considered yet.
pub(super) struct Extras<'a> {
    /// By value, and then by the properties that decide which nodes the calendar leaves them: queue and grace period.
    pub(super) waiting: BTreeMap<(Reverse<u64>, &'a str, u64), Vec<&'a Job>>,
    /// The cycle's usage, including the replicas that start.
    pub(super) queues: Queues<'a>,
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
            !view.is_unsure_of(job.id)
                && job.pauses_until_ms(view.now_ms()).is_none()
                && !preempted.contains(&job.turn())
        };
        for job in view.waiting_extras().filter(may_start) {
            waiting
                .entry((
                    Reverse(view.replica_value_micros(&job.spec.queue)),
                    job.spec.queue.as_str(),
                    job.spec.notice_ms,
                ))
                .or_default()
                .push(job);
        }
        (!waiting.is_empty()).then(|| Extras { waiting, queues: ledger.queues.clone() })
    }
}
