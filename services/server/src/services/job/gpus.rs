//! Reads the GPU samples of a job from its agents. Heartbeats identify the outliers among all workers, so a request
//! contacts only a few agents, whatever the size of the job.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::{join, join_all};
use rowen_api::v1;
use rowen_raft::Archive;
use rowen_state::{
    Cluster,
    model::{JobId, NodeId, codec},
    scheduler::{
        jobs::{AttemptNodes, Job},
        nodes::Task,
        steps::Worker,
    },
};
use tokio::time::timeout;

use crate::{convert::node_name, leader::leading::Leading};

const SHOWN_WORKERS: usize = 6;
const SHOWN_OUTLIERS: usize = 3;
/// As many as a job lists interruptions, which mark their ends in a chart.
const EARLIER_ATTEMPTS: u32 = 10;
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
    archive: &Archive,
    job: &Job,
    request: &v1::GetJobGpusRequest,
) -> v1::JobGpus {
    let all = candidates(view, leading, job);
    let span_ms = if request.span_ms == 0 { DEFAULT_SPAN_MS } else { request.span_ms };
    let shown: Vec<&Candidate> =
        select(&all, request.rank).into_iter().map(|at| &all[at]).collect();
    let mut earlier = BTreeMap::new();
    for &Candidate { task: (gang, attempt, _), .. } in shown.iter().copied() {
        earlier.entry(gang).or_insert_with(|| earlier_nodes(archive, gang, attempt));
    }
    // Agents respond at once or not at all, so the wait for an unreachable one must not shift the samples of the others.
    let unix_ms = leading.clock.now_ms();
    let reader = Reader { view, leading, tenant: &job.spec.tenant, span_ms };
    let reads = shown.iter().map(|worker| reader.describe(worker, &earlier[&worker.task.0]));
    let mut workers = join_all(reads).await;
    trim(&mut workers, span_ms);
    v1::JobGpus { workers, unix_ms, worker_count: all.len() as u32 }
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

/// The nodes of the attempts that precede `attempt`, by attempt and rank. The archive may lack some attempts.
fn earlier_nodes(archive: &Archive, gang: JobId, attempt: u32) -> Vec<(u32, AttemptNodes)> {
    let nodes = |attempt| {
        let bytes = archive.get(&Cluster::attempt_key(gang, attempt)).ok()??;
        Some((attempt, codec::decode(&bytes).ok()?))
    };
    (attempt.saturating_sub(EARLIER_ATTEMPTS).max(1)..attempt).filter_map(nodes).collect()
}

/// Reads the samples of one job from its agents.
struct Reader<'a> {
    view: &'a Cluster,
    leading: &'a Leading,
    tenant: &'a str,
    span_ms: u64,
}

impl Reader<'_> {
    async fn describe(
        &self,
        worker: &Candidate,
        earlier: &[(u32, AttemptNodes)],
    ) -> v1::WorkerGpus {
        let (gang, _, rank) = worker.task;
        let earlier = earlier.iter().filter_map(|(attempt, AttemptNodes(nodes))| {
            let node = *nodes.get(rank as usize)?;
            Some(async move {
                let samples = self.samples(node, (gang, *attempt, rank)).await;
                v1::AttemptGpus { attempt: *attempt, node: node_name(self.view, node), samples }
            })
        });
        let (samples, earlier_attempts) =
            join(self.samples(worker.node, worker.task), join_all(earlier)).await;
        let node = self.view.nodes().get(worker.node);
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
            samples,
            earlier_attempts,
        }
    }

    async fn samples(
        &self,
        node: NodeId,
        (gang, attempt, rank): (JobId, u32, u32),
    ) -> Vec<v1::GpuSample> {
        let owner = v1::Owner {
            kind: v1::OwnerKind::Job.into(),
            id: gang.0,
            name: String::new(),
            part: attempt.into(),
        };
        let request = v1::ReadLog {
            owner: Some(owner),
            rank,
            tenant: self.tenant.to_owned(),
            stream: "gpus".into(),
            gpu_span_ms: self.span_ms,
            ..Default::default()
        };
        let response = async { self.leading.sessions.read_log(node, request)?.chunks.recv().await };
        timeout(AGENT_TIMEOUT, response).await.ok().flatten().unwrap_or_default().gpu_samples
    }
}

/// Limits the earlier attempts to the period up to the job's latest sample. An agent knows only its own task's latest.
fn trim(workers: &mut [v1::WorkerGpus], span_ms: u64) {
    let earlier = workers.iter().flat_map(|worker| &worker.earlier_attempts);
    let latest = workers.iter().flat_map(|worker| &worker.samples);
    let ages = earlier.flat_map(|attempt| &attempt.samples).chain(latest).map(|one| one.age_ms);
    let oldest_ms = ages.min().unwrap_or(0).saturating_add(span_ms);
    for worker in workers {
        worker.earlier_attempts.retain_mut(|attempt| {
            attempt.samples.retain(|sample| sample.age_ms <= oldest_ms);
            !attempt.samples.is_empty()
        });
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

    #[test]
    fn earlier_attempts_are_limited_to_the_period_before_the_latest_sample() {
        let samples = |ages: &[u64]| {
            ages.iter().map(|&age_ms| v1::GpuSample { age_ms, ..Default::default() }).collect()
        };
        let attempt = |attempt, ages: &[u64]| v1::AttemptGpus {
            attempt,
            samples: samples(ages),
            ..Default::default()
        };
        let earlier_attempts = vec![attempt(1, &[900]), attempt(2, &[700, 600]), attempt(3, &[])];
        let mut workers = [
            v1::WorkerGpus { earlier_attempts, ..Default::default() },
            v1::WorkerGpus { samples: samples(&[550, 500]), ..Default::default() },
        ];
        trim(&mut workers, 100);
        assert_eq!(workers[0].earlier_attempts, [attempt(2, &[600])]);
    }
}
