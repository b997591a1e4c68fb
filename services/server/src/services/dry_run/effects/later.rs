//! Warns about what a dry run stops only later. It performs no I/O.

use rowen_api::v1;
use rowen_state::{Cluster, command::Command, model::LimitKind, scheduler::queues::QueueSpec};
use rowen_views::words::{count, span};

use crate::{convert, services::queue_warnings};

pub(in super::super) fn warnings(
    before: &Cluster,
    after: &Cluster,
    commands: &[Command],
) -> Vec<String> {
    let has_queues = commands.iter().any(|command| matches!(command, Command::SetQueue(_)));
    let queues = if has_queues { convert::queues_to_proto(before) } else { Vec::new() };
    let of = |command: &Command| match command {
        Command::SetQueue(new) => of_queue(before, &queues, new),
        Command::SetFabric(_) | Command::ExtendFabric(_) => {
            queue_warnings::of_fabric(before, after)
        }
        Command::RemoveReplica(_) => {
            let left = before.replicas().len().saturating_sub(1) as u64;
            let text =
                format!("with only {}, the cluster stops if one fails", count(left, "replica"));
            Vec::from_iter((left < 3).then_some(text))
        }
        _ => Vec::new(),
    };
    commands.iter().flat_map(of).collect()
}

fn of_queue(before: &Cluster, queues: &[v1::Queue], new: &QueueSpec) -> Vec<String> {
    let Some(old) = before.queue_named(&new.name).map(|queue| &queue.spec) else {
        let text = "every job must then use a queue that exists, including `default`";
        return Vec::from_iter(queues.is_empty().then(|| text.to_owned()));
    };
    let own =
        queues.iter().find(|queue| queue.spec.as_ref().is_some_and(|spec| spec.name == new.name));
    let (used, stop_ms) = (own.map_or(0, |queue| queue.used_gpus), new.policy.idle_stop_ms);
    let limit =
        new.quota.limit_gpus.filter(|limit| *limit < used && Some(*limit) != old.quota.limit_gpus);
    let all = [
        too_large(before, old, new),
        limit.map(|limit| format!("no job starts in the queue while it would exceed {limit} GPUs; running jobs continue")),
        (new.quota.guarantee_gpus < used.min(old.quota.guarantee_gpus))
            .then(|| "other queues can preempt the running jobs that exceed the new guarantee".to_owned()),
        (stop_ms > 0 && stop_ms != old.policy.idle_stop_ms)
            .then(|| format!("the queue cancels jobs that are idle for {}, including running ones", span(stop_ms))),
    ];
    all.into_iter().flatten().collect()
}

/// The waiting jobs that fit the old limits on GPUs, but not the new ones.
fn too_large(view: &Cluster, old: &QueueSpec, new: &QueueSpec) -> Option<String> {
    let most = |spec: &QueueSpec| {
        let of_job = spec.limits.each_user.get(&LimitKind::JobGpus).and_then(|limit| limit.most);
        [spec.quota.limit_gpus, spec.user_limit_gpus, of_job].into_iter().flatten().min()
    };
    let (limit, before) = (most(new)?, most(old).unwrap_or(u64::MAX));
    let waiting = view.jobs().values().filter(|job| job.state.waits() && job.task_of.is_none());
    let sizes = waiting
        .filter(|job| job.spec.queue == new.name)
        .map(|job| u64::from(job.spec.workers) * u64::from(job.spec.resources.place_gpus()));
    let jobs = sizes.filter(|gpus| limit < *gpus && *gpus <= before).count() as u64;
    (jobs > 0).then(|| {
        format!(
            "the new limit of {} is below the request of {}",
            count(limit, "GPU"),
            count(jobs, "waiting job")
        )
    })
}
