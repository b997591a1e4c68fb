//! Finds the jobs that hold GPUs without using them, and reports them to the state if their queue has an idle limit.
//!
//! A worker without a recent measurement counts as busy, so a missing report never cancels a job. A worker that has
//! not been launched counts as idle while its node is connected.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};

use rowen_api::v1;
use rowen_state::{Cluster, Command, IdleReport, Job, JobState, TaskPhase, Worker};

use super::tenant::Seen;
use crate::{auth::principal::Principal, leader::leading::Leading, server::Server};

const PERIOD: Duration = Duration::from_secs(2);
const DEFAULT_MIN_IDLE_MS: u64 = 600_000;
const MAX_LISTED: usize = 1_000;

struct Idle<'v> {
    job: &'v Job,
    gpus: u32,
    idle_gpus: u32,
    /// The shortest idle time among the idle GPUs.
    idle_ms: u64,
}

/// Enforces the idle limits while this replica is the leader. It never returns.
pub(crate) async fn enforce(server: Arc<Server>) {
    let principal = Principal::own("leader");
    loop {
        tokio::time::sleep(PERIOD).await;
        let view = server.view();
        let has_limits = view
            .queues()
            .values()
            .any(|queue| queue.spec.policy.idle_warn_ms + queue.spec.policy.idle_stop_ms > 0);
        let Some(leading) = server.leading().filter(|_| has_limits) else { continue };
        let reports = server.scan(&principal, &view, move |view: &Cluster| {
            let idle = find(view, &leading, 1).into_iter().filter(|one| one.idle_gpus == one.gpus);
            let reports = idle.map(|Idle { job, idle_ms, .. }| IdleReport {
                job: job.id,
                attempt: job.attempt,
                idle_ms,
            });
            reports.filter(|report| view.is_idle_news(report)).collect::<Vec<_>>()
        });
        for report in reports.await.unwrap_or_default() {
            if let Err(status) = server.propose(&principal, None, Command::Idle(report)).await {
                tracing::debug!(why = status.message(), "cannot report an idle job");
                break;
            }
        }
    }
}

/// The idle jobs that the caller can see.
pub(crate) fn list(seen: &Seen<'_>, leading: &Leading, min_idle_ms: u64) -> v1::IdleJobs {
    let mut all =
        find(seen.view, leading, if min_idle_ms == 0 { DEFAULT_MIN_IDLE_MS } else { min_idle_ms });
    all.retain(|one| seen.has(one.job));
    all.sort_by_key(|one| Reverse(one.idle_ms.saturating_mul(one.idle_gpus.into())));
    let jobs =
        all.iter().take(MAX_LISTED).map(|&Idle { job, gpus, idle_gpus, idle_ms }| v1::IdleJob {
            id: seen.label(job),
            name: job.spec.name.clone(),
            user: seen.view.user_of_job(job).name,
            queue: job.spec.queue.clone(),
            gpus,
            idle_gpus,
            idle_ms,
            stops_unix_ms: seen.view.idle_deadline_ms(job, idle_ms).filter(|_| idle_gpus == gpus),
        });
    v1::IdleJobs { jobs: jobs.collect(), omitted: all.len().saturating_sub(MAX_LISTED) as u32 }
}

/// The idle jobs that the changed limits in `after` would cancel.
pub(crate) fn endangered(
    seen: &Seen<'_>,
    after: &Cluster,
    leading: &Leading,
) -> Vec<v1::DryRunEffect> {
    let effect = |Idle { job, gpus, idle_gpus, .. }| {
        let [old, new] = [seen.view, after].map(|view| {
            view.policies(&job.spec.queue)
                .idle_limits_ms()
                .map(|(_, stop_ms)| stop_ms)
                .filter(|ms| *ms > 0)
        });
        let is_stricter = new? < old.unwrap_or(u64::MAX);
        let later = IdleReport { job: job.id, attempt: job.attempt, idle_ms: u64::MAX };
        (is_stricter && idle_gpus == gpus && seen.has(job) && after.is_idle_news(&later)).then(
            || {
                let (name, user) = (seen.label(job), seen.view.user_of_job(job).name);
                let message = format!(
                    "warn and then cancel job {name} ({}, user {user}) if it stays idle",
                    job.spec.name
                );
                v1::DryRunEffect { kind: "job".into(), name, message, user, lost_gpu_ms: 0 }
            },
        )
    };
    find(seen.view, leading, 1).into_iter().filter_map(effect).collect()
}

fn find<'v>(view: &'v Cluster, leading: &Leading, min_idle_ms: u64) -> Vec<Idle<'v>> {
    let nodes =
        leading.sessions.nodes_with_idle_gpus().into_iter().filter_map(|id| view.nodes().get(id));
    let starting = view.jobs().values().filter(|row| row.state == JobState::Starting);
    let gangs = nodes
        .flat_map(|node| node.owners())
        .chain(starting.filter_map(|row| row.allocation))
        .filter_map(|id| view.job_of_gang(view.allocations().get(id)?));
    let jobs: BTreeMap<_, _> = gangs.map(|(job, _)| (job.id, job)).collect();
    let measure = |job: &'v Job| {
        let mut idle = Idle { job, gpus: 0, idle_gpus: 0, idle_ms: u64::MAX };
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
            idle.gpus += gpus;
            for idle_ms in times_ms.into_iter().take(gpus as usize).filter(|ms| *ms >= min_idle_ms)
            {
                (idle.idle_gpus, idle.idle_ms) = (idle.idle_gpus + 1, idle.idle_ms.min(idle_ms));
            }
        }
        (idle.idle_gpus > 0).then_some(idle)
    };
    jobs.into_values().filter_map(measure).collect()
}
