//! Converts between protocol types (`rowen_api`) and state types (`rowen_state`). The types are deliberately separate,
//! so that each can change independently. The suffixes `_to_proto` and `_from_proto` indicate a function's direction.

mod access;
mod agent;
mod briefing;
pub(crate) mod cache;
mod calendar;
pub(crate) mod care;
mod cluster;
mod control;
mod filler;
mod health;
mod hosting;
mod job;
mod job_state;
mod lease_access;
pub(crate) mod limits;
mod market;
mod node;
mod plan;
pub(crate) mod pods;
mod ports;
mod queue;
mod quote;
mod reason;
mod roles;
pub(crate) mod sources;
mod step;
mod step_usage;
pub(crate) mod team;
pub(crate) mod unix_user;

pub(crate) use cluster::cluster_defaults;
pub(crate) use job::{apply_defaults, tolerance_ms};
pub use job_state::job_state_to_proto;
pub use queue::{queue_spec_from_proto, queue_spec_to_proto};
pub(crate) use roles::{replica_states, role_variables};
pub use rowen_convert::{
    condition_from_proto, fabric_from_proto, fabric_to_proto, filler_spec_from_proto,
    job_spec_from_proto,
};

pub(crate) use access::{binding_to_proto, token_to_proto, witness_request, witnessed_from_proto};
pub(crate) use agent::{
    checkpoint, desired, hints, is_for_buyer, node_report, rendezvous, secrets_of, task_report,
};
pub(crate) use briefing::{briefing, deadlines, witness_set_id};
pub(crate) use calendar::{
    check_inventory_request, inventory_to_proto, reservation_spec_from_proto, reservation_to_proto,
};
pub(crate) use cluster::{
    changed_timing, cluster_to_proto, job_counts, replicas_to_proto, site_settings,
    timing_from_proto, timing_to_proto,
};
pub(crate) use control::{change_from_proto, usage_to_proto};
pub(crate) use filler::{endpoint, filler_to_proto, instance_state, routable, withdrawal_ms};
pub(crate) use health::{finishing_gpus, gpu_reports, health_to_proto, part_reports};
pub(crate) use hosting::{
    budget_to_proto, key_change_from_proto, key_to_proto, limits_from_proto, limits_to_proto,
    report_from_proto, token_price_from_proto, token_price_to_proto,
};
pub(crate) use job::{job_outline, job_spec_to_proto, job_to_proto};
pub(crate) use market::{
    buyer_to_proto, changed_rules, changed_token_limits, host_key, invoice_to_proto,
    lease_to_proto, leased_nodes, money, price_from_proto, price_to_proto, rules_to_proto,
    token_limits_to_proto,
};
pub(crate) use node::{node_to_proto, occupancy, refresh_health};
pub(crate) use plan::{dry_run_to_proto, explanation_to_proto, what_if_to_proto};
pub(crate) use ports::Rails;
pub(crate) use queue::{effective_policy, queue_policy_to_proto, queues_to_proto};
pub(crate) use quote::{inquiry_from_proto, offers_to_proto, order_from_proto, quote_to_proto};
pub(crate) use reason::{parts_to_proto, reason_to_proto};
pub(crate) use rowen_convert::given;
pub(crate) use step::{session_from_proto, session_to_proto, step_spec, step_to_proto};
pub(crate) use step_usage::{step_usage_from_proto, step_usage_to_proto};

use std::collections::BTreeMap;

use rowen_api::v1;
use rowen_state::{
    Cluster,
    messages::{Reader, Words},
    model::{AllocationId, Epoch, FieldError, GpuMask, JobId, NodeId, RequestId},
    scheduler::{
        jobs::Resources,
        nodes::{Allocation, Owner},
    },
};

/// Longest id of a client, in bytes.
const CLIENT_BYTES: usize = 64;

/// Checks the id of a request. `None`: the client sends none, because it need not be able to try again safely.
pub(crate) fn request_id(request: Option<v1::RequestId>) -> Result<Option<RequestId>, FieldError> {
    let Some(request) = request else { return Ok(None) };
    if request.client.is_empty() || request.client.len() > CLIENT_BYTES {
        return Err(FieldError::new(
            "request.client",
            format!("has {} bytes", request.client.len()),
            format!("use 1 to {CLIENT_BYTES} bytes"),
        ));
    }
    if request.client.contains(char::is_control) {
        let problem = "contains a control character";
        return Err(FieldError::new("request.client", problem, "use letters and digits"));
    }
    if request.seq == 0 {
        return Err(FieldError::new("request.seq", "is 0", "number a client's requests from 1"));
    }
    Ok(Some(RequestId { client: request.client, seq: request.seq }))
}

/// The opposite of [`given`].
fn on_wire<T: Default>(value: Option<T>) -> T {
    value.unwrap_or_default()
}

/// The name of a node, or an empty text if the node has gone.
pub(crate) fn node_name(cluster: &Cluster, id: NodeId) -> String {
    cluster.nodes().get(id).map(|node| node.name.clone()).unwrap_or_default()
}

fn ordinals(mask: GpuMask) -> Vec<u32> {
    mask.iter().collect()
}

/// Spells GPU models as the fabric does, so that `h100` finds the nodes with `H100`.
pub(crate) fn spell_models<'a>(
    cluster: &Cluster,
    resources: Option<&'a mut v1::Resources>,
    models: impl IntoIterator<Item = &'a mut String>,
) {
    for model in models.into_iter().chain(resources.map(|resources| &mut resources.gpu_model)) {
        if let Some(spelled) = cluster.index().model_spelled(model) {
            *model = spelled.to_owned();
        }
    }
}

/// Applies [`spell_models`] to a job and its roles.
pub(crate) fn spell_job_models(cluster: &Cluster, spec: &mut v1::JobSpec) {
    spell_models(cluster, spec.resources.as_mut(), &mut spec.gpu_models);
    for replica in spec.roles.iter_mut().flat_map(|role| &mut role.replica) {
        spell_models(cluster, replica.resources.as_mut(), &mut replica.gpu_models);
    }
}

fn resources_to_proto(resources: &Resources) -> v1::Resources {
    v1::Resources {
        gpus: resources.gpus,
        gpu_model: resources.gpu_model.clone().unwrap_or_default(),
        cpus: resources.cpus,
        memory_mib: resources.memory_mib,
        gpu_milli: on_wire(resources.gpu_milli),
    }
}

pub(crate) fn epoch_to_proto(epoch: Epoch) -> v1::Epoch {
    v1::Epoch { incarnation: epoch.incarnation, index: epoch.index }
}

pub(crate) fn epoch_from_proto(epoch: Option<v1::Epoch>) -> Epoch {
    let epoch = epoch.unwrap_or_default();
    Epoch { incarnation: epoch.incarnation, index: epoch.index }
}

/// The job or the filler that has an allocation, with its name.
pub(crate) fn owner_to_proto(cluster: &Cluster, allocation: &Allocation) -> v1::Owner {
    match allocation.owner {
        Owner::Gang { job, attempt } => v1::Owner {
            kind: v1::OwnerKind::Job.into(),
            id: job.0,
            name: cluster.jobs().get(job).map(|job| job.spec.name.clone()).unwrap_or_default(),
            part: attempt.into(),
        },
        Owner::Instance { filler, number } => v1::Owner {
            kind: v1::OwnerKind::Filler.into(),
            id: filler.0,
            name: cluster
                .fillers()
                .get(filler)
                .map(|filler| filler.spec.name.clone())
                .unwrap_or_default(),
            part: number,
        },
    }
}

/// A job for which GPUs are being cleared, as the owner that it will be.
fn holder_to_proto(cluster: &Cluster, job: JobId) -> v1::Owner {
    let row = cluster.jobs().get(job);
    v1::Owner {
        kind: v1::OwnerKind::Job.into(),
        id: job.0,
        name: row.map(|job| job.spec.name.clone()).unwrap_or_default(),
        part: row.map_or(0, |job| u64::from(job.attempt) + 1),
    }
}

/// The names of the array tasks and replicas among these jobs and the owners of these allocations, by ID.
pub(crate) fn job_labels(
    cluster: &Cluster,
    allocations: impl IntoIterator<Item = AllocationId>,
    jobs: impl IntoIterator<Item = JobId>,
) -> BTreeMap<u64, String> {
    let owners =
        allocations.into_iter().filter_map(|id| match cluster.allocations().get(id)?.owner {
            Owner::Gang { job, .. } => Some(job),
            Owner::Instance { .. } => None,
        });
    let rows = owners.chain(jobs).filter_map(|id| cluster.jobs().get(id));
    let words = Words::new(cluster, Reader::Everything);
    rows.filter(|job| job.task_of.is_some()).map(|job| (job.id.0, words.label(job))).collect()
}
