//! Handles the commands of node care, and records the faults that other commands reveal.

use crate::{
    Cluster,
    model::{
        Answer, Earlier, FieldError, NodeId, Outcome, Reply,
        reasons::{Absent, Problem},
        rules,
    },
    scheduler::{
        care::{Care, NodeCare, NodeEventKind, Policy, Trigger},
        nodes::{Duty, Liveness, Node},
    },
};

impl Cluster {
    pub(crate) fn care_command(&mut self, command: &Care, outcome: &mut Outcome) -> Answer {
        let id = match command {
            Care::SetPolicy(policy) => return self.set_policy(policy, outcome),
            Care::ResetBreaker => return self.reset_breaker(),
            Care::Report(report) => report.node,
            Care::Repair { node, .. } | Care::EndRepair { node, .. } => *node,
            Care::Test(node) | Care::Trust(node) | Care::BeginRepair(node) => *node,
        };
        let node = self.nodes.get(id).ok_or(Absent::Node(id))?;
        if node.is_guest() && matches!(command, Care::Repair { .. } | Care::Test(_)) {
            return Err(FieldError::invalid("node", Problem::IsGuest).into());
        }
        match command {
            Care::Report(report) => self.check_report(report, outcome),
            Care::Repair { reason, is_planned: true, .. } => {
                self.care.row(id).planned = Some(crate::model::rules::clip(reason.clone()));
                self.start_planned_repairs(outcome);
            }
            Care::Repair { reason, .. } => self.request_repair(id, reason, false, outcome),
            Care::Test(_) => self.request_test(id, outcome),
            Care::Trust(_) => self.trust(id),
            Care::BeginRepair(_) => self.begin_repair(id),
            Care::EndRepair { index, error, .. } => self.end_repair(id, *index, error.as_deref()),
            Care::SetPolicy(_) | Care::ResetBreaker => {}
        }
        self.advance_care(id, outcome);
        Ok(Reply::Done)
    }

    fn set_policy(&mut self, policy: &Policy, outcome: &mut Outcome) -> Answer {
        rules::first(policy.problems())?;
        self.care.set_policy(policy.clone(), self.meta.version);
        let latest_ms = self.meta.now_ms + policy.probation_ms;
        for id in self.cared_for(|_| true) {
            let node = self.nodes.get(id).expect("a record is removed with its node");
            let names: Vec<String> = self.checks_of(node).map(|check| check.name.clone()).collect();
            let row = self.care.row(id);
            row.findings.retain(|name, _| names.contains(name));
            row.idle_ms.retain(|name, _| names.contains(name));
            row.run.take_if(|run| !run.checks.iter().all(|name| names.contains(name)));
            for until_ms in row.probation_until_ms.iter_mut().chain(&mut row.suspect_until_ms) {
                *until_ms = latest_ms.min(*until_ms);
            }
        }
        self.tick_care(outcome);
        Ok(Reply::Done)
    }

    /// Forgets the failures that the breaker held back, if their checks will soon run again. They may be stale.
    fn reset_breaker(&mut self) -> Answer {
        let policy = self.health_policy().clone();
        let recurs = |name: &String| {
            policy.checks.iter().any(|check| {
                check.name == *name
                    && (check.needs_job() || check.triggers.contains(&Trigger::Periodic))
            })
        };
        if self.care.tripped_ms.take().is_some() {
            for id in self.cared_for(|row| row.repair.is_none()) {
                self.care.row(id).findings.retain(|name, _| !recurs(name));
            }
        }
        Ok(Reply::Done)
    }

    fn trust(&mut self, id: NodeId) {
        self.clear_of_blame(id);
        let row = self.care.row(id);
        (row.probation_until_ms, row.suspect_until_ms, row.attempts) = (None, None, 0);
        row.faults_ms.clear();
        row.findings.clear();
        if let Some(repair) = &mut row.repair {
            repair.is_fault = false;
        }
        row.note(self.meta.now_ms, NodeEventKind::Trusted, "");
    }

    pub(crate) fn tick_care(&mut self, outcome: &mut Outcome) {
        let now_ms = self.meta.now_ms;
        for id in self.cared_for(|row| row.has_expired(now_ms)) {
            self.care.row(id).expire(now_ms);
        }
        let is_active = |row: &NodeCare| {
            row.repair.is_some()
                || row.run.is_some()
                || row.down_ms.is_some()
                || !row.findings.is_empty()
        };
        self.end_surveys(outcome);
        for id in self.cared_for(is_active) {
            self.advance_care(id, outcome);
        }
        self.start_planned_repairs(outcome);
        self.start_idle_checks(outcome);
    }

    pub(crate) fn cared_for(&self, wanted: impl Fn(&NodeCare) -> bool) -> Vec<NodeId> {
        self.care.nodes.iter().filter(|(_, row)| wanted(row)).map(|(id, _)| id).collect()
    }

    /// Records a fault that no check found. It does not count during maintenance or a lease, when reboots are normal.
    pub(crate) fn node_failed(&mut self, id: NodeId, kind: NodeEventKind, detail: &str) {
        let Some(node) =
            self.nodes.get(id).filter(|node| self.has(Earlier::NodeCare) && !node.is_guest())
        else {
            return;
        };
        let is_expected = node.duty != Duty::InService
            || (node.sold.is_some() && kind != NodeEventKind::PartFailed);
        let (now_ms, row) = (self.meta.now_ms, self.care.row(id));
        if is_expected {
            return row.note(now_ms, kind, detail);
        }
        // A part that is missing when the node comes back belongs to the same incident.
        row.has_incident |= kind == NodeEventKind::PartFailed;
        row.note_fault(now_ms, kind, detail);
        if kind == NodeEventKind::Down {
            row.down_ms = Some(now_ms);
        }
        self.distrust(id);
    }

    /// Starts `repair.down_after` for a node that is down when it leaves a lease. It could not be repaired before.
    pub(crate) fn node_left_lease(&mut self, id: NodeId) {
        let is_down = |node: &Node| node.liveness == Liveness::Lost && node.duty == Duty::InService;
        if self.has(Earlier::RepairsAfterLeases) && self.nodes.get(id).is_some_and(is_down) {
            self.care.row(id).down_ms.get_or_insert(self.meta.now_ms);
        }
    }

    /// A node that was down has connected again.
    pub(crate) fn node_recovered(&mut self, id: NodeId) {
        if !self.has(Earlier::NodeCare) {
            return;
        }
        let row = self.care.row(id);
        row.note(self.meta.now_ms, NodeEventKind::Up, "");
        if row.down_ms.take().is_some() {
            row.has_incident = false;
            self.distrust(id);
        }
    }

    /// Makes a node suspect, or starts its probation again. Probation itself would be too strict here: after a power
    /// cut, no large gang could run.
    fn distrust(&mut self, id: NodeId) {
        let until_ms = self.probation_end_ms();
        let row = self.care.row(id);
        row.suspect_until_ms = until_ms;
        row.probation_until_ms = row.probation_until_ms.and(until_ms);
    }

    pub(crate) fn probation_end_ms(&self) -> Option<u64> {
        let probation_ms = self.health_policy().probation_ms;
        (probation_ms > 0).then_some(self.meta.now_ms + probation_ms)
    }
}
