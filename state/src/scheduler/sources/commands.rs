//! Records the versions that an agent has resolved for a job, or for a revision of a filler. The first report wins.

use std::sync::Arc;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{AllocationId, Effect, Epoch, FillerId, JobId, NodeId, Outcome, rules::clip},
    scheduler::{
        fillers::{CachedFile, Filler},
        jobs::FillerSpec,
        nodes::{Allocation, Owner, TaskPhase},
        sources::ResolvedSources,
    },
};

/// The versions that an agent has found for all unresolved sources of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceReport {
    /// The node of the task.
    pub node: NodeId,
    /// The allocation of the task.
    pub allocation: AllocationId,
    /// The allocation's epoch according to the agent.
    pub epoch: Epoch,
    /// The versions.
    pub sources: ResolvedSources,
}

impl SourceReport {
    /// Whether the report is valid, and no other report has preceded it. Apply ignores all other reports.
    pub fn is_news(&self, view: &Cluster) -> bool {
        let Some(own) = view.allocations.get(self.allocation) else { return false };
        let is_answered = |(at, file): (u32, &CachedFile)| {
            self.sources.get(&at).is_some_and(|source| file.can_have(&source.version))
        };
        own.epoch == self.epoch
            && view.tasks_at(own, self.node).any(|task| task.phase.live())
            && !self.sources.is_empty()
            && view.unresolved_files(own).count() == self.sources.len()
            && view.unresolved_files(own).all(is_answered)
    }

    pub(crate) fn apply(&self, cluster: &mut Cluster, outcome: &mut Outcome) {
        if !self.is_news(cluster) {
            return;
        }
        let own = cluster.allocations.get(self.allocation).expect("the report is news");
        match own.owner {
            Owner::Gang { job, .. } => self.apply_to_job(cluster, job, outcome),
            Owner::Instance { filler, .. } => self.apply_to_filler(cluster, filler, outcome),
        }
    }

    fn apply_to_job(&self, cluster: &mut Cluster, id: JobId, outcome: &mut Outcome) {
        let whole = cluster.source_owner(cluster.jobs.get(id).expect("the report is news"));
        let rows = cluster.tasks_of(whole.id).chain([whole]);
        push_unlaunched(rows.filter_map(|row| cluster.allocations.get(row.allocation?)), outcome);
        let id = whole.id;
        let sources = &mut *cluster.jobs.get_mut(id).expect("looked up above").sources;
        sources.clone_from(&self.sources);
        sources.values_mut().for_each(|source| source.outage = source.outage.take().map(clip));
    }

    /// The revision changes in place, so no instance is replaced.
    fn apply_to_filler(&self, cluster: &mut Cluster, id: FillerId, outcome: &mut Outcome) {
        let filler = cluster.fillers.get(id).expect("the report is news");
        push_unlaunched(cluster.instances_of(filler), outcome);
        let own = cluster.allocations.get(self.allocation).expect("the report is news");
        let revision = FillerSpec::clone(filler.spec_of(own));
        let Filler { spec, former, rollout, .. } =
            cluster.fillers.get_mut(id).expect("looked up above");
        let former = former.iter_mut().map(|former| &mut former.spec);
        let worked = rollout.worked.iter_mut().map(|worked| &mut worked.spec);
        for known in former.chain(worked).chain([spec]) {
            if !known.runs_differently(&revision) {
                let files = &mut Arc::make_mut(known).serving.cache;
                for (at, source) in &self.sources {
                    files[*at as usize] = files[*at as usize].at(source.version.clone());
                }
            }
        }
    }
}

/// Sends the versions to the tasks that may be waiting for them.
fn push_unlaunched<'a>(allocations: impl Iterator<Item = &'a Allocation>, outcome: &mut Outcome) {
    let tasks = allocations.flat_map(|allocation| allocation.tasks.iter());
    let unlaunched = tasks.filter(|task| task.phase == TaskPhase::Bound);
    outcome.effects.extend(unlaunched.map(|task| Effect::Push(task.node)));
}
