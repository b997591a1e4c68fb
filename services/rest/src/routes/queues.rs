//! Lists, creates, changes and removes queues.

use rowen_api::v1;
use rowen_views::{QueueChangedView, QueueListView, QueueView};
use schemars::JsonSchema;
use serde::Deserialize;
use tonic::Status;

use crate::{
    api::Api,
    call::Call,
    error::{Error, Result},
    input::{Empty, Json, duration_ms, parsed, present, without_defaults},
    page::{Linked, Page, Paged, page},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Queues";
    api.add("GET /v1/queues", "List queues", list_queues);
    api.add("GET /v1/queues/{name}", "Show a queue", get_queue);
    api.add("PATCH /v1/queues/{name}", "Create a queue, or change its settings", set_queue);
    api.add("DELETE /v1/queues/{name}", "Remove a queue that has no jobs", remove_queue);
}

async fn fetch(call: &Call) -> Result<v1::ListQueuesResponse> {
    Ok(call.queues().list_queues(v1::ListQueuesRequest {}).await?.into_inner())
}

async fn list_queues(
    call: Call,
    Paged(position, _): Paged<Empty>,
    (): (),
) -> Result<Linked<Page<QueueListView>>> {
    let mut list = QueueListView::new(&fetch(&call).await?);
    let next = position.select(&mut list.queues, |queue| queue.name.clone(), |_| true)?;
    Ok(page(list, next))
}

async fn get_queue(call: Call, (): (), (): ()) -> Result<Json<QueueView>> {
    let queues = QueueListView::new(&fetch(&call).await?).queues;
    let found = queues.into_iter().find(|queue| queue.name == call.name);
    Ok(Json(found.ok_or_else(|| Status::not_found(format!("there is no queue {}", call.name)))?))
}

/// Settings of a queue. Omitted settings keep their values, and null removes a setting.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(transform = without_defaults)]
struct QueueRequest {
    /// The parent queue.
    #[serde(deserialize_with = "present")]
    parent: Option<Option<String>>,
    /// Accept only this tenant's jobs.
    #[serde(deserialize_with = "present")]
    tenant: Option<Option<String>>,
    /// Run jobs only on nodes with these labels, for example `site=fra`, `zone=a|b` or `ssd`.
    #[serde(deserialize_with = "present")]
    nodes: Option<Option<Vec<String>>>,
    /// The number of guaranteed GPUs.
    #[serde(deserialize_with = "present")]
    guarantee_gpus: Option<Option<u64>>,
    /// Guaranteed topology domains, for example `2xnvlink` or `1xblock:16`.
    #[serde(deserialize_with = "present")]
    guaranteed_shapes: Option<Option<Vec<String>>>,
    /// The maximum number of GPUs that the queue's jobs may use.
    #[serde(deserialize_with = "present")]
    limit_gpus: Option<Option<u64>>,
    /// Guarantees and limits for GPU models. The list replaces the previous one.
    #[serde(deserialize_with = "present")]
    by_model: Option<Option<Vec<ModelQuota>>>,
    /// The number of unused guaranteed GPUs that other queues may borrow. The default is all.
    #[serde(deserialize_with = "present")]
    lend_gpus: Option<Option<u64>>,
    /// The fair-share weight. The default is 1.
    #[serde(deserialize_with = "present")]
    weight: Option<Option<u32>>,
    /// The order of jobs with equal priority: `fifo` (the default) or `shortest`.
    #[serde(deserialize_with = "present")]
    order: Option<Option<String>>,
    /// Whether jobs may preempt other jobs in this queue.
    #[serde(deserialize_with = "present")]
    preempts: Option<Option<bool>>,
    /// The highest priority that users may set.
    #[serde(deserialize_with = "present")]
    max_priority: Option<Option<u32>>,
    /// The maximum number of GPUs per user.
    #[serde(deserialize_with = "present")]
    user_limit_gpus: Option<Option<u64>>,
    /// How long a job runs before another job may preempt it, for example `10m`.
    #[serde(deserialize_with = "present")]
    min_run: Option<Option<String>>,
    /// The longest tolerance that a job may request, for example `60s`.
    #[serde(deserialize_with = "present")]
    max_tolerance: Option<Option<String>>,
    /// The value of a GPU-hour of the queue's extra replicas in dollars, for example `2.50`. Null selects the parent's.
    #[serde(deserialize_with = "present")]
    replica_value: Option<Option<String>>,
    /// The longest time limit that a job may request, for example `2d`.
    #[serde(deserialize_with = "present")]
    max_time: Option<Option<String>>,
    /// The time limit of a job that has none. The default is `max_time`.
    #[serde(deserialize_with = "present")]
    default_time: Option<Option<String>>,
    /// The CPUs per GPU for a job that requests no CPUs.
    #[serde(deserialize_with = "present")]
    default_cpus_per_gpu: Option<Option<u32>>,
    /// The memory per GPU for a job that requests GPUs but no memory, for example `64GiB`.
    #[serde(deserialize_with = "present")]
    default_mem_per_gpu: Option<Option<String>>,
    /// The memory per worker for a job that requests none, unless the default per GPU applies.
    #[serde(deserialize_with = "present")]
    default_mem_per_node: Option<Option<String>>,
    /// The memory per CPU for a job that requests none, unless another memory default applies.
    #[serde(deserialize_with = "present")]
    default_mem_per_cpu: Option<Option<String>>,
    /// Accept only the jobs of these tenants. The list replaces the previous one.
    #[serde(deserialize_with = "present")]
    allow_accounts: Option<Option<Vec<String>>>,
    /// Reject the jobs with these tenants or accounting labels. The list replaces the previous one.
    #[serde(deserialize_with = "present")]
    deny_accounts: Option<Option<Vec<String>>>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ModelQuota {
    /// The GPU model.
    gpu_model: String,
    /// The number of guaranteed GPUs of this model.
    #[serde(default)]
    guarantee_gpus: u64,
    /// The maximum number of GPUs of this model.
    limit_gpus: Option<u64>,
}

impl QueueRequest {
    fn apply(self, spec: &mut v1::QueueSpec) -> Result<()> {
        fn set<T: Default>(field: &mut T, value: Option<Option<T>>) {
            if let Some(value) = value {
                *field = value.unwrap_or_default();
            }
        }
        set(&mut spec.parent, self.parent);
        set(&mut spec.tenant, self.tenant);
        set(&mut spec.weight, self.weight);
        set(&mut spec.order, self.order);
        set(&mut spec.preempts, self.preempts);
        spec.lend_gpus = self.lend_gpus.unwrap_or(spec.lend_gpus);
        spec.max_priority = self.max_priority.unwrap_or(spec.max_priority);
        spec.user_limit_gpus = self.user_limit_gpus.unwrap_or(spec.user_limit_gpus);
        let quota = spec.quota.get_or_insert_default();
        set(&mut quota.guarantee_gpus, self.guarantee_gpus);
        quota.limit_gpus = self.limit_gpus.unwrap_or(quota.limit_gpus);
        if let Some(rules) = self.nodes {
            spec.labels = rules.iter().flatten().map(|rule| rowen_spec::label_rule(rule)).collect();
        }
        if let Some(shapes) = self.guaranteed_shapes {
            let shapes =
                shapes.iter().flatten().filter_map(|shape| rowen_spec::shape(shape).transpose());
            let shapes = shapes
                .map(|shape| shape.map_err(|problem| Error::invalid("guaranteed_shapes", problem)));
            spec.shapes = shapes.collect::<Result<_>>()?;
        }
        if let Some(quotas) = self.by_model {
            let quota = |ModelQuota { gpu_model, guarantee_gpus, limit_gpus }| v1::Quota {
                gpu_model,
                guarantee_gpus,
                limit_gpus,
            };
            spec.by_model = quotas.into_iter().flatten().map(quota).collect();
        }
        if let Some(value) = self.replica_value {
            let micros =
                crate::input::parsed("replica_value", value.as_deref(), rowen_spec::dollars)?;
            spec.replica_value = Some(v1::ReplicaValue { micros });
        }
        if let Some(limit) = self.max_tolerance {
            spec.max_tolerance_ms = Some(duration_ms("max_tolerance", limit.as_deref())?);
        }
        if let Some(min_run) = self.min_run {
            spec.min_run_ms = duration_ms("min_run", min_run.as_deref())?;
        }
        let policy = spec.policy.get_or_insert_default();
        set(&mut policy.default_cpus_per_gpu, self.default_cpus_per_gpu);
        set(&mut policy.allow_accounts, self.allow_accounts);
        set(&mut policy.deny_accounts, self.deny_accounts);
        for (field, ms, text) in [
            ("max_time", &mut policy.max_time_ms, self.max_time),
            ("default_time", &mut policy.default_time_ms, self.default_time),
        ] {
            let Some(text) = text else { continue };
            *ms = duration_ms(field, text.as_deref())?;
        }
        for (field, mib, text) in [
            (
                "default_mem_per_gpu",
                &mut policy.default_memory_per_gpu_mib,
                self.default_mem_per_gpu,
            ),
            (
                "default_mem_per_node",
                &mut policy.default_memory_per_node_mib,
                self.default_mem_per_node,
            ),
            (
                "default_mem_per_cpu",
                &mut policy.default_memory_per_cpu_mib,
                self.default_mem_per_cpu,
            ),
        ] {
            let Some(text) = text else { continue };
            *mib = parsed(field, text.as_deref(), rowen_spec::size_bytes)?.unwrap_or(0) >> 20;
        }
        Ok(())
    }
}

async fn set_queue(
    call: Call,
    (): (),
    Json(body): Json<QueueRequest>,
) -> Result<Json<QueueChangedView>> {
    let mut specs = fetch(&call).await?.queues.into_iter().filter_map(|queue| queue.spec);
    let mut spec = specs.find(|spec| spec.name == call.name).unwrap_or_default();
    spec.name.clone_from(&call.name);
    body.apply(&mut spec)?;
    let request = v1::SetQueueRequest { request: call.request.clone(), spec: Some(spec) };
    let index = call.queues().set_queue(request).await?.get_ref().index;
    Ok(Json(QueueChangedView::new(call.name, index)))
}

async fn remove_queue(call: Call, (): (), (): ()) -> Result<Json<QueueChangedView>> {
    let request = v1::RemoveQueueRequest { request: call.request.clone(), name: call.name.clone() };
    let index = call.queues().remove_queue(request).await?.get_ref().index;
    Ok(Json(QueueChangedView::new(call.name, index)))
}
