//! Takes a failed node out of service, through its repair and its test, and back into service on probation.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        AllocationId, Earlier, NodeId, Outcome, Part,
        reasons::{Out, Why},
        rules::clip,
    },
    scheduler::{
        care::{CheckStatus, NodeEventKind, OnFailure, Repair, RepairStage, Trigger},
        fillers::MoveCause,
        nodes::{Duty, Liveness, Node, Owner, StopReason, TaskPhase},
    },
};

/// How long a test waits for a GPU's fault to clear after the agent has resumed its GPU monitor.
const GPU_REPORT_MS: u64 = 120_000;

impl Cluster {
    /// Makes every transition of a node that needs no further input.
    pub(crate) fn advance_care(&mut self, id: NodeId, outcome: &mut Outcome) {
        if !self.nodes.get(id).is_some_and(|node| node.schedulable()) {
            self.cancel_idle_checks(id);
        }
        if self.check_run(id).is_some_and(|run| self.meta.now_ms >= run.deadline_ms)
            && self.end_run(id).is_some_and(|run| run.trigger == Trigger::AfterRepair)
        {
            self.fail_attempt(id, NodeEventKind::TestTimedOut, "");
        }
        self.act_on_failures(id, None, outcome);
        let awaits_repair =
            |repair: &Repair| repair.stage == RepairStage::Drained && repair.is_automatic;
        if self.repair_of(id).is_some_and(awaits_repair) && self.has_recovered(id) {
            self.care.row(id).attempts += 1;
            self.enter_stage(id, RepairStage::Testing).boot_id = None;
        }
        if self.repair_of(id).is_some_and(|repair| repair.stage == RepairStage::Testing) {
            self.start_test(id, outcome);
        }
    }

    fn has_recovered(&self, id: NodeId) -> bool {
        let (Some(node), Some(row)) = (self.nodes.get(id), self.care.nodes.get(id)) else {
            return false;
        };
        let fails =
            |name| row.findings.get(name).is_some_and(|one| one.status >= CheckStatus::Unknown);
        node.liveness == Liveness::Up
            && self.current_fault(node).is_none()
            && !self
                .checks_of(node)
                .any(|check| check.on_failure != OnFailure::Warn && fails(&check.name))
    }

    /// The most severe reason to take a node out of service. The text is stored, and is part of the state hash.
    pub(crate) fn failure_of(&self, id: NodeId) -> Option<(OnFailure, String)> {
        let (node, row) = (self.nodes.get(id)?, self.care.nodes.get(id)?);
        let failed = self.checks_of(node).filter_map(|check| {
            let finding = row.findings.get(&check.name).filter(|one| check.is_fatal(one.status))?;
            Some((check.on_failure, format!("check {} failed: {}", check.name, finding.message)))
        });
        failed.max().or_else(|| {
            let due_ms = row.down_ms? + self.health_policy().repair.down_after_ms?;
            (self.meta.now_ms >= due_ms).then(|| (OnFailure::Drain, "the node is down".to_owned()))
        })
    }

    /// Takes a failing node out of service, unless the circuit breaker prevents it. The attempt `spared` is not stopped.
    pub(crate) fn act_on_failures(
        &mut self,
        id: NodeId,
        spared: Option<AllocationId>,
        outcome: &mut Outcome,
    ) {
        if self.care.tripped_ms.is_some() {
            return;
        }
        let Some((action, reason)) = self.failure_of(id) else { return };
        let duty = self.nodes.get(id).expect("it has a failure").duty;
        let needs_survey = action == OnFailure::Drain && self.drain_needs_survey(id, spared);
        if self.is_cordoned_by_check(id) {
            return match needs_survey {
                true => self.start_surveys(id, outcome),
                false => self.drain_cordoned(id, spared, outcome),
            };
        }
        if duty != Duty::InService {
            return;
        }
        let (drained, limit) = self.breaker_load();
        if drained >= limit && !planted(Bug::BreakerIgnored) {
            self.care.tripped_ms = Some(self.meta.now_ms);
            return self.care.surveys.clear();
        }
        let action = if needs_survey { OnFailure::Cordon } else { action };
        let kind = if action == OnFailure::Drain {
            NodeEventKind::Drained
        } else {
            NodeEventKind::Cordoned
        };
        let row = self.care.row(id);
        row.note_fault(self.meta.now_ms, kind, &reason);
        row.probation_until_ms = None;
        let repair = self.await_repair(id);
        (repair.is_automatic, repair.is_fault) = (true, true);
        self.take_out(id, action, reason, spared, outcome);
        if needs_survey {
            self.start_surveys(id, outcome);
        }
    }

    pub(crate) fn is_cordoned_by_check(&self, id: NodeId) -> bool {
        self.repair_of(id).is_some_and(|repair| repair.is_automatic)
            && self.nodes.get(id).is_some_and(|node| node.duty == Duty::Cordoned)
    }

    /// Drains a node that a check has cordoned, if one of its failures requires a drain.
    pub(crate) fn drain_cordoned(
        &mut self,
        id: NodeId,
        spared: Option<AllocationId>,
        outcome: &mut Outcome,
    ) {
        if self.is_cordoned_by_check(id)
            && let Some((OnFailure::Drain, reason)) = self.failure_of(id)
        {
            let (has_surveys, row) = (self.has(Earlier::CheckSurveys), self.care.row(id));
            if !(has_surveys && row.change_cordon_to_drain(&reason)) {
                row.note(self.meta.now_ms, NodeEventKind::Drained, &reason);
            }
            self.take_out(id, OnFailure::Drain, reason, spared, outcome);
        }
    }

    /// Unlike an operator's cordon, this one also moves fillers and jobs that have not started, so that the node empties.
    fn take_out(
        &mut self,
        id: NodeId,
        action: OnFailure,
        reason: String,
        spared: Option<AllocationId>,
        outcome: &mut Outcome,
    ) {
        let node = self.nodes.get_mut(id).expect("the caller looked it up");
        let drains = action == OnFailure::Drain || node.duty == Duty::Draining;
        let (duty, how) =
            if drains { (Duty::Draining, Out::Drained) } else { (Duty::Cordoned, Out::Cordoned) };
        (node.duty, node.reason, node.set_aside) = (duty, clip(reason), None);
        let owners = node.owners();
        self.release_holds_on(id, how, outcome);
        for owner in owners.into_iter().filter(|owner| Some(*owner) != spared) {
            let Some(allocation) = self.allocations.get(owner) else { continue };
            let must_stop = self
                .tasks_at(allocation, id)
                .any(|task| task.phase == TaskPhase::Bound || (drains && task.phase.live()));
            match allocation.owner {
                Owner::Gang { job, .. } if must_stop => {
                    self.stop_gang(
                        job,
                        StopReason::NodeDrained,
                        &Why::NodeOut { node: id, how },
                        outcome,
                    );
                }
                Owner::Gang { .. } => {}
                Owner::Instance { .. } => {
                    self.drain_instance(owner, MoveCause::NodeDrained, outcome)
                }
            }
        }
    }

    fn enter_stage(&mut self, id: NodeId, stage: RepairStage) -> &mut Repair {
        let (index, row) = (self.meta.applied, self.care.row(id));
        row.run = None;
        let new = Repair {
            stage,
            index,
            is_automatic: false,
            is_fault: false,
            boot_id: None,
            deadline_ms: None,
        };
        let repair = row.repair.get_or_insert(new);
        (repair.stage, repair.index, repair.deadline_ms) = (stage, index, None);
        repair
    }

    fn await_repair(&mut self, id: NodeId) -> &mut Repair {
        let may_try = self.care.row(id).attempts < self.health_policy().repair.attempts;
        self.enter_stage(id, if may_try { RepairStage::Drained } else { RepairStage::Manual })
    }

    pub(crate) fn fail_attempt(&mut self, id: NodeId, kind: NodeEventKind, detail: &str) {
        let (now_ms, is_known) =
            (self.meta.now_ms, self.repair_of(id).is_some_and(|one| one.is_fault));
        match is_known {
            true => self.care.row(id).note(now_ms, kind, detail),
            false => self.care.row(id).note_fault(now_ms, kind, detail),
        }
        self.await_repair(id).is_fault = true;
    }

    /// Takes out the next nodes of a rolling repair. Leased nodes, and nodes that are out for another reason, must wait.
    pub(crate) fn start_planned_repairs(&mut self, outcome: &mut Outcome) {
        let mut due = self.cared_for(|row| row.planned.is_some());
        due.retain(|id| self.nodes.get(*id).is_some_and(|node| node.schedulable()));
        due.sort_by_cached_key(|id| {
            self.nodes
                .get(*id)
                .is_some_and(|node| node.owners().into_iter().any(|one| self.is_gang(one)))
        });
        let most =
            self.health_policy().repair.max_nodes.of(self.derived.rooms.own_nodes()) as usize;
        due.truncate(most.saturating_sub(self.repairs().count()));
        for id in due {
            let reason = self.care.row(id).planned.take().unwrap_or_default();
            self.request_repair(id, &reason, true, outcome);
        }
    }

    pub(crate) fn request_repair(
        &mut self,
        id: NodeId,
        reason: &str,
        is_planned: bool,
        outcome: &mut Outcome,
    ) {
        // The command that is running must not be interrupted.
        if self.repair_of(id).is_some_and(|repair| repair.stage == RepairStage::Repairing) {
            return;
        }
        let (now_ms, row) = (self.meta.now_ms, self.care.row(id));
        match &row.repair {
            None if is_planned => row.note(now_ms, NodeEventKind::Cordoned, reason),
            None => row.note_fault(now_ms, NodeEventKind::Cordoned, reason),
            Some(_) => {}
        }
        row.attempts = 0;
        let repair = self.enter_stage(id, RepairStage::Drained);
        (repair.is_automatic, repair.is_fault) = (false, repair.is_fault || !is_planned);
        self.cordon_for_operator(id, reason, outcome);
    }

    pub(crate) fn request_test(&mut self, id: NodeId, outcome: &mut Outcome) {
        let node = self.nodes.get(id).expect("the caller looked it up");
        let may_be_stale = self.has(Earlier::GpuCordons)
            && node.liveness == Liveness::Up
            && self.pauses_gpu_monitor(node)
            && matches!(self.current_fault(node), Some((Part::Gpu { .. }, _)));
        let deadline_ms = may_be_stale.then_some(self.meta.now_ms + GPU_REPORT_MS);
        let repair = self.enter_stage(id, RepairStage::Testing);
        (repair.is_automatic, repair.boot_id, repair.deadline_ms) = (false, None, deadline_ms);
        self.cordon_for_operator(id, "", outcome);
    }

    fn cordon_for_operator(&mut self, id: NodeId, reason: &str, outcome: &mut Outcome) {
        let earlier = &self.nodes.get(id).expect("the caller looked it up").reason;
        let reason = if reason.is_empty() { earlier.clone() } else { reason.to_owned() };
        self.take_out(id, OnFailure::Cordon, reason, None, outcome);
    }

    pub(crate) fn begin_repair(&mut self, id: NodeId) {
        if !self.due_repairs().any(|due| due == id) {
            return;
        }
        let row = self.care.row(id);
        row.attempts += 1;
        row.note(self.meta.now_ms, NodeEventKind::RepairStarted, "");
        let boot_id = self.nodes.get(id).map(|node| node.boot_id.clone());
        self.enter_stage(id, RepairStage::Repairing).boot_id = boot_id;
    }

    pub(crate) fn end_repair(&mut self, id: NodeId, index: u64, error: Option<&str>) {
        if self.repair_of(id).map(|repair| (repair.stage, repair.index))
            != Some((RepairStage::Repairing, index))
        {
            return;
        }
        if let Some(error) = error {
            return self.fail_attempt(id, NodeEventKind::RepairFailed, error);
        }
        self.care.row(id).note(self.meta.now_ms, NodeEventKind::Repaired, "");
        let deadline_ms = self.meta.now_ms + self.health_policy().repair.timeout_ms;
        self.enter_stage(id, RepairStage::Testing).deadline_ms = Some(deadline_ms);
    }

    fn start_test(&mut self, id: NodeId, outcome: &mut Outcome) {
        let (Some(node), Some(row)) = (self.nodes.get(id), self.care.nodes.get(id)) else { return };
        let Some(repair) = row.repair.as_ref().filter(|_| row.run.is_none()) else { return };
        let must_reboot =
            self.health_policy().repair.reboots && repair.boot_id.as_ref() == Some(&node.boot_id);
        if node.liveness != Liveness::Up || !node.is_vacant() || must_reboot {
            if repair.deadline_ms.is_some_and(|deadline_ms| self.meta.now_ms >= deadline_ms) {
                self.fail_attempt(id, NodeEventKind::TestTimedOut, "");
            }
            return;
        }
        if let Some((_, fault)) = self.current_fault(node) {
            // Links take a while to come up after a reboot.
            if repair.deadline_ms.is_none_or(|deadline_ms| self.meta.now_ms >= deadline_ms) {
                self.fail_attempt(id, NodeEventKind::TestFailed, &fault.reason.clone());
            }
            return;
        }
        let usual = [Trigger::AfterRepair, Trigger::Start, Trigger::Periodic];
        let run = self.plan_run(node, Trigger::AfterRepair, |check| {
            usual.iter().any(|trigger| check.triggers.contains(trigger))
                || (row.findings.contains_key(&check.name) && !check.needs_job())
        });
        match run {
            Some(run) => self.start_run(id, run, outcome),
            None => self.pass_test(id, outcome),
        }
    }

    pub(crate) fn pass_test(&mut self, id: NodeId, outcome: &mut Outcome) {
        self.care.row(id).note(self.meta.now_ms, NodeEventKind::TestPassed, "");
        self.undrain_node(id).expect("the caller looked it up");
        let maintenance = self.reserved(id).find(|one| one.is_open() && one.spec.queue.is_none());
        if let Some(window) = maintenance.map(|one| one.id) {
            self.set_aside(&[id], window, outcome);
        }
    }

    /// Records a change of duty. A cordon or a drain hands a repair to the operator, and an undrain completes it.
    pub(crate) fn duty_changes(&mut self, id: NodeId, duty: Duty, reason: &str) {
        if self.care.nodes.contains(id) {
            self.care.row(id).planned = None;
        }
        let is_same = |node: &Node| node.duty == duty && node.reason == reason;
        if !self.has(Earlier::NodeCare)
            || (self.nodes.get(id).is_none_or(is_same) && self.repair_of(id).is_none())
        {
            return;
        }
        let kind = match duty {
            Duty::InService => return self.return_to_service(id),
            Duty::Cordoned => NodeEventKind::Cordoned,
            Duty::Draining => NodeEventKind::Drained,
        };
        self.care.row(id).note(self.meta.now_ms, kind, reason);
        if self.repair_of(id).is_some() {
            self.enter_stage(id, RepairStage::Manual).is_automatic = false;
        }
    }

    fn return_to_service(&mut self, id: NodeId) {
        let (now_ms, until_ms) = (self.meta.now_ms, self.probation_end_ms());
        let row = self.care.row(id);
        row.note(now_ms, NodeEventKind::Returned, "");
        let Some(repair) = row.repair.take() else { return };
        row.run = None;
        // If an operator returns an untested node and it still fails, that is the same incident.
        row.has_incident &= repair.stage != RepairStage::Testing;
        row.findings.retain(|_, finding| finding.status != CheckStatus::Critical);
        if repair.is_fault && until_ms.is_some() {
            row.probation_until_ms = until_ms;
            row.note(now_ms, NodeEventKind::ProbationStarted, "");
        } else {
            row.attempts = 0;
        }
    }
}
