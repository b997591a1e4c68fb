//! Guest nodes, whose agents run in preemptible jobs of another scheduler and accept only fillers.
//!
//! Each such job is a *visit*, and reports a boot ID of its own. A guest's tasks never outlive its agent, so the rules
//! for a reboot also hold between two visits.

pub(crate) mod totals;
pub(crate) mod visits;

pub use self::totals::GuestTotals;

use rowen_derive::Deserialize;
use rowen_planted::{Bug, planted};
use serde::Serialize;

use crate::{
    Cluster,
    model::NodeId,
    scheduler::{
        claims::Claims,
        jobs::FillerSpec,
        nodes::{Liveness, Node},
    },
};

/// The current or last visit of a guest node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guest {
    /// The ID of the Slurm job.
    pub job: String,
    /// The latest stage that the agent has reported.
    pub stage: VisitStage,
    /// When the node last became reachable.
    pub since_ms: u64,
    /// When the visit reaches [`VisitStage::Ending`] at the latest.
    pub open_until_ms: u64,
    /// The last reported [`VisitReport::delay_ms`], until the totals include it.
    pub(crate) delay_ms: Option<u64>,
}

/// The stages of a visit, which only advances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum VisitStage {
    /// The end of the job is not known yet.
    #[default]
    Arriving,
    /// Instances can start.
    Open,
    /// The job's time limit is near. Instances serve until their replacements are ready.
    Ending,
    /// The instances are stopping.
    Leaving,
    /// All tasks have exited.
    Departed,
}

/// An agent's report that its visit has reached a stage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VisitReport {
    /// The agent's node.
    pub node: NodeId,
    /// Identifies the visit.
    pub boot_id: String,
    /// The ID of the Slurm job.
    pub job: String,
    /// The new stage.
    pub stage: VisitStage,
    /// The longest time until the next stage.
    pub remaining_ms: u64,
    /// After a preemption, the time from Slurm's signal until the last task had exited, or the grace time until then.
    pub delay_ms: Option<u64>,
}

impl Guest {
    /// The label of every guest node, which lets a filler select or avoid guests.
    pub const LABEL: &str = "guest";

    /// Whether guests may run a filler. A task can read its guest's credentials, and can lose its node at any time.
    pub fn may_run(view: &Cluster, spec: &FillerSpec) -> bool {
        spec.serving.pods.is_none()
            && view.payer(&spec.tenant).is_none()
            && !view.has_reserved_throughput(&spec.name)
    }
}

impl VisitReport {
    /// Whether the report advances the current visit of its node.
    pub fn is_news(&self, view: &Cluster) -> bool {
        view.nodes.get(self.node).is_some_and(|node| {
            node.boot_id == self.boot_id
                && !node.is_absent()
                && node.visit_stage().is_some_and(|stage| stage < self.stage)
        })
    }
}

impl Node {
    /// Whether the node is a guest, which never changes.
    pub fn is_guest(&self) -> bool {
        self.guest.is_some()
    }

    /// Whether the node is a guest between two visits.
    pub fn is_absent(&self) -> bool {
        self.is_guest() && matches!(self.liveness, Liveness::Unknown | Liveness::Lost)
    }

    /// `None` unless the node is a guest.
    pub fn visit_stage(&self) -> Option<VisitStage> {
        self.guest.as_ref().map(|guest| guest.stage)
    }

    /// Whether the node is a guest whose instances must move before `at_ms`.
    pub fn closes_before(&self, at_ms: u64) -> bool {
        self.guest.as_ref().is_some_and(|guest| guest.open_until_ms < at_ms)
            && !planted(Bug::GuestEndIgnored)
    }
}
