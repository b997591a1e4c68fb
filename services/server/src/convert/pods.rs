//! Converts the messages of the pod scheduler.

use std::{collections::BTreeMap, sync::Arc};

use rowen_api::v1::{self, change_pods_request as change};
use rowen_state::{
    Cluster,
    messages::{Reader, Words},
    model::{
        AllocationId, FieldError, GpuMask, LimitKind, NodeId, QueueId,
        reasons::{Lack, Note, Obstacle, RoleWhy, Start, Wait, Why},
    },
    scheduler::{
        fillers::{Filler, FillerState},
        jobs::Job,
        nodes::{Allocation, Duty, Liveness, Node, StopReason},
        pods::{Pod, PodAssignment, PodClass, PodCommand, PodGroup, PodMarks, PodNode},
        queues::Queue,
    },
};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    epoch_from_proto, epoch_to_proto, given, node_name, on_wire, ordinals, resources_to_proto,
};

/// The longest name in Kubernetes.
const NAME_BYTES: usize = 253;
/// A ResourceClaim has at most this many requests.
const MAX_REQUESTS: usize = 32;

/// `runs_pods` has an entry for each connected agent.
pub(crate) fn state(cluster: &Cluster, runs_pods: &BTreeMap<NodeId, bool>) -> v1::PodState {
    let mut claimed = BTreeMap::new();
    let jobs = cluster.pod_jobs().map(|one| {
        let lacks_room = one.reason.why().is_some_and(needs_nodes);
        let needs_nodes = Some(lacks_room && claim_limits(cluster, one, &mut claimed));
        v1::PodWorkload { needs_nodes, ..job(cluster, one) }
    });
    let fillers = cluster.fillers().values().filter(|one| one.spec.serving.pods.is_some());
    let queues = cluster.queues().values().map(|queue| &queue.spec.name);
    v1::PodState {
        index: cluster.applied(),
        now_ms: cluster.now_ms(),
        manages_workloads: true,
        nodes: cluster
            .nodes()
            .values()
            .map(|one| node(cluster, one, runs_pods.get(&one.id).copied()))
            .collect(),
        workloads: jobs.chain(fillers.map(|one| filler(cluster, one))).collect(),
        queue_limits: queues.map(|name| (name.clone(), hash_of_limits(cluster, name))).collect(),
    }
}

/// Hashes the settings that decide whether a job is too wide for a queue.
fn hash_of_limits(cluster: &Cluster, queue: &str) -> u64 {
    let line = cluster.queue_line(queue);
    let limits = line.iter().map(|Queue { spec, .. }| {
        let by_model = spec.quotas().filter_map(|(model, quota)| Some((model, quota.limit_gpus?)));
        json!((Vec::from_iter(by_model), spec.user_limit_gpus, &spec.labels))
    });
    let of_users = line.iter().flat_map(|queue| &queue.spec.limits.users);
    let of_users =
        of_users.filter_map(|(user, own)| Some(json!((user, own.get(&LimitKind::Gpus)?.most))));
    xxh3_64(limits.chain(of_users).collect::<Value>().to_string().as_bytes())
}

fn node(cluster: &Cluster, node: &Node, runs_pods: Option<bool>) -> v1::PodNodeStatus {
    let unavailable = match (node.duty, node.liveness) {
        (Duty::Cordoned, _) => "Cordoned",
        (Duty::Draining, _) => "Draining",
        (Duty::InService, _) if node.sold.is_some() => "Leased",
        (Duty::InService, Liveness::Up) => "",
        (Duty::InService, _) => "Unreachable",
    };
    let is_other =
        |id| cluster.allocations().get(id).is_some_and(|own| cluster.pod_group(own).is_none());
    let mut awaited = node.gpus.iter().filter_map(|slot| cluster.jobs().get(slot.held?));
    v1::PodNodeStatus {
        has_other_work: node.sold.is_some()
            || node.owners().into_iter().any(is_other)
            || awaited.any(|job| job.spec.run.pods.is_none()),
        is_leased: node.sold.is_some(),
        name: node.name.clone(),
        recorded: node.pods.as_ref().map(|pods| v1::PodNode {
            classes: pods.classes.iter().copied().collect(),
            cpus: pods.cpus,
            memory_mib: pods.memory_mib,
            is_cordoned: pods.is_cordoned,
        }),
        runs_pods,
        gpus: node.gpus.len() as u32,
        unavailable: unavailable.into(),
        reason: Words::new(cluster, Reader::Everything).out_of_service(node),
    }
}

fn job(cluster: &Cluster, job: &Job) -> v1::PodWorkload {
    let words = Words::new(cluster, Reader::Tenant(&job.spec.tenant));
    let of_row = |row: &Job| {
        let own = cluster.allocations().get(row.allocation?)?;
        let role = cluster.role_of(row).map(|(_, role)| role.name.clone());
        let mut own = allocation(cluster, own, *row.spec.shape.nodes.pod_class);
        own.role = on_wire(role);
        Some(own)
    };
    let (kind, name) = (v1::OwnerKind::Job.into(), job.spec.name.clone());
    v1::PodWorkload {
        owner: Some(v1::Owner { kind, id: job.id.0, name, part: job.attempt.into() }),
        group: job.spec.run.pods.as_deref().map(group_to_proto),
        reason: if job.reason == Note::Submitted {
            String::new()
        } else {
            words.reason(job).sentence
        },
        start_ms: match job.reason {
            Note::Waits(Wait { start: Start::By(start), .. }) => start.by_ms,
            _ => 0,
        },
        queued_ms: job.queued_ms,
        max_instances: 0,
        awaits_pods: job.awaits_pods(),
        lacks_quota: job.lacks_quota(),
        is_too_wide: job
            .reason
            .why()
            .is_some_and(|why| is_too_wide(why, job.spec.resources.gpus.into())),
        can_never_start: Some(job.reason.why().and_then(Why::obstacle).is_some()),
        needs_nodes: None,
        is_held: job.on_hold.is_some(),
        allocations: cluster.tasks_of(job.id).chain([job]).filter_map(of_row).collect(),
    }
}

/// Whether one worker could start, but never all of them together.
fn is_too_wide(why: &Why, worker_gpus: u64) -> bool {
    match why {
        Why::TooLarge { holds, .. } => *holds > 0,
        Why::OverLimit { limit_gpus, more_gpus, .. }
        | Why::OverUserLimit { limit_gpus, more_gpus, .. } => {
            (worker_gpus..*more_gpus).contains(limit_gpus)
        }
        Why::Roles(RoleWhy::Member { why, .. }) => is_too_wide(why, worker_gpus),
        Why::Roles(RoleWhy::NotTogether { is_never, .. }) => *is_never,
        Why::NoCores(lack) => *lack == Lack::Never,
        _ => false,
    }
}

/// Whether the job lacks capacity, rather than a turn or a share of a limit.
fn needs_nodes(why: &Why) -> bool {
    match why {
        Why::Roles(RoleWhy::Member { why, .. }) => needs_nodes(why),
        Why::Roles(RoleWhy::NotTogether { .. })
        | Why::NoNodes
        | Why::NoRoom { .. }
        | Why::AwaitsMinimumRun(_)
        | Why::NoCores(_)
        | Why::CoresReserved(_) => true,
        _ => why.obstacle() == Some(Obstacle::Size),
    }
}

/// Adds a waiting job to `claimed`, if its queues' limits would let it start on new nodes beside the jobs already added.
fn claim_limits(cluster: &Cluster, job: &Job, claimed: &mut BTreeMap<QueueId, u64>) -> bool {
    let (line, gpus) = (cluster.queue_line(&job.spec.queue), job.spec.gpus());
    let fits = line.iter().all(|queue| {
        let total = queue.used_of("") + claimed.get(&queue.id).unwrap_or(&0) + gpus;
        gpus == 0 || queue.spec.quota.limit_gpus.is_none_or(|limit| total <= limit)
    });
    line.iter().filter(|_| fits).for_each(|queue| *claimed.entry(queue.id).or_default() += gpus);
    fits
}

fn filler(cluster: &Cluster, filler: &Filler) -> v1::PodWorkload {
    let (spec, kind) = (&filler.spec, v1::OwnerKind::Filler.into());
    let instances = cluster.instances_of(filler).filter(|own| cluster.pod_group(own).is_some());
    v1::PodWorkload {
        owner: Some(v1::Owner { kind, id: filler.id.0, name: spec.name.clone(), part: 0 }),
        group: spec.serving.pods.as_deref().map(group_to_proto),
        reason: Words::new(cluster, Reader::Tenant(&spec.tenant)).unfilled(filler).sentence,
        can_never_start: Some(false),
        // A filler is meant for GPUs that are idle anyway.
        needs_nodes: Some(false),
        max_instances: if filler.state == FillerState::Removing { 0 } else { spec.max_instances },
        allocations: instances
            .map(|own| allocation(cluster, own, *spec.serving.pod_class))
            .collect(),
        ..Default::default()
    }
}

fn allocation(cluster: &Cluster, own: &Allocation, class: Option<PodClass>) -> v1::PodAllocation {
    let slots = (0..).zip(&own.tasks).map(|(rank, task)| v1::PodSlot {
        node: node_name(cluster, task.node),
        gpus: ordinals(task.gpus),
        is_ready: task.phase.up(),
        is_released: own.has_finished(rank as usize),
        pod: on_wire(own.pod(rank).map(|pod| pod.uid.clone())),
    });
    v1::PodAllocation {
        id: own.id.0,
        epoch: Some(epoch_to_proto(own.epoch)),
        role: String::new(),
        class: on_wire(class),
        resources: Some(resources_to_proto(&own.resources)),
        bound_ms: own.bound_ms,
        stop: own.stop.map(|stop| v1::PodStop {
            deadline_ms: stop.deadline_ms,
            reason: Words::new(cluster, Reader::Tenant(&own.tenant)).gang_stop(own, stop.reason),
            is_disruption: !matches!(stop.reason, StopReason::Cancelled | StopReason::TimeLimit),
        }),
        slots: slots.collect(),
        is_deleted: own.has_deleted_pods(),
        is_protected: own.is_protected(),
    }
}

fn group_to_proto(group: &PodGroup) -> v1::PodGroup {
    let PodGroup { namespace, key, digest, separates_roles, .. } = group.clone();
    v1::PodGroup { namespace, key, digest, separates_roles }
}

pub(crate) fn group_from_proto(group: v1::PodGroup) -> Result<Arc<PodGroup>, FieldError> {
    let v1::PodGroup { namespace, key, digest, separates_roles } = group;
    check_name("group.namespace", &namespace)?;
    check_name("group.key", &key)?;
    Ok(Arc::new(PodGroup { namespace, key, digest, separates_roles, ..Default::default() }))
}

pub(super) fn pod_to_proto(own: &Allocation, rank: u32) -> Option<v1::Pod> {
    let pod = own.pod(rank)?;
    let requests = pod.requests.iter().map(|(name, gpus)| (name.clone(), gpus.0)).collect();
    Some(v1::Pod {
        uid: pod.uid.clone(),
        claim: pod.claim.clone(),
        requests,
        is_deleted: own.has_deleted_pods(),
    })
}

pub(crate) fn mark(one: change::Mark) -> (AllocationId, PodMarks) {
    let change::Mark { allocation, release: finished, is_deleted, is_protected } = one;
    (AllocationId(allocation), PodMarks { finished, is_deleted, is_protected })
}

/// Nodes that have left the fabric are skipped.
pub(crate) fn set_nodes(cluster: &Cluster, nodes: change::Nodes) -> PodCommand {
    let set = nodes.set.into_iter().map(
        |(name, v1::PodNode { classes, cpus, memory_mib, is_cordoned })| {
            (
                name,
                Some(Arc::new(PodNode {
                    classes: classes.into_iter().collect(),
                    cpus,
                    memory_mib,
                    is_cordoned,
                })),
            )
        },
    );
    let all = set.chain(nodes.remove.into_iter().map(|name| (name, None)));
    PodCommand::SetNodes(
        all.filter_map(|(name, node)| Some((cluster.node_named(&name)?.id, node))).collect(),
    )
}

pub(crate) fn assignment(one: change::Assignment) -> Result<PodAssignment, FieldError> {
    let v1::Pod { uid, claim, requests, .. } = one.pod.unwrap_or_default();
    if requests.len() > MAX_REQUESTS {
        let fix = format!("send at most {MAX_REQUESTS}");
        return Err(FieldError::new("pod.requests", "has too many entries", fix));
    }
    check_name("pod.uid", &uid)?;
    given(claim.as_str()).into_iter().try_for_each(|claim| check_name("pod.claim", claim))?;
    requests.keys().try_for_each(|name| check_name("pod.requests", name))?;
    let requests = requests.into_iter().map(|(name, gpus)| (name, GpuMask(gpus))).collect();
    Ok(PodAssignment {
        allocation: AllocationId(one.allocation),
        epoch: epoch_from_proto(one.epoch),
        rank: one.rank,
        replaces: given(one.replaces),
        pod: Pod { uid, claim, requests },
    })
}

/// Agents use some of these names in the names of files and devices.
fn check_name(field: &str, name: &str) -> Result<(), FieldError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if (1..=NAME_BYTES).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    let fix = format!("use 1 to {NAME_BYTES} letters, digits, '-', '_' or '.'");
    Err(FieldError::new(field, "is not a valid Kubernetes name", fix))
}
