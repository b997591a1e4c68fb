//! The resource usage, progress and throttling of running tasks. These arrive with heartbeats and, like them, are kept
//! only in the leader's memory.

use std::collections::BTreeMap;

use rowen_api::v1;
use rowen_state::{
    Cluster,
    model::NodeId,
    scheduler::{
        jobs::{Job, Usage},
        nodes::{Allocation, TaskReport},
        steps::{StepId, StepUsage, Worker},
    },
};

use super::{Connection, Sessions};
use crate::{convert, leader::leading::Leading, mutex::lock, system_time::boot_ms};

/// A report of GPU activity is ignored after this time, in which an agent takes three samples.
const ACTIVITY_MS: u64 = 90_000;

impl Leading {
    /// Adds the progress and the throttled GPUs of an allocation's live tasks to a response.
    pub(crate) fn add_condition(&self, allocation: &Allocation, tasks: &mut [v1::Task]) {
        let now_ms = boot_ms();
        for (task, (rank, own)) in tasks
            .iter_mut()
            .zip((0..).zip(&allocation.tasks))
            .filter(|(_, (_, own))| own.phase.live())
        {
            task.no_progress_ms = lock(&self.progress).quiet_ms(allocation.id, rank, now_ms);
            if let Some(connection) = self.sessions.get(own.node) {
                task.throttled_gpus.clone_from(&lock(&connection.observed).throttled_gpus);
                task.throttled_gpus.retain(|one| task.gpus.contains(&one.gpu));
            }
        }
    }

    /// Adds the latest measurements to the running steps among `steps`.
    pub(crate) fn add_step_usage(&self, view: &Cluster, job: &Job, steps: &mut [v1::Step]) {
        let workers = view.workers_of(job.id, job.attempt);
        let Some(workers) = workers.filter(|_| view.steps_of(job.id).next().is_some()) else {
            return;
        };
        let mut by_session: BTreeMap<u128, StepUsage> = BTreeMap::new();
        for (in_job, Worker { allocation, rank, task }) in
            workers.all().filter(|(_, worker)| worker.task.phase.live())
        {
            let Some(connection) = self.sessions.get(task.node) else { continue };
            let observed = lock(&connection.observed);
            let own = observed
                .measured
                .iter()
                .find(|one| (one.allocation, one.rank) == (allocation.id, rank));
            for (session, usage) in own.iter().flat_map(|own| own.steps.iter()) {
                let sum = by_session.entry(*session).or_default();
                *sum = sum.and(usage.on_worker(in_job));
            }
        }
        for answer in steps {
            let Some(step) = view.step(StepId { job: job.id, number: answer.number }) else {
                continue;
            };
            let live = by_session.get(&step.spec.session).copied().unwrap_or_default();
            answer.usage = convert::step_usage_to_proto(view, step, step.usage.and(live));
        }
    }
}

impl Connection {
    /// Keeps the newest measurements of the node's tasks.
    pub(crate) fn keep_measured(&self, measured: Vec<TaskReport>) {
        lock(&self.observed).measured = measured;
    }
}

impl Sessions {
    /// The recent activity of a running worker's GPUs, and whether any of them is throttled.
    pub(crate) fn gpu_activity(&self, worker: Worker<'_>) -> Option<(v1::GpuActivity, bool)> {
        let connection = self.get(worker.task.node).filter(|_| worker.task.phase.live())?;
        let observed = lock(&connection.observed);
        let (at_ms, all) = &observed.gpu_activity;
        let own = all
            .iter()
            .find(|one| (one.allocation, one.rank) == (worker.allocation.id.0, worker.rank))?;
        let is_throttled = observed
            .throttled_gpus
            .iter()
            .any(|one| worker.task.gpus.iter().any(|gpu| gpu == one.gpu));
        (boot_ms() <= at_ms + ACTIVITY_MS).then(|| (own.clone(), is_throttled))
    }

    /// The nodes on which a job has an idle GPU.
    pub(crate) fn nodes_with_idle_gpus(&self) -> Vec<NodeId> {
        self.nodes_with(|observed| {
            observed.gpu_activity.1.iter().any(|one| !one.idle_ms.is_empty())
        })
    }

    /// The measured draw of each node's GPUs, where it is known.
    pub(crate) fn gpu_watts(&self) -> Vec<(NodeId, u32)> {
        let nodes = self.nodes_with(|observed| observed.gpu_watts > 0).into_iter();
        nodes.filter_map(|node| Some((node, lock(&self.get(node)?.observed).gpu_watts))).collect()
    }

    /// The nodes that have a throttled GPU.
    pub(crate) fn throttled_nodes(&self) -> Vec<NodeId> {
        self.nodes_with(|observed| !observed.throttled_gpus.is_empty())
    }
}

/// The usage of each task of an allocation, by rank. Only the leader has the measurements of running tasks.
pub(crate) fn usage_of(leading: Option<&Leading>, allocation: &Allocation) -> Vec<Usage> {
    let tasks = (0..).zip(&allocation.tasks).map(|(rank, task)| {
        let connection =
            leading.filter(|_| task.phase.live()).and_then(|own| own.sessions.get(task.node));
        let observed = connection.as_ref().map(|connection| lock(&connection.observed));
        let mut measured = observed.iter().flat_map(|observed| &observed.measured);
        let own = measured.find(|one| (one.allocation, one.rank) == (allocation.id, rank));
        own.map_or(&task.usage, |own| &own.usage).as_deref().copied().unwrap_or_default()
    });
    tasks.collect()
}
