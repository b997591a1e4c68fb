//! Fillers, which are preemptible inference deployments, and their instances.

use std::collections::BTreeMap;

use rowen_api::usual_settle_ms;
use rowen_api::v1::{
    CachedFile, Filler, FillerSpec, Instance, LabelRule, ListFillersResponse, Serve,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{ReasonView, ResourcesView, some, some_text};

/// A list of fillers.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FillerListView {
    /// The deployed fillers.
    pub fillers: Vec<FillerView>,
    /// The Raft log index of the state that was read.
    pub index: u64,
}

impl FillerListView {
    /// Converts the protocol message.
    pub fn new(list: &ListFillersResponse) -> FillerListView {
        let fillers = list.fillers.iter().map(FillerView::new).collect();
        FillerListView { fillers, index: list.index }
    }
}

/// A filler: a preemptible inference deployment that runs on idle GPUs.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FillerView {
    /// The filler's ID.
    pub id: u64,
    /// One of `active`, `draining` or `removing`.
    pub state: String,
    /// Why the filler has fewer instances than requested.
    pub reason: Option<String>,
    /// The machine-readable form of `reason`.
    pub why: Option<ReasonView>,
    /// The filler's current specification.
    pub spec: FillerSpecView,
    /// The filler's instances.
    pub instances: Vec<InstanceView>,
    /// The GPU time used so far.
    pub gpu_ms: u64,
    /// The number of instances that have been evicted.
    pub evictions: u64,
    /// The most recent failure of an instance since the filler was deployed.
    pub failure: Option<FailureView>,
    /// The rollout stage of the specification: `proven`, `fresh` (it has never served), `trial` (a rolling update is in
    /// progress) or `canary`.
    pub stage: String,
    /// The measured time that an instance takes to become ready.
    pub measured_warm_up_ms: Option<u64>,
    /// The number of instances that failed or stopped responding.
    pub restarts: u64,
    /// The number of instances that autoscaling requests. Null without autoscaling.
    pub wanted_instances: Option<u32>,
    /// The number of further instances that serve until other work wants their GPUs. Null if the filler keeps none warm.
    pub warm_instances: Option<u32>,
    /// The value of one GPU-hour that the filler's tokens earn, in millionths of a dollar. Null until it is measured.
    pub measured_value_micros_per_gpu_hour: Option<u64>,
    /// The secrets that have changed since a running instance read them.
    pub outdated_secrets: Vec<String>,
    /// The commit that each `hf://` source with a branch or a tag was resolved to.
    pub commits: BTreeMap<String, String>,
    /// Whether the last deployed revision failed and was rolled back automatically.
    pub rolled_back: bool,
}

impl FillerView {
    /// Converts the protocol message.
    pub fn new(filler: &Filler) -> FillerView {
        FillerView {
            id: filler.id,
            state: filler.state.clone(),
            reason: some_text(&filler.reason),
            why: ReasonView::new(filler.why.as_ref()),
            spec: FillerSpecView::new(filler.spec.as_ref().unwrap_or(&FillerSpec::default())),
            instances: filler.instances.iter().map(InstanceView::new).collect(),
            gpu_ms: filler.gpu_ms,
            evictions: filler.evictions,
            stage: filler.stage.clone(),
            measured_warm_up_ms: filler.measured_warm_up_ms,
            restarts: filler.restarts,
            wanted_instances: filler.wanted_instances,
            warm_instances: filler.warm_instances,
            measured_value_micros_per_gpu_hour: filler.measured_value_micros,
            outdated_secrets: filler.outdated_secrets.clone(),
            commits: filler.commits.clone(),
            rolled_back: filler.rolled_back,
            failure: filler.failure.as_ref().map(|failure| FailureView {
                instance: failure.instance,
                node: failure.node.clone(),
                exit_code: failure.exit_code,
                message: some_text(&failure.message),
                at_unix_ms: failure.at_ms,
                in_a_row: failure.in_a_row,
                next_unix_ms: failure.next_ms,
            }),
        }
    }
}

/// The failure of a filler instance.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FailureView {
    /// The instance number.
    pub instance: u64,
    /// The node that the instance ran on.
    pub node: String,
    /// The exit code, or 128 plus the number of the signal that killed the instance.
    pub exit_code: i32,
    /// A description of the failure.
    pub message: Option<String>,
    /// When the instance failed.
    pub at_unix_ms: u64,
    /// The number of consecutive failures.
    pub in_a_row: u32,
    /// The earliest time at which another instance starts.
    pub next_unix_ms: u64,
}

/// A filler's specification.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FillerSpecView {
    /// The filler's name.
    pub name: String,
    /// The tenant that the filler belongs to.
    pub tenant: String,
    /// The name of the model that the filler serves. It is only a label.
    pub model: Option<String>,
    /// The number of workers of each instance. Omitted if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u32")]
    pub workers: Option<u32>,
    /// The workers of an instance are inside one domain of this level. Omitted if there is one worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub required_level: Option<String>,
    /// The resources of each worker of an instance.
    pub resources: ResourcesView,
    /// The minimum number of instances.
    pub min_instances: u32,
    /// The maximum number of instances.
    pub max_instances: u32,
    /// The value of one GPU-hour, in millionths of a dollar.
    pub value_micros_per_gpu_hour: u64,
    /// The expected time that an instance takes to become ready.
    pub warm_up_ms: u64,
    /// The grace period before an evicted instance is killed.
    pub notice_ms: u64,
    /// The drain delay: the time between an instance's removal from the endpoints and SIGTERM.
    pub withdraw_ms: u64,
    /// How long a GPU must have been free of jobs before an instance starts on it.
    pub settle_ms: u64,
    /// After this many evictions in an hour, only `min_instances` are started. Null if there is no limit.
    pub evictions_per_h: Option<u64>,
    /// The readiness probe.
    pub readiness: Option<ProbeView>,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// The environment variables that the filler sets.
    pub env: BTreeMap<String, String>,
    /// The working directory.
    pub working_dir: Option<String>,
    /// The container image. Omitted if the instances do not run in a container.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub container: Option<String>,
    /// Whether `RANK` and related variables are set. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ranks: bool,
    /// The queue whose guarantee protects `min_instances` from eviction. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub queue: Option<String>,
    /// The topology level or kind of failure domain across which `min_instances` are spread. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub spread: Option<String>,
    /// Rules that the labels of every node must satisfy. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub node_labels: Vec<LabelRule>,
    /// The files that are cached on the node before an instance starts. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cache: Vec<CachedFile>,
    /// The name of the secret for each environment variable. Omitted if there are none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, String>,
    /// How gateways serve the filler's model. Omitted if they do not serve it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Serve")]
    pub serve: Option<Serve>,
}

impl FillerSpecView {
    /// Converts the protocol message.
    pub fn new(spec: &FillerSpec) -> FillerSpecView {
        FillerSpecView {
            name: spec.name.clone(),
            tenant: spec.tenant.clone(),
            model: some_text(&spec.model),
            resources: ResourcesView::new(spec.resources.as_ref()),
            min_instances: spec.min_instances,
            max_instances: spec.max_instances,
            value_micros_per_gpu_hour: spec.value_micros,
            warm_up_ms: spec.warm_up_ms,
            notice_ms: spec.notice_ms,
            withdraw_ms: spec.withdraw_ms,
            settle_ms: spec.settle_ms.unwrap_or(usual_settle_ms(spec.warm_up_ms)),
            evictions_per_h: some(spec.evictions_per_h.into()),
            readiness: spec.readiness.as_ref().map(|probe| ProbeView {
                http_path: some_text(&probe.http_path),
                port: some(probe.port.into()),
                period_ms: probe.period_ms,
                exec: probe.exec.clone(),
                failures: some(probe.failures.into()),
                timeout_ms: some(probe.timeout_ms),
                replace_after_ms: some(probe.replace_after_ms),
                start_limit_ms: some(probe.start_limit_ms),
            }),
            command: spec.command.clone(),
            env: spec.env.clone(),
            working_dir: some_text(&spec.working_dir),
            container: some_text(&spec.container),
            ranks: spec.ranks,
            workers: (spec.workers > 1).then_some(spec.workers),
            required_level: some_text(&spec.required_level).filter(|_| spec.workers > 1),
            queue: some_text(&spec.queue),
            spread: some_text(&spec.spread),
            node_labels: spec.node_labels.clone(),
            cache: spec.cache.clone(),
            secrets: spec.secrets.clone(),
            serve: spec.serve.clone(),
        }
    }
}

/// A readiness probe.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ProbeView {
    /// The path of an HTTP GET request. A 2xx status means that the instance is ready.
    pub http_path: Option<String>,
    /// The port to probe. Null for the port in `ROWEN_PORT`.
    pub port: Option<u64>,
    /// The interval between probes, or 0 for the default.
    pub period_ms: u64,
    /// A command to run instead of a network probe. Exit code 0 means that the instance is ready.
    pub exec: Vec<String>,
    /// The number of consecutive failures that remove an instance from the endpoints. Omitted for the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub failures: Option<u64>,
    /// The timeout of one probe. Omitted for the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub timeout_ms: Option<u64>,
    /// How long an instance may be unready before it is replaced. Omitted for the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub replace_after_ms: Option<u64>,
    /// How long a new instance may take to become ready before it is replaced. Omitted for the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub start_limit_ms: Option<u64>,
}

/// One instance of a filler.
#[derive(Debug, Serialize, JsonSchema)]
pub struct InstanceView {
    /// The instance number.
    pub id: u64,
    /// The node of each worker, by rank. Omitted if the instance has one worker.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub worker_nodes: Vec<String>,
    /// The node of worker 0, which has the instance's endpoint.
    pub node: Option<String>,
    /// The indexes of the instance's GPUs on that node.
    pub gpus: Vec<u32>,
    /// One of `pending`, `warming`, `ready`, `unready` or `draining`.
    pub state: String,
    /// When the instance entered its state.
    pub since_unix_ms: u64,
    /// When an instance that is stopping will be killed.
    pub deadline_unix_ms: Option<u64>,
    /// Why the instance is in its state.
    pub reason: Option<String>,
    /// The `host:port` of a ready instance.
    pub address: Option<String>,
    /// Whether a queue's guarantee protects the instance from eviction.
    pub guaranteed: bool,
}

impl InstanceView {
    fn new(instance: &Instance) -> InstanceView {
        InstanceView {
            id: instance.id,
            worker_nodes: instance.worker_nodes.clone(),
            node: some_text(&instance.node),
            gpus: instance.gpus.clone(),
            state: instance.state.clone(),
            since_unix_ms: instance.since_ms,
            deadline_unix_ms: some(instance.deadline_ms),
            reason: some_text(&instance.reason),
            address: some_text(&instance.address),
            guaranteed: instance.guaranteed,
        }
    }
}
