//! Node care: health checks, repair, probation and fault history. This module stores and queries them, and
//! `care/commands.rs` changes them.

pub(crate) mod checks;
pub(crate) mod commands;
pub(crate) mod idle;
pub(crate) mod policy;
pub(crate) mod record;
pub(crate) mod repair;
pub(crate) mod survey;

pub use self::policy::{
    CheckFormat, HealthCheck, NodeLimit, OnFailure, Policy, RepairPolicy, Trigger,
};
pub use self::record::{
    CheckRun, CheckStatus, Finding, NodeCare, NodeEvent, NodeEventKind, NodeHistory, Repair,
    RepairStage, Risk,
};

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use imbl::OrdMap;
use rowen_derive::Deserialize;
use rowen_planted::{Bug, planted};
use rowen_topology::FaultyLink;
use serde::Serialize;

use crate::{
    Cluster,
    model::{AllocationId, Earlier, NodeId, Part, Since, Table, codec},
    scheduler::{
        goodput::outage::Outages,
        jobs::JobSpec,
        nodes::{Duty, Health, Node, Seer, WHOLE_MILLI},
    },
};

/// Avoiding a node takes time for each job. If more nodes than this fail, they have a common cause.
const MAX_AVOIDED: usize = 256;

/// A command that concerns the health of nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Care {
    /// Replaces the checks and the rules for repair and probation.
    SetPolicy(Policy),
    /// Lets checks take nodes out of service again.
    ResetBreaker,
    /// An agent has run checks.
    Report(CheckReport),
    /// An operator sends a node to repair, once its jobs have finished.
    Repair {
        /// The node.
        node: NodeId,
        /// The operator's reason.
        reason: String,
        /// Planned maintenance is not a fault, and is not followed by probation.
        is_planned: bool,
    },
    /// An operator has a node tested, once its jobs have finished.
    Test(NodeId),
    /// An operator ends a node's probation, and stops its faults from counting.
    Trust(NodeId),
    /// The leader is about to run the repair command.
    BeginRepair(NodeId),
    /// The repair command has exited.
    EndRepair {
        /// The node.
        node: NodeId,
        /// The [`Repair::index`] for which the command ran.
        index: u64,
        /// Why it failed, if it did.
        error: Option<String>,
    },
}

/// The results of the checks that one trigger started on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckReport {
    /// The node.
    pub node: NodeId,
    /// Why the checks ran.
    pub trigger: Trigger,
    /// The [`CheckRun::id`], if the state requested the checks.
    pub run: Option<u64>,
    /// The attempt that a prolog or an epilog ran for.
    pub allocation: Option<AllocationId>,
    /// The name, status and message of each check.
    pub results: Vec<(String, CheckStatus, String)>,
}

/// The search for other nodes that fail a check. Drains for that check wait until the survey ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Survey {
    /// The node whose failure started the survey.
    pub(crate) first: NodeId,
    /// From this time on, the survey ends as soon as all nodes have answered.
    pub(crate) earliest_end_ms: u64,
    /// When it ends without their answers.
    pub(crate) deadline_ms: u64,
    /// Whether all nodes have been asked, and not only a sample.
    pub(crate) asks_all: bool,
}

/// The stored state of node care.
#[derive(Clone, Debug)]
pub(crate) struct CareState {
    policy: Arc<Policy>,
    pub(crate) tripped_ms: Option<u64>,
    pub(crate) nodes: Table<NodeId, NodeCare>,
    /// By the name of the check. It is empty while the circuit breaker is tripped.
    pub(crate) surveys: BTreeMap<String, Survey>,
    /// The times at which losses were not the fault of a node.
    pub(crate) outages: Outages,
    /// The risk of each node that has one. It is derived from `nodes`.
    risks: OrdMap<NodeId, Risk>,
    policy_hash: u128,
}

/// A [`CareState`] in a snapshot.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CareRows {
    policy: Policy,
    tripped_ms: Option<u64>,
    nodes: Vec<(NodeId, NodeCare)>,
    surveys: Since<5, BTreeMap<String, Survey>>,
    outages: Since<5, Outages>,
}

impl CareState {
    pub(crate) fn from_rows(
        CareRows { policy, tripped_ms, nodes, surveys, outages }: CareRows,
        version: u32,
    ) -> Self {
        let mut care = CareState {
            policy: Arc::default(),
            tripped_ms,
            nodes: Table::new(24),
            surveys: surveys.0,
            outages: outages.0,
            risks: OrdMap::new(),
            policy_hash: 0,
        };
        care.set_policy(policy, version);
        nodes.into_iter().for_each(|(id, row)| care.nodes.insert(id, row));
        care.settle(version);
        care
    }

    pub(crate) fn rows(&self) -> CareRows {
        let nodes = self.nodes.iter().map(|(id, row)| (id, row.clone())).collect();
        let (surveys, outages) = (Since(self.surveys.clone()), Since(self.outages));
        CareRows {
            policy: (*self.policy).clone(),
            tripped_ms: self.tripped_ms,
            nodes,
            surveys,
            outages,
        }
    }

    pub(crate) fn set_policy(&mut self, policy: Policy, version: u32) {
        self.policy_hash = codec::hash(version, &[], &[&policy]);
        self.policy = policy.into();
    }

    pub(crate) fn rise(&mut self, version: u32) {
        *self = CareState::from_rows(self.rows(), version);
    }

    /// The row of a node, which is created on first use.
    pub(crate) fn row(&mut self, id: NodeId) -> &mut NodeCare {
        if !self.nodes.contains(id) {
            self.nodes.insert(id, NodeCare::default());
        }
        self.nodes.get_mut(id).expect("it was just inserted")
    }

    pub(crate) fn remove(&mut self, id: NodeId) {
        self.nodes.remove(id);
        self.risks.remove(&id);
    }

    pub(crate) fn settle(&mut self, version: u32) {
        for id in self.nodes.dirty() {
            match self.nodes.get(id).map_or(Risk::NONE, |row| row.risk(&self.policy)) {
                Risk::NONE => self.risks.remove(&id),
                risk => self.risks.insert(id, risk),
            };
        }
        self.nodes.settle(version);
    }

    pub(crate) fn digests(&self) -> (u128, Option<u64>, u128) {
        (self.policy_hash, self.tripped_ms, self.nodes.digest())
    }
}

impl Cluster {
    /// The health checks, and the rules for repair and probation.
    pub fn health_policy(&self) -> &Arc<Policy> {
        &self.care.policy
    }

    /// When the circuit breaker tripped, unless it has been reset.
    pub fn breaker_tripped_ms(&self) -> Option<u64> {
        self.care.tripped_ms
    }

    /// Whether drains for a check are waiting to learn if the check also fails on other nodes.
    pub fn is_surveying(&self, check: &str) -> bool {
        self.care.surveys.contains_key(check)
    }

    /// The health records. A node without faults or checks may have none.
    pub fn node_care(&self) -> &Table<NodeId, NodeCare> {
        &self.care.nodes
    }

    /// The repair for which a node is out of service.
    pub fn repair_of(&self, node: NodeId) -> Option<&Repair> {
        self.care.nodes.get(node)?.repair.as_ref()
    }

    /// The checks that a node's agent has been asked to run.
    pub fn check_run(&self, node: NodeId) -> Option<&CheckRun> {
        self.care.nodes.get(node)?.run.as_ref()
    }

    /// Whether idle checks are using a node, so that no filler may start there.
    pub fn runs_idle_checks(&self, node: NodeId) -> bool {
        self.check_run(node).is_some_and(|run| run.trigger == Trigger::Idle)
    }

    /// The nodes that large gangs avoid.
    pub fn risks(&self) -> impl ExactSizeIterator<Item = (NodeId, Risk)> {
        self.care.risks.iter().map(|(node, risk)| (*node, *risk))
    }

    /// Whether a node would be out of service if the circuit breaker allowed it.
    pub fn fails_checks(&self, node: NodeId) -> bool {
        let Some(row) = self.care.nodes.get(node) else { return false };
        let is_fatal = |check: &HealthCheck| {
            row.findings.get(&check.name).is_some_and(|one| check.is_fatal(one.status))
        };
        self.care.policy.checks.iter().any(is_fatal)
    }

    /// The nodes that every job uses last.
    pub fn last_resorts(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.suspects();
        if self.care.tripped_ms.is_some() {
            let failing = self.care.risks.keys().filter(|node| self.fails_checks(**node));
            nodes.extend(failing.filter(|node| self.repair_of(**node).is_none()).take(MAX_AVOIDED));
        }
        nodes
    }

    /// A GPU or link that a node's agent reports as faulty now.
    pub(crate) fn current_fault(&self, node: &Node) -> Option<(&Part, &Health)> {
        let name = || node.name.clone();
        let first_of_each_kind = [
            Part::Gpu { node: name(), gpu: 0 },
            Part::Link(FaultyLink::NvLink { node: name(), gpu: 0 }),
            Part::Link(FaultyLink::Rail { node: name(), leaf: String::new() }),
        ];
        let mut parts = first_of_each_kind.into_iter().flat_map(|first| {
            self.health
                .rows()
                .range(first..)
                .take_while(|(part, _)| part.node() == Some(&node.name))
        });
        parts.find(|(_, health)| health.seer != Seer::Operator && health.said_milli < WHOLE_MILLI)
    }

    /// Whether a node's agent must detach from the GPU driver, which refuses to reset a GPU that has clients.
    pub fn pauses_gpu_monitor(&self, node: &Node) -> bool {
        let is_serviced = match self.repair_of(node.id) {
            None => node.duty == Duty::Draining,
            Some(repair) => match repair.stage {
                // A node that a check has taken out of service may still recover by itself.
                RepairStage::Drained => !repair.is_automatic,
                RepairStage::Repairing | RepairStage::Manual => true,
                RepairStage::Testing => false,
            },
        };
        is_serviced && node.is_vacant()
    }

    /// Whether a node's health rules out a lease that takes it at `take_ms`.
    pub(crate) fn is_unfit_to_lease(&self, node: &Node, take_ms: u64) -> bool {
        self.care.nodes.get(node.id).is_some_and(|row| {
            row.probation_until_ms > Some(take_ms)
                || self.failure_of(node.id).is_some()
                || self.current_fault(node).is_some()
        })
    }

    /// Whether a job is a large gang, and there are nodes that it should avoid.
    pub fn avoids_risks(&self, spec: &JobSpec) -> bool {
        let gpus = u64::from(spec.workers) * u64::from(spec.resources.gpus);
        !self.care.risks.is_empty() && gpus >= self.care.policy.large_gang_gpus.into()
    }

    /// Whether a node may run only fillers and small jobs.
    pub fn is_on_probation(&self, node: NodeId) -> bool {
        self.care.nodes.get(node).is_some_and(|row| row.probation_until_ms.is_some())
    }

    /// The checks that apply to a node.
    pub fn checks_of<'a>(&'a self, node: &'a Node) -> impl Iterator<Item = &'a HealthCheck> {
        self.care.policy.checks.iter().filter(|check| self.check_applies(check, node))
    }

    /// Whether a check applies to a node. None applies to a leased node, whose tenant controls what it would measure.
    pub fn check_applies(&self, check: &HealthCheck, node: &Node) -> bool {
        let has_label = |(key, value): (&String, &String)| {
            let record = self.pos_of(node.id).map(|pos| self.index().node_record(pos));
            record.and_then(|at| self.fabric.nodes[at].labels.get(key)) == Some(value)
        };
        node.sold.is_none()
            && !node.is_guest()
            && check.gpu_model.as_ref().is_none_or(|model| *model == node.gpu_model)
            && check.labels.iter().all(has_label)
    }

    /// How many nodes are out of service without an operator's request, and how many the circuit breaker allows.
    pub fn breaker_load(&self) -> (u32, u32) {
        let count = self.repairs().filter(|(_, repair)| repair.is_automatic).count();
        (count as u32, self.care.policy.max_drained.of(self.derived.rooms.own_nodes()))
    }

    /// The nodes that are out of service for a repair or a test.
    pub fn repairs(&self) -> impl Iterator<Item = (NodeId, &Repair)> {
        self.care.nodes.iter().filter_map(|(id, row)| Some((id, row.repair.as_ref()?)))
    }

    /// The nodes whose repair command may start now.
    pub fn due_repairs(&self) -> impl Iterator<Item = NodeId> {
        let is_active = |repair: &Repair| {
            repair.stage == RepairStage::Repairing
                || (repair.stage == RepairStage::Testing && repair.boot_id.is_some())
        };
        let active = self.repairs().filter(|(_, repair)| is_active(repair)).count();
        let due = self.repairs().filter(|(id, repair)| {
            repair.stage == RepairStage::Drained
                && (!(repair.is_automatic && self.care.tripped_ms.is_some())
                    || planted(Bug::BreakerRepairs))
                && (self.nodes.get(*id).is_some_and(Node::is_vacant)
                    || planted(Bug::RepairBesideTasks))
                && !(repair.is_automatic && self.awaits_agent_after_restore(*id))
        });
        let most = self.care.policy.repair.max_nodes.of(self.derived.rooms.own_nodes()) as usize;
        let active = if planted(Bug::RepairsUnlimited) { 0 } else { active };
        due.map(|(id, _)| id).take(most.saturating_sub(active))
    }

    /// Whether a report would change the state. Other reports need no log entry.
    pub fn is_news(&self, report: &CheckReport) -> bool {
        let Some(node) = self.nodes.get(report.node) else { return false };
        if report.run.is_some() {
            return self.check_run(node.id).map(|run| run.id) == report.run;
        }
        // A repair makes checks fail, for example by restarting the driver. The test afterward decides.
        let stage = self.repair_of(node.id).map(|repair| repair.stage);
        // A cordoned node that has recovered is not tested until its jobs have finished, and may fail again before that.
        let has_jobs = self.has(Earlier::CheckSurveys) && !node.is_vacant();
        if matches!(stage, Some(RepairStage::Repairing | RepairStage::Testing)) && !has_jobs {
            return false;
        }
        report.results.iter().any(|(name, status, _)| {
            let known = self.care.nodes.get(node.id).and_then(|row| row.findings.get(name));
            let has_changed = *status != known.map_or(CheckStatus::Ok, |known| known.status);
            self.checks_of(node).find(|check| check.name == *name).is_some_and(|check| {
                match (report.trigger, check.is_fatal(*status)) {
                    (Trigger::Prolog, true) => true,
                    // That another job's epilog passes does not undo the failure.
                    (Trigger::Prolog | Trigger::Epilog, false) if stage.is_some() => false,
                    _ => has_changed,
                }
            })
        })
    }
}
