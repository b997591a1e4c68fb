//! Tracks which GPUs and links are faulty, and since when.
//!
//! A degradation takes effect immediately. A recovery takes effect only after the part has been stable for a period
//! that grows with each relapse, so a flapping part is not used between failures. `health/commands.rs` and the planner,
//! not this module, decide the consequences for jobs and nodes.

pub(crate) mod commands;

use imbl::OrdMap;
use rowen_derive::Deserialize;
use rowen_topology::LinkFault;
use serde::Serialize;

use crate::model::{Earlier, FieldError, Part, codec, reasons::Problem};

/// All of a GPU or a link, in thousandths.
pub const WHOLE_MILLI: u16 = 1_000;
/// The most faulty parts that are recorded.
pub(crate) const FAULTS: usize = 16_384;
/// How many parts one command may report.
const REPORTS: usize = 1_024;
/// How long a part must have been better before it is trusted. Each relapse doubles this.
const QUIET_MS: u64 = 60_000;
/// How many relapses double the time. After them it is an hour and four minutes.
const DOUBLINGS: u32 = 6;

/// The source of a health report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seer {
    /// An operator, or a network monitor. An agent cannot clear a fault that it has reported.
    Operator,
    /// The agent of the node.
    Agent,
    /// The agent of the node, for a fault that keeps new tasks off a GPU but lets its running tasks finish.
    AgentCordon,
}

/// A report about a part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartReport {
    /// The part.
    pub part: Part,
    /// The remaining capacity in thousandths: 0 is down, and 1000 is healthy.
    pub left_milli: u16,
    /// Whether the part was repaired. It is then trusted immediately, and its earlier faults are forgotten.
    pub mended: bool,
    /// The source.
    pub seer: Seer,
    /// The reporter's description of the fault.
    pub reason: String,
}

impl PartReport {
    /// Whether the report is about a GPU whose tasks must stop.
    pub(crate) fn stops_tasks(&self) -> bool {
        self.is_gpu_fault() && self.seer != Seer::AgentCordon
    }

    fn is_gpu_fault(&self) -> bool {
        matches!(self.part, Part::Gpu { .. }) && self.left_milli == 0
    }
}

/// How a faulty part is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// The effective capacity in thousandths: the lowest that was reported since the part was last trusted.
    pub left_milli: u16,
    /// The latest reported capacity, in thousandths.
    pub said_milli: u16,
    /// When that was first reported.
    pub said_ms: u64,
    /// When it became faulty.
    pub since_ms: u64,
    /// How often it relapsed while it was getting better.
    pub relapses: u32,
    /// The source of the latest degradation.
    pub seer: Seer,
    /// The reporter's description of that degradation.
    pub reason: String,
}

impl Health {
    /// The reporter's description of the fault.
    pub fn words(&self) -> &str {
        match self.reason.as_str() {
            "" if self.seer == Seer::Agent => "reported unhealthy when the agent connected",
            reason => reason,
        }
    }

    fn new(report: &PartReport, reason: String, now_ms: u64) -> Health {
        Health {
            left_milli: report.left_milli,
            said_milli: report.left_milli,
            said_ms: now_ms,
            since_ms: now_ms,
            relapses: 0,
            seer: report.seer,
            reason,
        }
    }

    /// Whether the part is flapping.
    pub fn flaps(&self) -> bool {
        self.relapses > 0
    }

    /// When the latest reported improvement will be trusted, if there is one and it lasts.
    pub fn trusted_ms(&self) -> Option<u64> {
        let quiet_ms = QUIET_MS << self.relapses.min(DOUBLINGS);
        (self.said_milli > self.left_milli).then(|| self.said_ms.saturating_add(quiet_ms))
    }

    /// The operator's reason, if an operator considers the part faulty after `report`.
    fn operators_reason(&self, report: &PartReport, reason: &str) -> Option<String> {
        let was_operators = self.seer == Seer::Operator && self.said_milli < WHOLE_MILLI;
        match report.seer {
            Seer::Agent | Seer::AgentCordon => was_operators.then(|| self.reason.clone()),
            Seer::Operator if report.left_milli == WHOLE_MILLI => None,
            Seer::Operator => {
                Some(if reason.is_empty() { &self.reason } else { reason }.to_owned())
            }
        }
    }

    /// Applies a report. A degradation takes effect immediately, whereas an improvement is only recorded.
    fn hear(&mut self, report: &PartReport, reason: String, now_ms: u64) {
        let left_milli = report.left_milli;
        let contradicts = self.seer == Seer::Operator && report.seer != Seer::Operator;
        if left_milli == self.said_milli || (left_milli > self.said_milli && contradicts) {
            return;
        }
        if left_milli < self.said_milli {
            self.relapses += u32::from(self.said_milli > self.left_milli);
            self.left_milli = self.left_milli.min(left_milli);
            (self.reason, self.seer) = (reason, report.seer);
        }
        (self.said_milli, self.said_ms) = (left_milli, now_ms);
    }
}

/// All faulty parts, with a digest that does not depend on the order in which they changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Parts {
    rows: OrdMap<Part, Health>,
    digest: u128,
    /// The cluster version for which the digest is computed.
    version: u32,
}

impl Parts {
    pub(crate) fn new(version: u32) -> Parts {
        Parts { rows: OrdMap::new(), digest: 0, version }
    }

    /// Computes the digest anew, because the cluster version has risen.
    pub(crate) fn rise(&mut self, version: u32) {
        let hashes = self.rows.iter().map(|(part, health)| hash(version, part, health));
        (self.digest, self.version) = (hashes.fold(0, u128::wrapping_add), version);
    }

    pub(crate) fn rows(&self) -> &OrdMap<Part, Health> {
        &self.rows
    }

    pub(crate) fn digest(&self) -> u128 {
        self.digest
    }

    /// A part's effective capacity, in thousandths.
    pub(crate) fn counts_milli(&self, part: &Part) -> u16 {
        self.rows.get(part).map_or(WHOLE_MILLI, |health| health.left_milli)
    }

    /// Takes over a report, and returns whether what counts has changed.
    pub(crate) fn hear(&mut self, report: &PartReport, reason: String, now_ms: u64) -> bool {
        let before = self.counts_milli(&report.part);
        let known = self.rows.get(&report.part).filter(|_| !report.mended).cloned();
        let health = match known {
            None => Health::new(report, reason, now_ms),
            Some(mut health) => {
                let kept = health.operators_reason(report, &reason);
                // An agent's registration has no reason, and must not replace a more exact report.
                let is_update = kept.is_none() && report.is_gpu_fault() && !reason.is_empty();
                if is_update && Earlier::GpuCordons.is_in(self.version) {
                    (health.seer, health.reason) = (report.seer, reason.clone());
                }
                health.hear(report, reason, now_ms);
                if let Some(reason) = kept.filter(|_| Earlier::OperatorFaults.is_in(self.version)) {
                    (health.seer, health.reason) = (Seer::Operator, reason);
                }
                health
            }
        };
        self.set(&report.part, health);
        self.counts_milli(&report.part) != before
    }

    /// Trusts the parts that have been better for long enough, and returns them.
    pub(crate) fn mend(&mut self, now_ms: u64) -> Vec<Part> {
        let is_due = |health: &Health| health.trusted_ms().is_some_and(|at_ms| now_ms >= at_ms);
        let due = self.rows.iter().filter(|(_, health)| is_due(health));
        let due: Vec<(Part, Health)> =
            due.map(|(part, health)| (part.clone(), health.clone())).collect();
        due.into_iter()
            .map(|(part, health)| {
                let left_milli = health.said_milli;
                self.set(&part, Health { left_milli, ..health });
                part
            })
            .collect()
    }

    /// Replaces the row of a part. A part with which nothing is wrong any more has no row.
    pub(crate) fn set(&mut self, part: &Part, health: Health) {
        self.forget(part);
        if health.left_milli < WHOLE_MILLI || health.said_milli < WHOLE_MILLI {
            self.digest = self.digest.wrapping_add(hash(self.version, part, &health));
            self.rows.insert(part.clone(), health);
        }
    }

    pub(crate) fn forget(&mut self, part: &Part) {
        if let Some(health) = self.rows.remove(part) {
            self.digest = self.digest.wrapping_sub(hash(self.version, part, &health));
        }
    }
}

fn hash(version: u32, part: &Part, health: &Health) -> u128 {
    codec::hash(version, &[7], &[part, health]) // the table of queues has the tag 7 too, but a digest of its own
}

/// Checks all reports of a command, and returns the first error.
pub(crate) fn validate(reports: &[PartReport]) -> Result<(), FieldError> {
    if reports.is_empty() || reports.len() > REPORTS {
        return Err(FieldError::invalid(
            "parts",
            Problem::PartCount { count: reports.len(), limit: REPORTS },
        ));
    }
    for report in reports {
        if report.left_milli > WHOLE_MILLI {
            return Err(FieldError::invalid(
                "left_milli",
                Problem::HealthAboveFull {
                    left_milli: report.left_milli,
                    part: report.part.clone(),
                },
            ));
        }
        let gpu = matches!(report.part, Part::Gpu { .. });
        if gpu && !matches!(report.left_milli, 0 | WHOLE_MILLI) {
            return Err(FieldError::invalid(
                "left_milli",
                Problem::PartialGpuHealth {
                    left_milli: report.left_milli,
                    part: report.part.clone(),
                },
            ));
        }
    }
    Ok(())
}

/// The faulty links among the parts, in the form that the topology needs.
pub(crate) fn link_faults<'a>(
    parts: impl Iterator<Item = (&'a Part, &'a Health)>,
) -> Vec<LinkFault> {
    let fault = |(part, health): (&Part, &Health)| match part {
        Part::Link(link) if health.left_milli < WHOLE_MILLI => {
            Some(LinkFault { link: link.clone(), left_milli: health.left_milli })
        }
        _ => None,
    };
    parts.filter_map(fault).collect()
}
