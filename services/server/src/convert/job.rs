//! Converts jobs.

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1;
pub(super) use rowen_convert::{needed_level, rules_from_proto};
use rowen_state::{
    Cluster,
    cluster::Meta,
    messages::Words,
    model::TaskCounts,
    scheduler::{
        jobs::{Group, Job, JobSpec, LabelRule, LabelTest, Packing, Probe, Shape, Spread},
        nodes::{Task, TaskPhase},
        queries::gpu_ms,
        roles::{JobRole, Roles},
    },
};
use rowen_topology::{Level, hostlist};

use super::{
    control::{dependency_to_proto, signal_to_proto, usage_to_proto},
    job_state_to_proto, node_name, on_wire, ordinals, reason_to_proto, resources_to_proto, roles,
};

pub(crate) fn job_spec_to_proto(
    cluster: &Cluster,
    spec: &JobSpec,
    words: Words<'_>,
) -> v1::JobSpec {
    let control = &spec.control;
    v1::JobSpec {
        name: spec.name.clone(),
        tenant: spec.accounted_to().to_owned(),
        queue: spec.queue.clone(),
        team: on_wire((*spec.team).clone()),
        priority: spec.priority,
        workers: spec.roles().map_or(spec.workers, Roles::workers),
        processes_per_worker: spec.processes_per_worker,
        resources: Some(resources_to_proto(&spec.resources)),
        command: spec.command.clone(),
        env: spec.env.clone(),
        working_dir: on_wire(spec.working_dir.clone()),
        time_limit_ms: on_wire(spec.time_limit_ms),
        notice_ms: Some(spec.notice_ms),
        restarts: spec.restarts,
        checkpoint_interval_ms: on_wire(spec.checkpoint_interval_ms),
        ranks: spec.run.ranks,
        kind: super::step::kind_to_proto(spec),
        slurm: (*spec.run.slurm).clone(),
        any_dependency: *control.any_dependency,
        no_requeue: *control.no_requeue,
        any_site: *control.any_site,
        tolerance_ms: *control.tolerance_ms,
        no_tolerance: *control.no_tolerance,
        failure_notice_ms: *control.failure_notice_ms,
        share_logs: *control.shares_logs,
        idle_start_ms: *control.idle_start_ms,
        port: *control.has_port,
        checkpoint_resets_restarts: *control.checkpoint_resets_restarts,
        checkpoint_on_notice: *control.checkpoint_on_notice,
        progress: control.progress.as_deref().map(super::control::progress_to_proto),
        secrets: spec.run.secrets.names.clone(),
        cache: spec.run.cache.iter().map(super::cache::shown_file).collect(),
        container: on_wire(spec.run.container.clone()),
        output: on_wire(spec.run.output.clone()),
        error: on_wire(spec.run.error.clone()),
        // These can be long, and can contain secrets. `GetJob` adds the script.
        script: String::new(),
        environment: BTreeMap::new(),
        array: on_wire(control.array.as_ref().map(ToString::to_string)),
        after: control
            .after
            .iter()
            .map(|one| dependency_to_proto(one, cluster.is_met(one) == Some(true), words))
            .collect(),
        keep_waiting: control.keep_waiting,
        begin_ms: on_wire(control.begin_ms),
        held: control.held,
        requeue_at_limit: control.requeue_at_limit,
        signal: control.warning.map(|warning| signal_to_proto(warning.signal)),
        signal_before_ms: control.warning.map_or(0, |warning| warning.before_ms),
        preemptible: spec.resources.preemptible,
        never_preemptible: *spec.control.never_preemptible,
        roles: spec.roles().into_iter().flat_map(|roles| &roles.all).map(role_to_proto).collect(),
        below_min_ms: spec.roles().map(|roles| roles.below_min_ms),
        ..constraints_to_proto(&spec.shape, spec.required, spec.preferred)
    }
}

/// Adapts a submitted spec to the cluster's defaults.
pub(crate) fn apply_defaults(meta: &Meta, spec: &mut v1::JobSpec) {
    if spec.uses_default_failure_notice {
        spec.failure_notice_ms = spec.failure_notice_ms.or(meta.defaults.failure_notice_ms);
    }
}

/// The tolerance of a job's current attempt, or the longest of its parts.
pub(crate) fn tolerance_ms(cluster: &Cluster, job: &Job) -> u64 {
    let parts = job.has_parts().then(|| cluster.tasks_of(job.id)).into_iter().flatten();
    let bound = parts.chain([job]).filter_map(|row| cluster.allocations().get(row.allocation?));
    bound.map(|own| *own.service.tolerance_ms).max().unwrap_or(0)
}

fn shortened_limit_ms(cluster: &Cluster, job: &Job) -> u64 {
    let is_shorter =
        |ms: &u64| Some(*ms) < job.spec.time_limit_ms && !cluster.shown_state(job).waits();
    on_wire(job.attempt_limit_ms(cluster).filter(is_shorter))
}

fn role_to_proto(role: &JobRole) -> v1::RoleSpec {
    let probe = |probe: Probe| v1::RoleProbe {
        http_path: on_wire(probe.http_path),
        port: on_wire(probe.port).into(),
        period_ms: probe.period_ms,
        exec: probe.exec,
        timeout_ms: on_wire(*role.ready_timeout_ms),
    };
    v1::RoleSpec {
        name: role.name.clone(),
        min_replicas: role.min,
        max_replicas: role.max,
        restarts_alone: role.restarts_alone,
        must_finish: role.must_finish,
        after: role.after.clone(),
        pool: on_wire(role.pool.0.clone()),
        readiness: role.readiness.clone().map(probe),
        replica: Some(v1::JobSpec {
            workers: role.workers,
            processes_per_worker: role.processes_per_worker,
            resources: Some(resources_to_proto(&role.resources)),
            command: role.command.clone(),
            env: role.env.clone(),
            container: on_wire(role.container.clone()),
            restarts: role.restarts,
            ..constraints_to_proto(&role.shape, role.required, role.preferred)
        }),
    }
}

/// A spec that has only these placement constraints.
fn constraints_to_proto(
    shape: &Shape,
    required: Option<Level>,
    preferred: Option<Level>,
) -> v1::JobSpec {
    let list =
        |names: &BTreeSet<String>| hostlist::compress(&names.iter().cloned().collect::<Vec<_>>());
    let word = |level: Option<Level>| level.map(|level| level.to_string()).unwrap_or_default();
    v1::JobSpec {
        required_level: word(required),
        preferred_level: word(preferred),
        groups: shape.groups.iter().map(group_to_proto).collect(),
        balanced: shape.packing == Packing::Balanced,
        spread: shape.spread.iter().map(spread_to_proto).collect(),
        locality_wait_ms: on_wire(shape.locality_wait_ms),
        gpu_models: shape.nodes.gpu_models.clone(),
        node_labels: shape.nodes.labels.iter().map(rule_to_proto).collect(),
        preferred_labels: shape.nodes.preferred.iter().map(rule_to_proto).collect(),
        exclusive: word(shape.nodes.exclusive),
        min_workers: on_wire(shape.min_workers),
        grow_after_ms: on_wire(shape.grow_after_ms),
        spare_nodes: shape.spares,
        move_after_ms: on_wire(shape.move_after_ms),
        only_nodes: list(&shape.nodes.only),
        exclude_nodes: list(&shape.nodes.exclude),
        ..Default::default()
    }
}

/// A job without its events.
pub(crate) fn job_to_proto(cluster: &Cluster, job: &Job, words: Words<'_>) -> v1::Job {
    let reason = words.reason(job);
    let allocation = job.allocation.and_then(|id| cluster.allocations().get(id));
    let tasks = allocation.map_or(&job.last_tasks, |allocation| &allocation.tasks);
    let unlaunched = tasks.iter().find(|task| task.cause.is_some_and(|one| one.is_failed_launch()));
    let tasks = (0..).zip(tasks).chain(roles::tasks(cluster, job));
    // A job stands for its array tasks or members.
    let rows =
        || job.has_parts().then(|| cluster.tasks_of(job.id)).into_iter().flatten().chain([job]);
    let running_ms = if job.array.is_some() {
        rows().filter_map(|row| row.running_ms).min()
    } else {
        job.running_ms
    };
    let counts = cluster.task_counts(job).map(
        |TaskCounts { queued, running, completed, failed, cancelled }| v1::ArrayCounts {
            queued,
            running,
            completed,
            failed,
            cancelled,
        },
    );
    let mut spec = job_spec_to_proto(cluster, &job.spec, words);
    if job.state.ended() {
        // The row of a finished job has no values, but an empty one would look like the real one.
        let of_roles = spec.roles.iter_mut().flat_map(|role| &mut role.replica);
        let values = of_roles.flat_map(|one| one.env.values_mut()).chain(spec.env.values_mut());
        values.for_each(|value| crate::identity::rights::HIDDEN.clone_into(value));
    }
    v1::Job {
        denies_changes: false,
        denies_entry: false,
        cache_warnings: super::sources::warnings(cluster, job),
        denies_logs: false,
        launch_error: unlaunched.map(|task| task.message.clone()).unwrap_or_default(),
        tolerance_ms: tolerance_ms(cluster, job),
        attempt_limit_ms: shortened_limit_ms(cluster, job),
        id: job.id.0,
        spec: Some(spec),
        state: job_state_to_proto(cluster.shown_state(job)).into(),
        why: reason_to_proto(&reason),
        reason: reason.sentence,
        attempt: job.attempt,
        tasks: tasks.map(|(rank, task)| task_to_proto(cluster, rank, task)).collect(),
        replicas: roles::replicas_to_proto(cluster, job, words),
        replica_of: roles::replica_of(job),
        submitted_ms: job.submitted_ms,
        held_ms: on_wire(
            rows()
                .filter(|_| job.array.is_none())
                .find_map(|row| Some(row.hold.as_ref()?.since_ms))
                .or(job.held_ms),
        ),
        bound_ms: on_wire(job.bound_ms),
        running_ms: on_wire(running_ms),
        checkpoint_ms: on_wire(
            rows().filter(|_| job.array.is_none()).filter_map(|row| row.checkpoint_ms).max(),
        ),
        ended_ms: on_wire(job.ended_ms),
        exit_code: job.exit_code,
        failures: job.failures,
        gpu_ms: gpu_ms(rows().map(|row| gpu_us(cluster, row)).sum()),
        events: Vec::new(),
        steps: Vec::new(),
        goodput: None,
        index: cluster.applied(),
        spare_nodes: job.spares.iter().map(|id| node_name(cluster, *id)).collect(),
        user: job.user.clone(),
        person: String::new(), // filled in by the service, which knows who asks
        queued_ms: job.queued_ms,
        array: counts,
        task_of: job
            .task_of
            .filter(|_| !job.spec.is_replica())
            .map(|task| v1::ArrayTask { array: task.array.0, index: task.index }),
        usage: usage_to_proto(job.used),
        queued_indexes: Vec::new(),
        failed_indexes: Vec::new(),
        account: on_wire((*job.spec.account).clone()),
        tenant_job: String::new(),
    }
}

/// The fields that `ListJobsRequest.outline` promises. `None` for a job whose record needs more of them.
pub(crate) fn job_outline(cluster: &Cluster, job: &Job, words: Words<'_>) -> Option<v1::Job> {
    let (spec, attributes) = (&job.spec, &*job.spec.run.slurm);
    if job.state.ended()
        || job.has_parts()
        || job.task_of.is_some()
        || attributes.contains_key("SLURM_HET_SIZE")
    {
        return None;
    }
    let is_shown = |(key, value): &(&String, &String)| match key.as_str() {
        "SLURM_JOB_NAME" => **value != spec.name,
        "SLURM_JOB_USER" | "SLURM_JOB_ACCOUNT" | "SLURM_JOB_QOS" => true,
        _ => false,
    };
    let mut slurm = BTreeMap::new();
    slurm.extend(
        attributes.iter().filter(is_shown).map(|(key, value)| (key.clone(), value.clone())),
    );
    let tasks = job
        .allocation
        .and_then(|id| cluster.allocations().get(id))
        .into_iter()
        .flat_map(|own| &own.tasks);
    Some(v1::Job {
        id: job.id.0,
        spec: Some(v1::JobSpec {
            name: spec.name.clone(),
            tenant: spec.accounted_to().to_owned(),
            queue: spec.queue.clone(),
            team: on_wire((*spec.team).clone()),
            priority: spec.priority,
            workers: spec.workers,
            time_limit_ms: on_wire(spec.time_limit_ms),
            slurm,
            ..Default::default()
        }),
        state: job_state_to_proto(job.state).into(),
        why: reason_to_proto(&words.reason(job)),
        attempt: job.attempt,
        tasks: (0..).zip(tasks).map(|(rank, task)| task_to_proto(cluster, rank, task)).collect(),
        submitted_ms: job.submitted_ms,
        bound_ms: on_wire(job.bound_ms),
        running_ms: on_wire(job.running_ms),
        attempt_limit_ms: shortened_limit_ms(cluster, job),
        ..Default::default()
    })
}

/// The GPU time of all attempts of a job until now.
fn gpu_us(cluster: &Cluster, job: &Job) -> u128 {
    let Some(own) = job.allocation.and_then(|id| cluster.allocations().get(id)) else {
        return job.gpu_us;
    };
    let held = own.tasks.iter().filter(|task| !task.released);
    job.gpu_us + held.map(|task| own.task_us(task, cluster.now_ms())).sum::<u128>()
}

fn task_to_proto(cluster: &Cluster, rank: u32, task: &Task) -> v1::Task {
    let (phase, exit_code) = match task.phase {
        TaskPhase::Bound => ("bound", 0),
        TaskPhase::Running | TaskPhase::Ready => ("running", 0),
        TaskPhase::Exited { code } => ("exited", code),
        TaskPhase::Lost => ("lost", 0),
    };
    v1::Task {
        throttled_gpus: Vec::new(),
        no_progress_ms: None,
        port: on_wire(task.port).into(),
        rank,
        node: node_name(cluster, task.node),
        gpus: ordinals(task.gpus),
        phase: phase.into(),
        usage: task.usage.as_deref().copied().and_then(usage_to_proto),
        exit_code,
    }
}

fn group_to_proto(group: &Group) -> v1::Group {
    let level = group.level.to_string();
    v1::Group { workers: group.workers, level, preferred: group.preferred }
}

fn spread_to_proto(spread: &Spread) -> v1::Spread {
    v1::Spread { workers: spread.workers, level: spread.level.to_string() }
}

pub(super) fn rule_to_proto(rule: &LabelRule) -> v1::LabelRule {
    let (test, values) = match &rule.test {
        LabelTest::In(values) => ("in", values.clone()),
        LabelTest::NotIn(values) => ("not-in", values.clone()),
        LabelTest::Exists => ("exists", Vec::new()),
        LabelTest::Missing => ("missing", Vec::new()),
    };
    v1::LabelRule { key: rule.key.clone(), test: test.into(), values }
}

#[cfg(test)]
mod tests {
    use rowen_state::scheduler::defaults::ClusterDefaults;

    use super::*;

    #[test]
    fn only_a_request_for_the_default_receives_it() {
        let sent = v1::JobSpec {
            uses_default_failure_notice: true,
            no_tolerance: true,
            ..Default::default()
        };
        let stored = |meta: &Meta, mut spec: v1::JobSpec| {
            apply_defaults(meta, &mut spec);
            rowen_convert::job_spec_from_proto(spec).unwrap()
        };
        let mut meta = Cluster::newest().meta().clone();
        let notice_ms = |meta: &_, spec| *stored(meta, spec).control.failure_notice_ms;
        let own = v1::JobSpec { failure_notice_ms: Some(3_000), ..sent.clone() };
        assert_eq!(notice_ms(&meta, sent.clone()), None, "an upgraded cluster");
        assert_eq!(notice_ms(&meta, own.clone()), Some(3_000));
        *meta.defaults = ClusterDefaults::recommended(10_000);
        assert_eq!(notice_ms(&meta, sent), Some(10_000));
        assert_eq!(notice_ms(&meta, own), Some(3_000));
        assert_eq!(notice_ms(&meta, v1::JobSpec::default()), None, "no request for the default");
    }
}
