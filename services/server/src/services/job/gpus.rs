//! Reads the GPU samples of a job from its agents. Heartbeats identify the outliers among all workers, so a request
//! contacts only a few agents, whatever the size of the job.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use rowen_api::v1;
use rowen_state::{Cluster, Job, JobId, NodeId, Task, Worker};
use tokio::time::timeout;

use crate::leader::leading::Leading;

const SHOWN_WORKERS: usize = 6;
const SHOWN_OUTLIERS: usize = 3;
const DEFAULT_SPAN_MS: u64 = 3_600_000;
/// A worker is slow if its utilization is this many points below the median of its gang.
const SLOW_POINTS: u32 = 10;
/// A worker is idle if it has had no load since its start, or for this long.
const IDLE_MS: u64 = 60_000;
const AGENT_TIMEOUT: Duration = Duration::from_millis(500);

/// The most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outlier {
    Idle,
    Throttled,
    Slow,
}

struct Candidate {
    rank: u32,
    node: NodeId,
    /// The worker's gang, that gang's attempt, and the worker's rank in it.
    task: (JobId, u32, u32),
    load_percent: Option<u32>,
    median_percent: Option<u32>,
    outlier: Option<Outlier>,
}

pub(crate) async fn read(
    view: &Cluster,
    leading: &Leading,
    job: &Job,
    request: &v1::GetJobGpusRequest,
) -> v1::JobGpus {
    let all = candidates(view, leading, job);
    let span_ms = if request.span_ms == 0 { DEFAULT_SPAN_MS } else { request.span_ms };
    let workers = select(&all, request.rank)
        .into_iter()
        .map(|at| describe(view, leading, job, &all[at], span_ms));
    v1::JobGpus {
        workers: join_all(workers).await,
        unix_ms: leading.clock.now_ms(),
        worker_count: all.len() as u32,
    }
}

/// The workers with GPUs. Each replica of a job with roles is judged separately, because roles do different work.
fn candidates(view: &Cluster, leading: &Leading, job: &Job) -> Vec<Candidate> {
    let members = job.members.iter().flat_map(|members| members.all.values());
    let members = members.map(|one| {
        (view.jobs().get(one.id), one.id, one.last_attempt, one.first_rank, &one.last_tasks)
    });
    let whole =
        job.members.is_none().then_some((Some(job), job.id, job.attempt, 0, &job.last_tasks));
    let mut all = Vec::new();
    for (row, id, last_attempt, first_rank, last_tasks) in members.chain(whole) {
        let running =
            row.and_then(|row| Some((row.attempt, view.allocations().get(row.allocation?)?)));
        let (attempt, tasks) =
            running.map_or((last_attempt, last_tasks), |(attempt, own)| (attempt, &own.tasks));
        let first = all.len();
        for (rank, task) in (0..).zip(tasks).filter(|(_, task)| !task.gpus.is_empty()) {
            let activity = running.and_then(|(_, allocation)| {
                leading.sessions.gpu_activity(Worker { allocation, rank, task })
            });
            let (load_percent, outlier) = judge(task, activity);
            let (node, task) = (task.node, (id, attempt, rank));
            all.push(Candidate {
                rank: first_rank + rank,
                node,
                task,
                load_percent,
                median_percent: None,
                outlier,
            });
        }
        mark_slow(&mut all[first..]);
    }
    all
}

fn judge(task: &Task, activity: Option<(v1::GpuActivity, bool)>) -> (Option<u32>, Option<Outlier>) {
    let Some((activity, is_throttled)) = activity else {
        let usage = task.usage.as_deref().filter(|_| !task.phase.live());
        return (
            usage
                .and_then(|usage| usage.gpu_load_sum.checked_div(usage.gpu_samples))
                .map(|mean| mean as u32),
            None,
        );
    };
    let idle = activity.idle_ms.iter().filter(|ms| **ms >= IDLE_MS || activity.load_percent == 0);
    let is_idle = idle.count() as u32 == task.gpus.count();
    (
        Some(activity.load_percent),
        is_idle.then_some(Outlier::Idle).or(is_throttled.then_some(Outlier::Throttled)),
    )
}

fn mark_slow(gang: &mut [Candidate]) {
    let mut loads: Vec<u32> = gang.iter().filter_map(|one| one.load_percent).collect();
    loads.sort_unstable();
    let Some(&median) = loads.get(loads.len() / 2) else { return };
    for one in gang {
        let is_slow =
            one.load_percent.is_some_and(|load| median.saturating_sub(load) >= SLOW_POINTS);
        (one.median_percent, one.outlier) =
            (Some(median), one.outlier.or(is_slow.then_some(Outlier::Slow)));
    }
}

/// The positions of the requested worker, the worst outliers, and evenly spread others.
fn select(all: &[Candidate], rank: Option<u32>) -> BTreeSet<usize> {
    let outliers =
        all.iter().enumerate().filter_map(|(at, one)| Some((one.outlier?, one.load_percent, at)));
    let worst =
        outliers.collect::<BTreeSet<_>>().into_iter().take(SHOWN_OUTLIERS).map(|(.., at)| at);
    let mut chosen: BTreeSet<usize> =
        worst.chain(all.iter().position(|one| Some(one.rank) == rank)).collect();
    for at in (0..all.len()).step_by((all.len() / SHOWN_WORKERS).max(1)) {
        if chosen.len() < SHOWN_WORKERS {
            chosen.insert(at);
        }
    }
    chosen
}

async fn describe(
    view: &Cluster,
    leading: &Leading,
    job: &Job,
    worker: &Candidate,
    gpu_span_ms: u64,
) -> v1::WorkerGpus {
    let (gang, attempt, rank) = worker.task;
    let owner = v1::Owner {
        kind: v1::OwnerKind::Job.into(),
        id: gang.0,
        name: String::new(),
        part: attempt.into(),
    };
    let request = v1::ReadLog {
        owner: Some(owner),
        rank,
        tenant: job.spec.tenant.clone(),
        // An older agent finds no log of this name, and so responds without data.
        stream: "gpus".into(),
        gpu_span_ms,
        ..Default::default()
    };
    let response = async { leading.sessions.read_log(worker.node, request)?.chunks.recv().await };
    let node = view.nodes().get(worker.node);
    v1::WorkerGpus {
        rank: worker.rank,
        node: node.map(|node| node.name.clone()).unwrap_or_default(),
        simulated: node.is_some_and(|node| node.simulated),
        load_percent: worker.load_percent,
        median_percent: worker.median_percent,
        outlier: worker
            .outlier
            .map_or("", |one| ["idle", "throttled", "slow"][one as usize])
            .to_owned(),
        samples: timeout(AGENT_TIMEOUT, response)
            .await
            .ok()
            .flatten()
            .unwrap_or_default()
            .gpu_samples,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slow_worker_of_a_large_gang_is_among_the_few_that_are_read() {
        let worker = |rank| Candidate {
            rank,
            node: NodeId(rank),
            task: (JobId(1), 1, rank),
            load_percent: Some(if rank == 7_777 { 60 } else { 90 + rank % 9 }),
            median_percent: None,
            outlier: None,
        };
        let mut all: Vec<_> = (0..16_384).map(worker).collect();
        mark_slow(&mut all);
        assert_eq!(Vec::from_iter(select(&all, Some(5))), [0, 5, 2_730, 5_460, 7_777, 8_190]);
        assert_eq!(select(&all[..2], Some(5)).len(), 2);
    }
}
