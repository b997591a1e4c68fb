//! Collects the decisions of a cycle, and determines when the plan is full.

use std::collections::BTreeMap;

use rowen_state::{
    Cluster,
    model::{
        JobId, NodeId,
        reasons::{RoleWhy, Why},
    },
    scheduler::{
        jobs::Job,
        plans::{Decision, ReplicaDecision},
    },
};

use super::verdict::{Placed, Verdict};
use crate::{grant::Placement, waiting::MAX_DECISIONS};

/// Avoiding the nodes of future leases takes time for each gang and node, so a plan ends after this many.
const MAX_AVOIDED: usize = 100_000;

/// The plan so far.
#[derive(Default)]
pub(super) struct Decisions {
    pub(super) list: Vec<Decision>,
    /// For each array with a task in this plan: its queued tasks that have rows and are not placed yet. `None` means
    /// that no further tasks follow them.
    array_rows: BTreeMap<JobId, Option<usize>>,
    /// The next job in scheduling order is an array task that receives its row only when this plan is applied.
    pub(super) needs_rows: bool,
    /// A gang that lost a node releases its other nodes. Only the next cycle can assign them.
    pub(super) releases_nodes: bool,
    /// A provisional attempt becomes an ordinary one. Only the next cycle can see that it is no longer evictable.
    pub(super) confirms: bool,
    /// The nodes of future leases that gangs have avoided, summed over all gangs.
    pub(super) avoided_nodes: usize,
}

impl Decisions {
    pub(super) fn new(view: &Cluster) -> Self {
        let list = Vec::with_capacity(view.queue_len().min(MAX_DECISIONS));
        Decisions { list, ..Decisions::default() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.list.len() >= MAX_DECISIONS
            || self.needs_rows
            || (self.avoided_nodes > MAX_AVOIDED && !self.list.is_empty())
    }

    /// The extra replicas that become required ones.
    pub(super) fn promoted(&self) -> impl Iterator<Item = JobId> {
        self.list.iter().filter_map(|decision| match decision {
            Decision::Replica(ReplicaDecision::Promote { extra, .. }) => Some(*extra),
            _ => None,
        })
    }

    /// Adds the decisions that carry out a verdict.
    pub(super) fn add(&mut self, view: &Cluster, job: &Job, verdict: Verdict) {
        let id = job.id;
        match verdict {
            Verdict::Placed(Placed { placement, spares, before }) => {
                let Placement { places, victims, why, .. } = placement;
                self.list.extend(before);
                self.list.push(match victims.is_empty() {
                    true => Decision::Start { job: id, places, why },
                    false => Decision::Hold { job: id, places, victims, why },
                });
                self.add_spares(id, spares);
                job.task_of.into_iter().for_each(|task| self.count_array_task(view, task.array));
            }
            // A promotion has made it an extra replica, which apply gives this reason, or removes.
            Verdict::Wait(reason) if reason.why == Why::Roles(RoleWhy::AwaitsIdleGpus) => {}
            // An unchanged reason is not logged again.
            Verdict::Wait(reason) if view.is_told(job, &reason) => {}
            Verdict::Wait(reason) => self.list.push(Decision::Wait { job: id, reason }),
        }
    }

    pub(super) fn add_spares(&mut self, job: JobId, nodes: Vec<NodeId>) {
        if !nodes.is_empty() {
            self.list.push(Decision::Spare { job, nodes });
        }
    }

    fn count_array_task(&mut self, view: &Cluster, array: JobId) {
        let rows = self.array_rows.entry(array).or_insert_with(|| view.tasks_before_more(array));
        if let Some(rows) = rows {
            *rows -= 1;
            self.needs_rows |= *rows == 0;
        }
    }
}
