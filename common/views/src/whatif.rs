//! The simulated effects of changes that have not been made.

use rowen_api::v1::{LeaseChange, WhatIfFiller, WhatIfJob, WhatIfResponse};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{ReasonView, some_text};

/// The simulated effects of a list of changes. The cluster itself is not changed.
#[derive(Debug, Serialize, JsonSchema)]
pub struct WhatIfView {
    /// The jobs that would be affected.
    pub jobs: Vec<WhatIfJobView>,
    /// The fillers that would be affected.
    pub fillers: Vec<WhatIfFillerView>,
    /// The leases that would lose GPUs. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub leases: Vec<LeaseChange>,
    /// The nodes that would be drained.
    pub drained: Vec<String>,
    /// The number of idle GPUs before the changes.
    pub idle_before_gpus: u32,
    /// The number of idle GPUs after the changes.
    pub idle_after_gpus: u32,
    /// The Raft log index of the state that was read.
    pub index: u64,
    /// Whether the result is incomplete because the simulation reached its limit of scheduling decisions.
    pub open: bool,
}

impl WhatIfView {
    /// Converts the protocol message.
    pub fn new(answer: &WhatIfResponse) -> WhatIfView {
        WhatIfView {
            jobs: answer.jobs.iter().map(WhatIfJobView::new).collect(),
            fillers: answer.fillers.iter().map(WhatIfFillerView::new).collect(),
            leases: answer.leases.clone(),
            drained: answer.drained.clone(),
            idle_before_gpus: answer.idle_before_gpus,
            idle_after_gpus: answer.idle_after_gpus,
            index: answer.index,
            open: answer.open,
        }
    }
}

/// The simulated effect on one job.
#[derive(Debug, Serialize, JsonSchema)]
pub struct WhatIfJobView {
    /// The job ID.
    pub id: u64,
    /// The ID as users write it, such as `12` or `12_3`, or `new` if the job does not exist yet.
    pub label: String,
    /// The job's name.
    pub name: String,
    /// Whether one of the changes submits the job.
    pub new: bool,
    /// One of `starts`, `moves`, `requeues`, `waits` or `ends`.
    pub becomes: String,
    /// Why the job would be affected.
    pub reason: Option<String>,
    /// The machine-readable reason for the job's final state.
    pub why: Option<ReasonView>,
    /// The nodes that the job would run on.
    pub nodes: Vec<String>,
    /// The smallest topology domain that would contain the job, for example `block b1`.
    pub span: Option<String>,
    /// The maximum delay before the job would start or move. Null if it would have no allocation.
    pub after_ms: Option<u64>,
    /// The number of GPUs of the job.
    pub gpus: u32,
}

impl WhatIfJobView {
    fn new(job: &WhatIfJob) -> WhatIfJobView {
        WhatIfJobView {
            id: job.id,
            label: job.label.clone(),
            name: job.name.clone(),
            new: job.new,
            becomes: job.becomes.clone(),
            reason: some_text(&job.reason),
            why: ReasonView::new(job.why.as_ref()),
            nodes: job.nodes.clone(),
            span: some_text(&job.span),
            after_ms: (!job.nodes.is_empty()).then_some(job.after_ms),
            gpus: job.gpus,
        }
    }
}

/// The simulated effect on one filler.
#[derive(Debug, Serialize, JsonSchema)]
pub struct WhatIfFillerView {
    /// The filler's name.
    pub name: String,
    /// The number of instances before the changes.
    pub instances_before: u32,
    /// The number of instances after the changes.
    pub instances_after: u32,
    /// The number of instances that would be evicted.
    pub evicted: u32,
}

impl WhatIfFillerView {
    fn new(filler: &WhatIfFiller) -> WhatIfFillerView {
        WhatIfFillerView {
            name: filler.name.clone(),
            instances_before: filler.instances_before,
            instances_after: filler.instances_after,
            evicted: filler.evicted,
        }
    }
}
