//! Converts fillers: preemptible inference services that run on idle GPUs.

use std::collections::BTreeMap;

use rowen_api::v1;
use rowen_state::{
    Cluster,
    messages::{Reader, Words},
    scheduler::{
        fillers::{Filler, FillerState, MoveCause, Serve, Stage},
        jobs::FillerSpec,
        nodes::{Allocation, Liveness, TaskPhase},
        queries::gpu_ms,
    },
};

use super::{
    cache::shown_file, job::rule_to_proto, node_name, on_wire, ordinals, reason_to_proto,
    resources_to_proto,
};

fn serve_to_proto(serve: &Serve) -> v1::Serve {
    v1::Serve {
        model: serve.model.clone(),
        engine: serve.engine.as_str().into(),
        autoscale: serve.autoscale.map(|autoscale| v1::Autoscale {
            idle_ms: autoscale.idle_ms,
            keep_warm: *autoscale.keep_warm,
        }),
        concurrency: serve.concurrency,
        tenant: on_wire(serve.tenant.clone()),
        teams: serve.teams.to_vec(),
    }
}

fn filler_spec_to_proto(spec: &FillerSpec) -> v1::FillerSpec {
    let (serving, patience) = (&spec.serving, spec.serving.patience);
    v1::FillerSpec {
        node_labels: serving.labels.iter().map(rule_to_proto).collect(),
        spread: on_wire(serving.spread.clone()),
        queue: on_wire(serving.queue.clone()),
        cache: serving.cache.iter().map(shown_file).collect(),
        secrets: serving.secrets.names.clone(),
        serve: serving.serve.as_ref().map(serve_to_proto),
        working_dir_is_default: *serving.working_dir_is_default,
        signals_main_only: *serving.signals_main_only,
        workers: on_wire(serving.gang.map(|gang| gang.workers)),
        required_level: on_wire(serving.gang.map(|gang| gang.required.to_string())),
        name: spec.name.clone(),
        tenant: spec.tenant.clone(),
        model: spec.model.clone(),
        resources: Some(resources_to_proto(&spec.resources)),
        min_instances: spec.min_instances,
        max_instances: spec.max_instances,
        value_micros: spec.value_micros,
        warm_up_ms: spec.warm_up_ms,
        notice_ms: spec.notice_ms,
        withdraw_ms: spec.withdraw_ms,
        settle_ms: Some(spec.settle_ms),
        evictions_per_h: on_wire(spec.evictions_per_h),
        readiness: spec.readiness.as_ref().map(|probe| v1::Probe {
            http_path: on_wire(probe.http_path.clone()),
            port: on_wire(probe.port).into(),
            period_ms: probe.period_ms,
            exec: probe.exec.clone(),
            failures: on_wire(patience.failures),
            timeout_ms: on_wire(patience.timeout_ms),
            replace_after_ms: on_wire(patience.replace_after_ms),
            start_limit_ms: on_wire(patience.start_limit_ms),
        }),
        command: spec.command.clone(),
        env: spec.env.clone(),
        working_dir: on_wire(spec.working_dir.clone()),
        ranks: spec.ranks,
        container: on_wire(spec.container.clone()),
    }
}

/// A filler with its instances, or with only their counts if `brief` is set.
pub(crate) fn filler_to_proto(cluster: &Cluster, filler: &Filler, brief: bool) -> v1::Filler {
    let words = Words::new(cluster, Reader::Everything);
    let reason = words.unfilled(filler);
    let (mut gpu_us, mut instances, mut counts) = (filler.gpu_us, Vec::new(), BTreeMap::new());
    for one in cluster.instances_of(filler) {
        let tasks = one.tasks.iter().filter(|task| !task.released);
        gpu_us += tasks.map(|task| one.task_us(task, cluster.now_ms())).sum::<u128>();
        match brief {
            true => *counts.entry(instance_state(cluster, filler, one)).or_insert(0) += 1,
            false => instances.push(instance_to_proto(cluster, filler, one)),
        }
    }
    v1::Filler {
        id: filler.id.0,
        spec: Some(filler_spec_to_proto(&filler.spec)),
        state: match filler.state {
            FillerState::Active => "active",
            FillerState::Draining => "draining",
            FillerState::Removing => "removing",
        }
        .into(),
        instances,
        instance_counts: counts.into_iter().map(|(state, count)| (state.into(), count)).collect(),
        gpu_ms: gpu_ms(gpu_us),
        evictions: filler.evictions,
        restarts: filler.rollout.restarts,
        measured_warm_up_ms: filler.rollout.measured.map(|(warm_up_ms, _)| warm_up_ms),
        wanted_instances: filler.wanted_instances(),
        warm_instances: filler.keeps_warm(cluster).then(|| filler.warm_instances().len() as u32),
        measured_value_micros: filler.measured_value_micros(),
        commits: (filler.spec.serving.cache.iter())
            .filter_map(|file| Some((file.from.clone(), file.commit.0.clone()?)))
            .collect(),
        outdated_secrets: cluster.outdated_secrets(filler),
        rolled_back: *filler.rollout.rolled_back,
        stage: match filler.rollout.stage {
            Stage::Proven => "proven",
            Stage::Fresh => "fresh",
            Stage::Trial => "trial",
            Stage::Canary => "canary",
        }
        .into(),
        why: reason_to_proto(&reason),
        reason: reason.sentence,
        failure: filler.failure.as_ref().map(|failure| v1::Failure {
            instance: failure.number,
            node: node_name(cluster, failure.node),
            exit_code: failure.exit_code,
            message: failure.message.clone(),
            at_ms: failure.at_ms,
            in_a_row: filler.failures,
            next_ms: filler.backoff_until_ms,
        }),
    }
}

fn instance_to_proto(cluster: &Cluster, filler: &Filler, allocation: &Allocation) -> v1::Instance {
    let task = &allocation.tasks[0];
    let node = cluster.nodes().get(task.node);
    let state = instance_state(cluster, filler, allocation);
    let address = match (node, task.port) {
        (Some(node), Some(port)) if state == "ready" => format!("{}:{port}", node.addr),
        _ => String::new(),
    };
    let workers = allocation.nodes().filter(|_| allocation.is_instance_gang());
    v1::Instance {
        worker_nodes: workers.map(|node| node_name(cluster, node)).collect(),
        id: on_wire(allocation.owner.number()),
        node: node_name(cluster, task.node),
        gpus: ordinals(task.gpus),
        state: state.into(),
        since_ms: match (allocation.stop, &allocation.service.failing) {
            (Some(stop), _) => stop.since_ms,
            (None, Some(failing)) if state == "unready" => failing.since_ms,
            _ => task.since_ms,
        },
        guaranteed: allocation.service.guaranteed.is_some(),
        deadline_ms: allocation.stop.map_or(0, |stop| stop.deadline_ms),
        reason: instance_note(cluster, filler, allocation),
        address,
    }
}

/// Selects the ready instances to which clients are sent. Instances on unreachable nodes are a last resort: if the
/// leader reaches none, the leader itself may be cut off.
pub(crate) fn routable<'a>(
    view: &'a Cluster,
    filler: &'a Filler,
) -> impl Fn(&Allocation) -> bool + 'a {
    let is_reached = |one: &Allocation| view.reaches_all(one);
    let any = view.instances_of(filler).any(|one| filler.is_ready(one) && is_reached(one));
    move |one| filler.is_ready(one) && (!any || is_reached(one))
}

/// The address and preemption times of an instance. `None` unless its nodes are up or may still run their tasks.
pub(crate) fn endpoint(
    view: &Cluster,
    filler: &Filler,
    instance: &Allocation,
) -> Option<v1::Endpoint> {
    let (task, stop) = (&instance.tasks[0], instance.stop);
    let node = view.nodes().get(task.node)?;
    let mut nodes = instance.nodes().filter_map(|node| view.nodes().get(node));
    nodes.all(|node| node.liveness == Liveness::Up || node.witnessing.is_awaited).then_some(())?;
    let sigterm_ms = stop.map(|stop| stop.since_ms + stop.withdraw_ms);
    let withdraw_ms = filler.spec_of(instance).withdraw_ms;
    let drained_ms = instance.service.drained_ms.map(|since_ms| since_ms + filler.drain_limit_ms());
    Some(v1::Endpoint {
        instance: instance.owner.number()?,
        node: node.name.clone(),
        host: node.addr.clone(),
        port: task.port?.into(),
        leaves_unix_ms: sigterm_ms.map(|at_ms| at_ms.saturating_sub(withdraw_ms)).or(drained_ms),
        sigterm_unix_ms: sigterm_ms,
        sigkill_unix_ms: stop.map(|stop| stop.deadline_ms),
    })
}

/// When a stopping instance leaves the list of ready instances. No log entry marks that time.
pub(crate) fn withdrawal_ms(endpoint: &v1::Endpoint) -> Option<u64> {
    endpoint.sigterm_unix_ms.and(endpoint.leaves_unix_ms)
}

/// The word for how far an instance is.
pub(crate) fn instance_state(
    cluster: &Cluster,
    filler: &Filler,
    instance: &Allocation,
) -> &'static str {
    match (instance.stop.is_some(), instance.tasks[0].phase) {
        _ if filler.lists(instance, cluster.now_ms()) => "ready",
        (true, _) => "draining",
        (false, TaskPhase::Bound) => "pending",
        _ if !instance.are_peers_up() => "pending",
        (false, TaskPhase::Ready) => "unready",
        (false, _) => "warming",
    }
}

/// Why an instance leaves or is not ready, or what else sets it apart.
fn instance_note(cluster: &Cluster, filler: &Filler, instance: &Allocation) -> String {
    if let Some(stop) = instance.stop {
        return Words::new(cluster, Reader::Everything).instance_stop(stop.reason);
    }
    if let (Some(failing), Some(at_ms)) =
        (&instance.service.failing, filler.gives_up_at_ms(instance))
    {
        let minutes = at_ms.saturating_sub(cluster.now_ms()).div_ceil(60_000);
        return format!(
            "readiness probe failed: {}; will be replaced within {minutes} min",
            failing.got
        );
    }
    let is_bound = instance.tasks.iter().any(|task| task.phase == TaskPhase::Bound);
    let note = match instance.move_cause(cluster) {
        Some(MoveCause::CutOff) => "its node is unreachable; it may still serve its own site",
        Some(MoveCause::Relocation) => "serving until its replacement is ready",
        Some(MoveCause::NodeDrained | MoveCause::GuestEnds) => {
            "its node is drained; serving until its replacement is ready"
        }
        None if is_bound && !filler.spec_of(instance).serving.cache.is_empty() => {
            "fetching its cache files"
        }
        None if filler.is_former(instance) => "running an earlier revision",
        None if filler.is_on_trial() => "testing the new revision",
        None => "",
    };
    note.to_owned()
}
