//! Faults in the fabric.

use rowen_api::v1::{DomainHealth, ListHealthResponse, PartHealth, part::Kind};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{some, some_text};

/// The known faults of GPUs and network links.
#[derive(Debug, Serialize, JsonSchema)]
pub struct HealthView {
    /// The Raft log index of the state that was read.
    pub index: u64,
    /// The cluster's current time.
    pub unix_ms: u64,
    /// The faulty or recovering parts.
    pub parts: Vec<PartView>,
    /// The topology domains whose capacity is reduced.
    pub domains: Vec<DomainView>,
}

impl HealthView {
    /// Converts the protocol message.
    pub fn new(answer: &ListHealthResponse) -> HealthView {
        HealthView {
            index: answer.index,
            unix_ms: answer.now_ms,
            parts: answer.parts.iter().map(PartView::new).collect(),
            domains: answer.domains.iter().map(DomainView::new).collect(),
        }
    }
}

/// A faulty or recovering GPU or network link.
#[derive(Debug, Serialize, JsonSchema)]
pub struct PartView {
    /// The part, in the syntax of `rowen fabric health set`, for example `gpu:n1/3`.
    pub part: String,
    /// One of `down`, `slow` or `mending` (recovering).
    pub state: &'static str,
    /// The remaining bandwidth that the scheduler assumes, in thousandths.
    pub left_milli: u32,
    /// The remaining bandwidth in the latest report, in thousandths.
    pub said_milli: u32,
    /// The time of the latest report.
    pub said_unix_ms: u64,
    /// When the part became faulty.
    pub since_unix_ms: u64,
    /// The number of times that the part failed again after recovering.
    pub relapses: u32,
    /// The source of the report: `agent` or `operator`.
    pub seen_by: &'static str,
    /// The reported cause.
    pub reason: Option<String>,
    /// When the scheduler will accept the latest report, if the part stays stable. Null if it already has.
    pub trusted_unix_ms: Option<u64>,
}

impl PartView {
    fn new(health: &PartHealth) -> PartView {
        let part = match health.part.as_ref().and_then(|part| part.kind.as_ref()) {
            Some(Kind::Gpu(gpu)) => format!("gpu:{}/{}", gpu.node, gpu.gpu),
            Some(Kind::Nvlink(gpu)) => format!("nvlink:{}/{}", gpu.node, gpu.gpu),
            Some(Kind::Rail(rail)) => format!("rail:{}/{}", rail.node, rail.leaf),
            Some(Kind::Uplink(uplink)) => format!("uplink:{}/{}", uplink.leaf, uplink.spine),
            None => String::new(),
        };
        let state = match (health.left_milli, health.said_milli) {
            (left, said) if said > left => "mending",
            (0, _) => "down",
            _ => "slow",
        };
        PartView {
            part,
            state,
            left_milli: health.left_milli,
            said_milli: health.said_milli,
            said_unix_ms: health.said_ms,
            since_unix_ms: health.since_ms,
            relapses: health.relapses,
            seen_by: if health.by_agent { "agent" } else { "operator" },
            reason: some_text(&health.reason),
            trusted_unix_ms: some(health.trusted_ms),
        }
    }
}

/// A topology domain whose capacity is reduced.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DomainView {
    /// The topology level.
    pub level: String,
    /// The domain's name.
    pub name: String,
    /// The number of GPUs in the domain.
    pub gpus: u32,
    /// The number of GPUs that are available at full bandwidth.
    pub offers_gpus: u32,
}

impl DomainView {
    fn new(domain: &DomainHealth) -> DomainView {
        DomainView {
            level: domain.level.clone(),
            name: domain.name.clone(),
            gpus: domain.gpus,
            offers_gpus: domain.offers_gpus,
        }
    }
}

/// The result of reporting the health of parts.
#[derive(Debug, Serialize, JsonSchema)]
pub struct HealthChangedView {
    /// The Raft log index at which the change was committed.
    pub index: u64,
    /// The number of parts that were reported.
    pub parts: usize,
}

/// The result that a health check would have with some saved output.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CheckTriedView {
    /// One of `ok`, `warning`, `unknown` or `critical`.
    pub status: String,
    /// The message that the node's history would show. It can be empty.
    pub message: String,
}
