//! The scheduler's explanations: where a job would run, and why a job is waiting.

use rowen_api::v1::{
    LeaseChange, LevelReason, MessagePartKind, PlanJobResponse, Victim, WhyJobResponse,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{JobSpecView, OwnerView, ReasonView, TaskView, job_state, some, some_text, words};

/// The placement that a job would get if it were submitted now.
#[derive(Debug, Serialize, JsonSchema)]
pub struct PlanView {
    /// Whether the job would start immediately, without evicting anything.
    pub fits_now: bool,
    /// Whether the job would start after other workloads have vacated its GPUs.
    pub fits_by_eviction: bool,
    /// Why the job would not start.
    pub reason: Option<String>,
    /// The machine-readable form of `reason`.
    pub why: Option<ReasonView>,
    /// The smallest topology domain that would contain the job, for example `block b1`.
    pub span: Option<String>,
    /// The maximum delay before the start, which is the longest grace period among the victims. Null if the job does
    /// not fit.
    pub start_in_ms: Option<u64>,
    /// The expected start time, based on the time limits of other jobs.
    pub planned_start_unix_ms: Option<u64>,
    /// The placement of each worker, ordered by rank.
    pub tasks: Vec<TaskView>,
    /// The spare nodes that would be reserved. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spare_nodes: Vec<String>,
    /// The allocations that would be evicted.
    pub victims: Vec<VictimView>,
    /// The spot leases that would be reclaimed. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub leases: Vec<LeaseChange>,
    /// When a future lease would preempt the job. Omitted if no lease would.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub preempted_unix_ms: Option<u64>,
    /// The Raft log index of the state that was read.
    pub index: u64,
    /// The job that was planned.
    pub spec: JobSpecView,
}

impl PlanView {
    /// Converts the plan for the job that `spec` describes.
    pub fn new(plan: &PlanJobResponse, spec: JobSpecView) -> PlanView {
        let victim = |victim: &Victim| {
            let owner = victim.owner.clone().unwrap_or_default();
            VictimView {
                owner: OwnerView::new(&owner, &plan.job_labels),
                node: victim.node.clone(),
                gpus: victim.gpus.clone(),
                all_nodes: victim.all_nodes.clone(),
                all_gpus: victim.all_gpus.into(),
                gpu_milli: some(victim.gpu_milli.into()),
                notice_ms: victim.notice_ms,
            }
        };
        let fits = plan.fits_now || plan.fits_by_eviction;
        PlanView {
            fits_now: plan.fits_now,
            fits_by_eviction: plan.fits_by_eviction,
            reason: some_text(&plan.reason),
            why: ReasonView::new(plan.why.as_ref()),
            span: some_text(&plan.span),
            start_in_ms: fits.then_some(plan.start_in_ms),
            planned_start_unix_ms: plan.planned_start_ms,
            tasks: plan.tasks.iter().map(TaskView::new).collect(),
            spare_nodes: plan.spare_nodes.clone(),
            victims: plan.victims.iter().map(victim).collect(),
            leases: plan.leases.clone(),
            preempted_unix_ms: plan.preempted_unix_ms,
            index: plan.index,
            spec,
        }
    }

    /// Whether the job would start, either immediately or after evictions.
    pub fn fits(&self) -> bool {
        self.fits_now || self.fits_by_eviction
    }
}

/// An allocation that would be evicted.
#[derive(Debug, Serialize, JsonSchema)]
pub struct VictimView {
    /// The job or filler instance that has the allocation.
    pub owner: OwnerView,
    /// The node of the first worker.
    pub node: String,
    /// The GPU indexes of the first worker.
    pub gpus: Vec<u32>,
    /// The node of each worker.
    pub all_nodes: Vec<String>,
    /// The number of GPUs of all workers.
    pub all_gpus: u64,
    /// The allocated fraction of a shared GPU, in thousandths. Null for whole GPUs.
    pub gpu_milli: Option<u64>,
    /// The allocation's grace period.
    pub notice_ms: u64,
}

/// An explanation of a job's state, and in particular of why it is waiting.
#[derive(Debug, Serialize, JsonSchema)]
pub struct WhyView {
    /// The job ID.
    pub id: u64,
    /// The job's state.
    pub state: &'static str,
    /// The explanation in one sentence.
    pub summary: String,
    /// The constraint that prevents the job from starting.
    pub binding_constraint: Option<String>,
    /// The stable code of `binding_constraint`.
    pub binding_code: Option<String>,
    /// The machine-readable form of `summary`.
    pub why: Option<ReasonView>,
    /// The job's position in the queue, where 1 is next. Null if the job is not queued.
    pub queue_position: Option<u64>,
    /// The number of queued jobs.
    pub queue_length: u32,
    /// The result of the search at each topology level.
    pub levels: Vec<WhyLevelView>,
    /// The smallest change that would let the job start.
    pub cheapest_change: Option<String>,
    /// The expected start time. Null if it is not known.
    pub start_estimate_unix_ms: Option<u64>,
    /// The Raft log index of the scheduling decision, or 0 if there is none.
    pub decided_index: u64,
    /// Unreachable nodes on which an attempt of the job may still be running. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub awaited_nodes: Vec<String>,
    /// If the job waits after a restore, the time until that wait ends, provided that `awaited_nodes` have reported. Omitted otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub restore_wait_ms: Option<u64>,
    /// Unreachable nodes on which the job's tasks may still be running because of its tolerance. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tolerated_nodes: Vec<String>,
    /// The tolerance of the current attempt, after the cluster's default and the queue's limit. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub tolerance_ms: Option<u64>,
}

impl WhyView {
    /// Converts the protocol message.
    pub fn new(why: &WhyJobResponse) -> WhyView {
        let level = |level: &LevelReason| WhyLevelView {
            level: level.level.clone(),
            domains_considered: level.considered,
            domains_large_enough: level.could_if_empty,
            nearest: some_text(&level.nearest),
            nearest_lacks_gpus: level.nearest_lacks_gpus,
            bound_by: some_text(&level.bound_by),
        };
        let parts = why.why.iter().flat_map(|reason| &reason.parts);
        let durations = parts.filter(|part| part.kind() == MessagePartKind::Duration);
        let summary = durations.fold(why.summary.clone(), |text, part| {
            text.replacen(&part.text, &words::span(part.duration_ms), 1)
        });
        WhyView {
            id: why.id,
            state: job_state(why.state()),
            summary,
            binding_constraint: some_text(&why.binding_constraint),
            binding_code: some_text(&why.binding_code),
            why: ReasonView::new(why.why.as_ref()),
            queue_position: some(why.queue_position.into()),
            queue_length: why.queue_length,
            levels: why.levels.iter().map(level).collect(),
            cheapest_change: some_text(&why.cheapest_change),
            start_estimate_unix_ms: why.start_estimate_ms,
            decided_index: why.decided_index,
            awaited_nodes: why.awaited_nodes.clone(),
            restore_wait_ms: why.restore_wait_ms,
            tolerated_nodes: why.tolerated_nodes.clone(),
            tolerance_ms: crate::some(why.tolerance_ms),
        }
    }
}

/// The result of searching for a placement at one topology level.
#[derive(Debug, Serialize, JsonSchema)]
pub struct WhyLevelView {
    /// The topology level.
    pub level: String,
    /// The number of domains that were examined.
    pub domains_considered: u32,
    /// The number of domains that could contain the job if they were empty.
    pub domains_large_enough: u32,
    /// The domain that lacks the fewest GPUs.
    pub nearest: Option<String>,
    /// The number of GPUs that `nearest` lacks.
    pub nearest_lacks_gpus: u32,
    /// The constraint that rules out most of the domains.
    pub bound_by: Option<String>,
}
