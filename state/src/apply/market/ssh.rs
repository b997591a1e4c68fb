//! The server for SSH on a leased node: it is started while the buyer has the node, and again if it ends.

use crate::{
    AllocationId, Cluster, Effect, Feature, LeasePhase, Liveness, NodeId, NodeReport, Outcome,
    Since, Ssh, SshEnd, TaskPhase, TaskReport, TenureStage, cluster::clip, legacy::text,
};

/// The pause before a server that has ended is started again.
const PAUSE_MS: u64 = 10_000;

impl Cluster {
    pub(super) fn tend_ssh(&mut self, id: NodeId, outcome: &mut Outcome) {
        let node = self.nodes.get(id).expect("the caller looked it up");
        let (tenure, lease) =
            node.sold.as_deref().zip(self.lease_on(node)).expect("the caller looked it up");
        let is_wanted = tenure.stage == TenureStage::Held
            && lease.phase == LeasePhase::Open
            && !lease.keys.is_empty()
            && node.liveness == Liveness::Up;
        let is_due =
            |ssh: &Ssh| ssh.ended_ms.is_some_and(|at_ms| at_ms + PAUSE_MS <= self.meta.now_ms);
        if is_wanted && tenure.ssh.as_ref().is_none_or(is_due) {
            self.meta.last_allocation += 1;
            let (allocation, epoch) = (AllocationId(self.meta.last_allocation), self.epoch());
            self.tenure_mut(id).ssh = Some(Ssh {
                allocation,
                epoch,
                port: None,
                said: String::new(),
                ended_ms: None,
                end: Since(None),
            });
            outcome.effects.push(Effect::Push(id));
        }
    }

    /// Applies a report if it is about the server on its node.
    pub(in crate::apply) fn ssh_report(&mut self, report: &TaskReport, outcome: &mut Outcome) {
        let is_it = |ssh: &Ssh| (ssh.allocation, ssh.epoch) == (report.allocation, report.epoch);
        if !self.tenure(report.node).and_then(|tenure| tenure.live_ssh()).is_some_and(is_it) {
            return;
        }
        match report.phase {
            TaskPhase::Bound => {}
            TaskPhase::Running | TaskPhase::Ready => {
                let ssh = self.tenure_mut(report.node).ssh.as_mut().expect("looked up above");
                ssh.port = Some(report.port);
                if !report.message.is_empty() {
                    ssh.said = clip(report.message.clone());
                }
            }
            TaskPhase::Exited { code: 127 } => {
                self.end_ssh(report.node, SshEnd::NotInstalled, "", outcome)
            }
            TaskPhase::Exited { code } => {
                self.end_ssh(report.node, SshEnd::Exited { code }, &report.message, outcome)
            }
            TaskPhase::Lost => self.end_ssh(report.node, SshEnd::Lost, &report.message, outcome),
        }
    }

    /// An agent that has connected does not know the server that ran on its node.
    pub(in crate::apply) fn check_ssh_known(&mut self, report: &NodeReport, outcome: &mut Outcome) {
        let is_known =
            |ssh: &Ssh| report.tasks.iter().any(|task| task.allocation == ssh.allocation);
        if self
            .tenure(report.node)
            .and_then(|tenure| tenure.live_ssh())
            .is_some_and(|ssh| ssh.port.is_some() && !is_known(ssh))
        {
            self.end_ssh(report.node, SshEnd::NodeRestarted, "", outcome);
        }
    }

    pub(in crate::apply) fn end_ssh(
        &mut self,
        id: NodeId,
        end: SshEnd,
        message: &str,
        outcome: &mut Outcome,
    ) {
        if self.tenure(id).and_then(|tenure| tenure.live_ssh()).is_some() {
            let now_ms = self.meta.now_ms;
            let (end, said) = match self.has(Feature::ErrorCodes) {
                true => (Some(end), message.to_owned()),
                false => (None, text::ssh_end(end, message)),
            };
            let ssh = self.tenure_mut(id).ssh.as_mut().expect("looked up above");
            (ssh.ended_ms, ssh.port, ssh.end) = (Some(now_ms), None, Since(end));
            ssh.said = clip(said.trim_end().to_owned());
            outcome.effects.push(Effect::Push(id));
        }
    }
}
