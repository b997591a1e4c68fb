//! The overall status of the cluster.

use rowen_api::v1::{ClusterStatus, Problem};
use schemars::JsonSchema;
use serde::Serialize;

/// An overview of the cluster: its replicas, workloads and GPU usage.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StatusView {
    /// The Rowen version of the replica that responded.
    pub version: String,
    /// The ID of the replica that responded.
    pub replica: u64,
    /// The members of the Raft group.
    pub replicas: Vec<StatusReplicaView>,
    /// The current Raft term.
    pub term: u64,
    /// The index of the last applied Raft log entry.
    pub applied_index: u64,
    /// The cluster's current time.
    pub unix_ms: u64,
    /// The hexadecimal hash of the state at `applied_index`. It is the same on every replica.
    pub state_hash: String,
    /// A counter that increases with each restore from a backup.
    pub incarnation: u64,
    /// The total number of GPUs.
    pub gpus: u32,
    /// Whether any agent simulates its GPUs.
    pub simulated: bool,
    /// The number of queued jobs.
    pub jobs_queued: u32,
    /// The number of running jobs.
    pub jobs_running: u32,
    /// The total number of evictions.
    pub evictions: u64,
    /// The breakdown of all GPU time.
    pub gpu_time: GpuTimeView,
    /// The GPU time by tenant, workload class and GPU model.
    pub usage: Vec<TenantUsageView>,
    /// The invariants that are violated. Empty in a healthy cluster.
    pub violations: Vec<String>,
    /// The maintenance actions that an operator must take.
    pub upkeep: Vec<String>,
    /// Everything that needs attention, including `upkeep`. Every replica returns the same list.
    pub problems: Vec<String>,
    /// The entries of `problems`, with their kinds.
    pub problem_details: Vec<ProblemView>,
    /// The number of times that the replica has synced its write-ahead log.
    pub wal_syncs: u64,
}

impl StatusView {
    /// Converts the protocol message.
    pub fn new(status: &ClusterStatus) -> StatusView {
        StatusView {
            version: status.version.clone(),
            replica: status.replica,
            replicas: status
                .replicas
                .iter()
                .map(|r| StatusReplicaView { id: r.id, addr: r.addr.clone(), leader: r.leader })
                .collect(),
            term: status.term,
            applied_index: status.applied,
            unix_ms: status.now_ms,
            state_hash: status.state_hash.clone(),
            incarnation: status.incarnation,
            gpus: status.gpus,
            simulated: status.simulated,
            jobs_queued: status.jobs_queued,
            jobs_running: status.jobs_running,
            evictions: status.evictions,
            gpu_time: GpuTimeView {
                gang_gpu_ms: status.gang_gpu_ms,
                filler_gpu_ms: status.filler_gpu_ms,
                idle_gpu_ms: status.idle_gpu_ms,
                down_gpu_ms: status.down_gpu_ms,
            },
            usage: status
                .usage
                .iter()
                .map(|line| TenantUsageView {
                    tenant: line.tenant.clone(),
                    class: line.class.clone(),
                    gpu_model: line.gpu_model.clone(),
                    gpu_ms: line.gpu_ms,
                })
                .collect(),
            violations: status.violations.clone(),
            upkeep: status.upkeep.clone(),
            problems: status.problems.clone(),
            problem_details: status
                .problem_details
                .iter()
                .cloned()
                .map(|Problem { kind, message, alert, runbook, .. }| ProblemView {
                    kind,
                    message,
                    alert,
                    runbook,
                })
                .collect(),
            wal_syncs: status.wal_syncs,
        }
    }
}

/// Something that needs an operator's attention.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ProblemView {
    /// A stable name, which is also a value of the `kind` label of the metric `rowen_problems`.
    pub kind: String,
    /// What is wrong, and what to do.
    pub message: String,
    /// The name of the Prometheus alert for this kind.
    pub alert: String,
    /// The section of the documentation that describes the fix.
    pub runbook: String,
}

/// A member of the Raft group.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StatusReplicaView {
    /// The replica's ID.
    pub id: u64,
    /// The replica's `host:port`.
    pub addr: String,
    /// Whether the replica is the leader.
    pub leader: bool,
}

/// The GPU time since each GPU was added. The four values add up to the total.
#[derive(Debug, Serialize, JsonSchema)]
pub struct GpuTimeView {
    /// The GPU time used by jobs.
    pub gang_gpu_ms: u64,
    /// The GPU time used by fillers.
    pub filler_gpu_ms: u64,
    /// The GPU time spent idle.
    pub idle_gpu_ms: u64,
    /// The GPU time spent out of service.
    pub down_gpu_ms: u64,
}

/// One tenant's usage of one GPU model.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TenantUsageView {
    /// The tenant's name.
    pub tenant: String,
    /// The workload class: `gang` (jobs) or `filler`.
    pub class: String,
    /// The GPU model.
    pub gpu_model: String,
    /// The GPU time used.
    pub gpu_ms: u64,
}
