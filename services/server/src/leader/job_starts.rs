//! Measures how long jobs take to start, by comparing the states before and after the leader commits task reports.
//!
//! The times come from the state, so no clock is read. Measuring in apply instead would count each start on every
//! replica, and again whenever a replica replays its log.

use std::{collections::BTreeMap, time::Duration};

use rowen_raft::Histogram;
use rowen_state::{
    Cluster,
    model::JobId,
    scheduler::{
        jobs::JobState,
        nodes::{Owner, TaskReport},
    },
};

/// The attempts that some reports may bring to `Running`, with the times at which they received their GPUs.
pub(crate) struct Starting(BTreeMap<(JobId, u32), u64>);

impl Starting {
    /// Call this before the reports are committed.
    pub(crate) fn among<'a>(
        view: &Cluster,
        reports: impl IntoIterator<Item = &'a TaskReport>,
    ) -> Starting {
        let starting = reports.into_iter().filter_map(|report| {
            let allocation = view.allocations().get(report.allocation)?;
            let Owner::Gang { job, attempt } = allocation.owner else { return None };
            let row = view.jobs().get(job)?;
            let is_starting = row.state == JobState::Starting && row.running_ms.is_none();
            is_starting.then_some(((job, attempt), allocation.bound_ms))
        });
        Starting(starting.collect())
    }

    /// Records the attempts that have started. Call this after the reports are committed.
    pub(crate) fn record(self, view: &Cluster, histogram: &Histogram) {
        for ((job, attempt), bound_ms) in self.0 {
            let job = view.jobs().get(job).filter(|job| job.attempt == attempt);
            if let Some(running_ms) = job.and_then(|job| job.running_ms) {
                histogram.record(Duration::from_millis(running_ms.saturating_sub(bound_ms)));
            }
        }
    }
}
