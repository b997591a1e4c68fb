//! Converts queues and their guaranteed shapes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rowen_api::v1;
use rowen_state::scheduler::jobs::IdleRules;
use rowen_state::{
    Cluster,
    model::{FieldError, GuaranteedShape, LimitKind},
    scheduler::{
        jobs::JobSpec,
        queues::{Cell, JobOrder, Queue, QueuePolicy, QueueSpec, Quota},
    },
};
use rowen_topology::hostlist;

use super::{
    given,
    job::{needed_level, rule_to_proto, rules_from_proto},
    limits::{limits_from_proto, limits_to_proto},
    on_wire,
};

/// Fills in the defaults. The caller still has to check the limits, with [`QueueSpec::validate`].
pub fn queue_spec_from_proto(spec: v1::QueueSpec) -> Result<QueueSpec, FieldError> {
    let mut by_model = std::collections::BTreeMap::new();
    for quota in spec.by_model {
        let of_model = quota_from_proto(&quota);
        if by_model.insert(quota.gpu_model.clone(), of_model).is_some() {
            let problem = format!("lists {} twice", quota.gpu_model);
            return Err(FieldError::new("by_model", problem, "list each model once"));
        }
    }
    let max_tolerance_ms = spec.max_tolerance_ms.filter(|_| !spec.clears_max_tolerance);
    Ok(QueueSpec {
        name: spec.name,
        parent: given(spec.parent),
        tenant: given(spec.tenant),
        labels: rules_from_proto("labels", spec.labels)?,
        quota: quota_from_proto(&spec.quota.unwrap_or_default()),
        by_model,
        lend_gpus: spec.lend_gpus,
        weight: spec.weight.max(1),
        order: order_from_proto(&spec.order)?,
        preempts: spec.preempts,
        min_run_ms: spec.min_run_ms,
        shapes: spec
            .shapes
            .iter()
            .map(|shape| shape_from_proto("shapes", shape))
            .collect::<Result<_, _>>()?,
        max_priority: spec.max_priority,
        user_limit_gpus: spec.user_limit_gpus,
        max_tolerance_ms: max_tolerance_ms.unwrap_or(0).into(),
        forbids_tolerance: (max_tolerance_ms == Some(0)).into(),
        replica_value_micros: spec.replica_value.and_then(|value| value.micros).into(),
        policy: policy_from_proto(spec.policy.unwrap_or_default()).into(),
        limits: Arc::new(limits_from_proto(spec.limits.unwrap_or_default())?).into(),
        members: Arc::new(
            spec.members.into_iter().flat_map(|list| list.names).collect::<BTreeSet<_>>(),
        )
        .into(),
    })
}

fn policy_from_proto(policy: v1::QueuePolicy) -> QueuePolicy {
    let idle = IdleRules {
        threshold_percent: policy.idle_threshold_percent,
        gpus_percent: policy.idle_gpus_percent,
        max_start_ms: policy.max_idle_start_ms,
    };
    QueuePolicy {
        checkpoint_on_notice_gpus: policy.checkpoint_on_notice_gpus.into(),
        max_time_ms: policy.max_time_ms,
        default_time_ms: policy.default_time_ms,
        idle_warn_ms: policy.idle_warn_ms,
        idle_stop_ms: policy.idle_stop_ms,
        idle: idle.into(),
        default_cpus_per_gpu: policy.default_cpus_per_gpu,
        default_memory_per_gpu_mib: policy.default_memory_per_gpu_mib,
        default_memory_per_node_mib: policy.default_memory_per_node_mib,
        default_memory_per_cpu_mib: policy.default_memory_per_cpu_mib,
        allow_accounts: policy.allow_accounts.into_iter().collect(),
        deny_accounts: policy.deny_accounts.into_iter().collect(),
    }
}

pub(crate) fn queue_policy_to_proto(policy: &QueuePolicy) -> v1::QueuePolicy {
    v1::QueuePolicy {
        checkpoint_on_notice_gpus: *policy.checkpoint_on_notice_gpus,
        idle_threshold_percent: policy.idle.threshold_percent,
        idle_gpus_percent: policy.idle.gpus_percent,
        max_idle_start_ms: policy.idle.max_start_ms,
        max_time_ms: policy.max_time_ms,
        default_time_ms: policy.default_time_ms,
        idle_warn_ms: policy.idle_warn_ms,
        idle_stop_ms: policy.idle_stop_ms,
        default_cpus_per_gpu: policy.default_cpus_per_gpu,
        default_memory_per_gpu_mib: policy.default_memory_per_gpu_mib,
        default_memory_per_node_mib: policy.default_memory_per_node_mib,
        default_memory_per_cpu_mib: policy.default_memory_per_cpu_mib,
        allow_accounts: policy.allow_accounts.iter().cloned().collect(),
        deny_accounts: policy.deny_accounts.iter().cloned().collect(),
        max_job_nodes: 0,
    }
}

/// A queue's policy, including what it inherits.
pub(crate) fn effective_policy(view: &Cluster, queue: &str) -> v1::QueuePolicy {
    let line = view.queue_line(queue).into_iter();
    let nodes =
        line.filter_map(|one| one.spec.limits.each_user.get(&LimitKind::JobNodes)?.most).min();
    v1::QueuePolicy {
        max_job_nodes: nodes.unwrap_or(0),
        ..queue_policy_to_proto(&view.policies(queue).effective())
    }
}

fn order_from_proto(word: &str) -> Result<JobOrder, FieldError> {
    if word.is_empty() { Ok(JobOrder::default()) } else { word.parse() }
}

pub(super) fn shape_from_proto(
    field: &'static str,
    shape: &v1::GuaranteedShape,
) -> Result<GuaranteedShape, FieldError> {
    let level = needed_level(field, &shape.level)?;
    Ok(GuaranteedShape { count: shape.count, level, nodes: given(shape.nodes) })
}

pub(super) fn shape_to_proto(shape: &GuaranteedShape) -> v1::GuaranteedShape {
    let GuaranteedShape { count, level, nodes } = *shape;
    v1::GuaranteedShape { count, level: level.to_string(), nodes: on_wire(nodes) }
}

pub(super) fn cell_to_proto(view: &Cluster, cell: &Cell, used: bool) -> v1::Cell {
    let nodes = cell.nodes.iter().filter_map(|node| view.nodes().get(*node));
    let names: Vec<String> = nodes.map(|node| node.name.clone()).collect();
    let first = cell.nodes.first().and_then(|node| view.pos_of(*node));
    let domain = first.map(|pos| view.index().domain_of(pos, cell.level));
    let name = domain.map_or("", |domain| &view.index().domain(domain).name);
    v1::Cell { domain: format!("{} {name}", cell.level), nodes: hostlist::compress(&names), used }
}

fn quota_from_proto(quota: &v1::Quota) -> Quota {
    Quota { guarantee_gpus: quota.guarantee_gpus, limit_gpus: quota.limit_gpus }
}

fn quota_to_proto((model, quota): (&str, Quota)) -> v1::Quota {
    v1::Quota {
        gpu_model: model.to_owned(),
        guarantee_gpus: quota.guarantee_gpus,
        limit_gpus: quota.limit_gpus,
    }
}

/// All queues, with their use.
pub(crate) fn queues_to_proto(view: &Cluster) -> Vec<v1::Queue> {
    let counts = count_jobs(view, |spec| Some(&spec.queue));
    let with_policy = |queue: &Queue| v1::Queue {
        replica_value_micros: view.replica_value_micros(&queue.spec.name),
        effective_policy: Some(effective_policy(view, &queue.spec.name)),
        ..queue_to_proto(view, queue, &counts)
    };
    view.queues().values().map(with_policy).collect()
}

/// The waiting jobs, the running jobs and the waiting tasks of each queue or team.
pub(super) type JobCounts<'v> = BTreeMap<&'v str, (u32, u32, u32)>;

pub(super) fn count_jobs(view: &Cluster, name_of: fn(&JobSpec) -> Option<&str>) -> JobCounts<'_> {
    let mut counts = JobCounts::new();
    for job in view.jobs().values().filter(|job| !job.state.ended()) {
        if let Some(name) = name_of(&job.spec)
            && let Some(state) = super::cluster::counted_state(view, job)
        {
            let (waiting, running, tasks) = counts.entry(name).or_default();
            *waiting += u32::from(state.waits());
            let own = u32::from(state.waits() && job.task_of.is_none());
            *tasks += view.task_counts(job).map_or(own, |counts| counts.queued);
            *running += u32::from(state.has_gpus());
        }
    }
    counts
}

/// A queue or the account of a team, without what only a queue inherits.
pub(super) fn queue_to_proto(view: &Cluster, queue: &Queue, counts: &JobCounts<'_>) -> v1::Queue {
    let (jobs_queued, jobs_running, tasks_queued) =
        counts.get(&*queue.spec.name).copied().unwrap_or_default();
    let spec = &queue.spec;
    v1::Queue {
        cells: view
            .cells_of(queue)
            .map(|cell| cell_to_proto(view, cell, view.is_used(queue.id, cell)))
            .collect(),
        used_gpus: queue.used_of(""),
        extra_gpus: queue.extra.values().sum(),
        used_by_model: queue.used.clone(),
        over: queue.over,
        spent_gpu_ms: queue.spent_at(view.now_ms()),
        jobs_queued,
        jobs_running,
        tasks_queued,
        users: queue
            .users()
            .map(|(name, share)| v1::QueueUser {
                name: name.to_owned(),
                gpus: share.gpus,
                spent_gpu_ms: share.spent_at(view.now_ms()),
            })
            .collect(),
        spec: Some(queue_spec_to_proto(spec)),
        ..Default::default()
    }
}

/// The settings of a queue, as a client would send them.
pub fn queue_spec_to_proto(spec: &QueueSpec) -> v1::QueueSpec {
    let mut quotas = spec.quotas().map(quota_to_proto);
    v1::QueueSpec {
        name: spec.name.clone(),
        parent: on_wire(spec.parent.clone()),
        tenant: on_wire(spec.tenant.clone()),
        labels: spec.labels.iter().map(rule_to_proto).collect(),
        quota: quotas.next(),
        by_model: quotas.collect(),
        lend_gpus: spec.lend_gpus,
        weight: spec.weight,
        order: spec.order.as_str().to_owned(),
        preempts: spec.preempts,
        min_run_ms: spec.min_run_ms,
        shapes: spec.shapes.iter().map(shape_to_proto).collect(),
        max_priority: spec.max_priority,
        user_limit_gpus: spec.user_limit_gpus,
        // Clients send the settings back when they change one, so the absence of a limit must not appear as 0.
        max_tolerance_ms: spec.tolerance_limit_ms(),
        clears_max_tolerance: false,
        replica_value: Some(v1::ReplicaValue { micros: *spec.replica_value_micros }),
        policy: Some(queue_policy_to_proto(&spec.policy)),
        limits: Some(limits_to_proto(&spec.limits)),
        members: Some(v1::MemberList { names: spec.members.iter().cloned().collect() }),
    }
}
