//! Finds the *decisive* queue settings. A setting is decisive if the next plan would start different jobs without it.

use rowen_placement::plan;
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{
        JobId,
        LimitKind::{Budget, Running},
    },
    scheduler::{
        limits::QueueLimits,
        plans::Decision,
        queues::{JobOrder, QueueSpec},
    },
};

/// A flag of `rowen queue set`, and how to reset it to its default.
pub(crate) type Flag = (&'static str, fn(&mut QueueSpec));

pub(crate) const QUEUE_FLAGS: [Flag; 11] = [
    ("queue set --guarantee", |spec| spec.quota.guarantee_gpus = 0),
    ("queue set --limit", |spec| spec.quota.limit_gpus = None),
    ("queue set --model (guarantee)", |spec| {
        spec.by_model.values_mut().for_each(|quota| quota.guarantee_gpus = 0)
    }),
    ("queue set --model (limit)", |spec| {
        spec.by_model.values_mut().for_each(|quota| quota.limit_gpus = None)
    }),
    ("queue set --lend", |spec| spec.lend_gpus = None),
    ("queue set --weight", |spec| spec.weight = 1),
    ("queue set --parent", |spec| spec.parent = None),
    ("queue set --order", |spec| spec.order = JobOrder::Fifo),
    ("queue set --preempts", |spec| spec.preempts = false),
    ("queue set --min-run", |spec| spec.min_run_ms = 0),
    ("queue set --user-limit", |spec| spec.user_limit_gpus = None),
];

pub(crate) const LIMIT_FLAGS: [Flag; 5] = [
    ("queue set --max-running", |spec| limits(spec).total.retain(|kind, _| *kind != Running)),
    ("queue set --budget", |spec| limits(spec).total.retain(|kind, _| *kind != Budget)),
    ("queue set --user-max-running", |spec| {
        limits(spec).each_user.retain(|kind, _| *kind != Running)
    }),
    ("queue set --user-budget", |spec| limits(spec).each_user.retain(|kind, _| *kind != Budget)),
    ("queue set --for-user", |spec| limits(spec).users.clear()),
];

fn limits(spec: &mut QueueSpec) -> &mut QueueLimits {
    std::sync::Arc::make_mut(&mut spec.limits)
}

/// The flags that decide which jobs the next plan starts.
pub(crate) fn decisive(cluster: &Cluster) -> Vec<&'static str> {
    let with = starts(cluster);
    let decides = |(_, reset): &&Flag| {
        let mut without = cluster.clone();
        for queue in cluster.queues().values() {
            let mut spec = queue.spec.clone();
            reset(&mut spec);
            if spec != queue.spec {
                let (at_ms, command) = (cluster.now_ms(), Command::SetQueue(spec));
                let entry =
                    Entry { at_ms, principal: "operator/ann".into(), request: None, command };
                without.apply(without.applied() + 1, &entry).answer.unwrap().unwrap();
            }
        }
        without.applied() > cluster.applied() && starts(&without) != with
    };
    QUEUE_FLAGS.iter().chain(&LIMIT_FLAGS).filter(decides).map(|(flag, _)| *flag).collect()
}

fn starts(cluster: &Cluster) -> Vec<JobId> {
    let jobs = plan(cluster).decisions.into_iter().filter_map(|decision| match decision {
        Decision::Start { job, .. } | Decision::Hold { job, .. } | Decision::Recall { job, .. } => {
            Some(job)
        }
        _ => None,
    });
    let mut jobs: Vec<JobId> = jobs.collect();
    jobs.sort_unstable();
    jobs
}
