//! Finds the jobs that hold GPUs without using them, and reports them to the state if their queue has an idle limit.
//!
//! A worker without a recent measurement counts as busy, so a missing report never cancels a job. A worker that has
//! not been launched counts as idle while its node is connected.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};

use rowen_state::{
    Cluster,
    command::Command,
    scheduler::{
        jobs::{IdleReport, Job, JobState},
        nodes::TaskPhase,
        steps::Worker,
    },
};

use super::leading::Leading;
use crate::{identity::principal::Principal, leader::state::Leader};

const PERIOD: Duration = Duration::from_secs(2);

/// A job with idle GPUs.
pub(crate) struct Idle<'v> {
    pub(crate) job: &'v Job,
    pub(crate) gpus: u32,
    pub(crate) idle_gpus: u32,
    /// The shortest idle time among the idle GPUs.
    pub(crate) idle_ms: u64,
    /// What the queue's limits count, if enough of the GPUs are idle.
    pub(crate) report: Option<IdleReport>,
}

/// Enforces the idle limits while this replica is the leader. It never returns.
pub(crate) async fn enforce(leader: Arc<Leader>) {
    let principal = Principal::own("leader");
    loop {
        tokio::time::sleep(PERIOD).await;
        let view = leader.log.view();
        let has_limits = view
            .queues()
            .values()
            .any(|queue| queue.spec.policy.idle_warn_ms + queue.spec.policy.idle_stop_ms > 0);
        let Some(leading) = leader.leading().filter(|_| has_limits) else { continue };
        let reports = leader.questions.scan(&principal, &view, move |view: &Cluster| {
            let reports = find(view, &leading, 1).into_iter().filter_map(|idle| idle.report);
            reports.filter(|report| view.is_idle_news(report)).collect::<Vec<_>>()
        });
        for report in reports.await.unwrap_or_default() {
            if let Err(status) = leader.log.propose(&principal, None, Command::Idle(report)).await {
                tracing::debug!(why = status.message(), "cannot report an idle job");
                break;
            }
        }
    }
}

/// The jobs with a GPU that has been idle for at least `min_idle_ms`.
pub(crate) fn find<'v>(view: &'v Cluster, leading: &Leading, min_idle_ms: u64) -> Vec<Idle<'v>> {
    let nodes =
        leading.sessions.nodes_with_idle_gpus().into_iter().filter_map(|id| view.nodes().get(id));
    let starting = view.jobs().values().filter(|row| row.state == JobState::Starting);
    let gangs = nodes
        .flat_map(|node| node.owners())
        .chain(starting.filter_map(|row| row.allocation))
        .filter_map(|id| view.job_of_gang(view.allocations().get(id)?));
    let jobs: BTreeMap<_, _> = gangs.map(|(job, _)| (job.id, job)).collect();
    let measure = |job: &'v Job| {
        let (mut all_gpus, mut idle_times_ms) = (0, Vec::new());
        let gangs = view
            .tasks_of(job.id)
            .chain([job])
            .filter_map(|row| view.allocations().get(row.allocation?));
        let workers = gangs.flat_map(|allocation| {
            (0..).zip(&allocation.tasks).map(move |(rank, task)| Worker { allocation, rank, task })
        });
        for worker in workers.filter(|one| one.task.phase.live()) {
            let (task, gpus) = (worker.task, worker.task.gpus.count());
            let times_ms = match task.phase {
                TaskPhase::Bound if leading.sessions.get(task.node).is_some() => {
                    vec![view.now_ms().saturating_sub(task.since_ms); gpus as usize]
                }
                _ => leading.sessions.gpu_activity(worker).unwrap_or_default().0.idle_ms,
            };
            all_gpus += gpus;
            idle_times_ms
                .extend(times_ms.into_iter().take(gpus as usize).filter(|ms| *ms >= min_idle_ms));
        }
        idle_times_ms.sort_unstable_by_key(|ms| Reverse(*ms));
        let least = view.policies(&job.spec.queue).idle_rules().least_gpus(all_gpus).max(1);
        let report = idle_times_ms.get(least as usize - 1).map(|&idle_ms| {
            // GPUs that became idle together have their first idle samples a little apart.
            let gpus = idle_times_ms.partition_point(|ms| *ms >= idle_ms / 2) as u32;
            let part = (gpus < all_gpus).then_some((gpus, all_gpus)).into();
            IdleReport { job: job.id, attempt: job.attempt, idle_ms, part }
        });
        let (idle_gpus, idle_ms) = (idle_times_ms.len() as u32, *idle_times_ms.last()?);
        Some(Idle { job, gpus: all_gpus, idle_gpus, idle_ms, report })
    };
    jobs.into_values().filter_map(measure).collect()
}
