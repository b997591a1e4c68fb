//! Manages the SSH server of a leased node and its keys. The server runs while the node is assigned to the buyer, and
//! is restarted if it stops.

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{LeasePhase, Order},
    },
    model::{
        AllocationId, BuyerId, Earlier, Effect, FieldError, LeaseId, NodeId, Outcome, Principal,
        Since, Ssh, SshEnd, TenureStage,
        reasons::{Problem, Refusal},
        rules::clip,
    },
    scheduler::{
        nodes::{Liveness, Node, NodeReport, Task, TaskPhase, TaskReport},
        old_rules::OldWords,
    },
};

/// The pause before a server that has ended is started again.
const PAUSE_MS: u64 = 10_000;
/// After a fault, a server has to run for this long before its node is billed again.
const STABLE_MS: u64 = 2_000;
/// An agent reports the next failed launch within this time.
const RELAUNCH_MS: u64 = 15_000;

impl Commerce {
    pub(crate) fn change_keys(
        cluster: &mut Cluster,
        id: LeaseId,
        (add, revoke): (&[String], &[String]),
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Result<(), Refusal> {
        let lease = cluster.commerce.live_lease(id, by)?;
        if lease.removes_agent && lease.phase.takes() {
            return Err(FieldError::invalid("key", Problem::KeysNotManaged).into());
        }
        let mut keys = lease.keys.clone();
        keys.retain(|key| !revoke.contains(key));
        for key in add {
            // The third word is a comment.
            keys.retain(|old| !old.split(' ').take(2).eq(key.split(' ').take(2)));
            keys.push(key.clone());
            Order::check_keys(&keys)?;
        }
        let member = Self::key_owner(cluster, by)?;
        let is_revocation = lease.loses_key(&keys);
        Self::replace_keys(cluster, id, keys, member.as_deref(), outcome);
        if is_revocation {
            Self::revoke_access(cluster, id, outcome);
        }
        Ok(())
    }

    /// The member who owns the SSH keys that a request adds.
    pub(crate) fn key_owner(view: &Cluster, by: &Principal) -> Result<Option<String>, Refusal> {
        match view.has(Earlier::MemberLimits) {
            true => Ok(view.access.acting_member(by)?.map(|(name, _)| name)),
            false => Ok(None),
        }
    }

    /// Revokes the SSH keys that a member has added to its buyer's leases.
    pub(crate) fn revoke_ssh_keys(
        cluster: &mut Cluster,
        buyer: BuyerId,
        member: &str,
        outcome: &mut Outcome,
    ) {
        for id in cluster.commerce.promising_leases(buyer) {
            let lease =
                cluster.commerce.leases.get(id).expect("the lease indexes match the lease table");
            let kept = lease.keys.iter().filter(|key| lease.key_owner(key) != Some(member));
            let kept: Vec<String> = kept.cloned().collect();
            if kept.len() < lease.keys.len() {
                Self::replace_keys(cluster, id, kept, None, outcome);
            }
            // A member without a key of its own may have read the internal key from a job.
            Self::revoke_access(cluster, id, outcome);
        }
    }

    fn replace_keys(
        cluster: &mut Cluster,
        id: LeaseId,
        keys: Vec<String>,
        member: Option<&str>,
        outcome: &mut Outcome,
    ) {
        let lease = cluster.commerce.leases.get_mut(id).expect("the caller looked it up");
        let has_keys = !keys.is_empty();
        lease.set_keys(keys, member);
        for node in lease.nodes.clone() {
            // Without keys, a failed server does not start again.
            if !has_keys && Self::tenure(cluster, node).is_some_and(|tenure| tenure.lease == id) {
                *Self::tenure_mut(cluster, node).fault_until_ms = None;
            }
            cluster.nodes.touch(node);
            outcome.effects.push(Effect::Push(node));
        }
    }

    /// Whether the buyer cannot use a working node, because of a restore, or because its processes fail to start and no
    /// job runs there.
    pub(crate) fn locks_buyer_out(view: &Cluster, node: &Node) -> bool {
        let runs = |task: &Task| task.phase.up();
        Self::is_withheld_by_restore(view, node)
            || node.sold.as_ref().is_some_and(|tenure| tenure.fault_until_ms.is_some())
                && !node
                    .owners()
                    .into_iter()
                    .filter_map(|id| view.allocations.get(id))
                    .any(|one| view.tasks_at(one, node.id).any(runs))
    }

    /// A job could not be launched because the buyer has no Unix user on a node.
    pub(crate) fn buyer_cannot_launch(cluster: &mut Cluster, id: NodeId, cause: &str) {
        let Some(lease) = Self::tenure(cluster, id)
            .filter(|one| one.stage == TenureStage::Held)
            .map(|one| one.lease)
        else {
            return;
        };
        let until_ms = Some(cluster.meta.now_ms + RELAUNCH_MS);
        let tenure = Self::tenure_mut(cluster, id);
        // The buyer still has the node if its SSH server runs.
        if tenure.live_ssh().is_none_or(|ssh| ssh.port.is_none()) {
            *tenure.fault_until_ms = until_ms.max(*tenure.fault_until_ms);
        }
        let lease =
            cluster.commerce.leases.get_mut(lease).expect("a lease outlives its node assignments");
        lease.record_failure(cause.to_owned());
    }

    pub(crate) fn clear_fault(cluster: &mut Cluster, id: NodeId) {
        let tenure = Self::tenure(cluster, id).expect("the caller looked it up");
        if tenure.fault_until_ms.is_some_and(|at_ms| at_ms <= cluster.meta.now_ms) {
            *Self::tenure_mut(cluster, id).fault_until_ms = None;
        }
    }

    /// A server has started. Once no other server of the lease is starting, all its nodes get the new list of ports.
    fn ssh_started(cluster: &mut Cluster, id: NodeId, outcome: &mut Outcome) {
        let stable_ms = cluster.meta.now_ms + STABLE_MS;
        let tenure = Self::tenure_mut(cluster, id);
        *tenure.fault_until_ms = tenure.fault_until_ms.map(|at_ms| at_ms.min(stable_ms));
        let lease = tenure.lease;
        let Some(lease) =
            cluster.commerce.leases.get(lease).filter(|_| cluster.has(Earlier::LeaseAccess))
        else {
            return;
        };
        let is_starting = |node: &NodeId| {
            cluster.nodes.get(*node).is_some_and(|node| node.liveness == Liveness::Up)
                && Self::tenure(cluster, *node)
                    .and_then(|tenure| tenure.live_ssh())
                    .is_some_and(|ssh| ssh.port.is_none())
        };
        // Servers start roughly in the order of the nodes, so a search from the end stops early.
        if !lease.nodes.iter().rev().any(is_starting) {
            outcome.effects.extend(lease.nodes.iter().map(|node| Effect::Push(*node)));
        }
    }

    pub(crate) fn tend_ssh(cluster: &mut Cluster, id: NodeId, outcome: &mut Outcome) {
        let node = cluster.nodes.get(id).expect("the caller looked it up");
        let (tenure, lease) = node
            .sold
            .as_deref()
            .zip(cluster.commerce.lease_on(node))
            .expect("the caller looked it up");
        let is_wanted = tenure.stage == TenureStage::Held
            && lease.phase == LeasePhase::Open
            && !lease.keys.is_empty()
            && cluster.commerce.check_buyer(&lease.tenant).is_ok()
            && node.liveness == Liveness::Up;
        let is_due =
            |ssh: &Ssh| ssh.ended_ms.is_some_and(|at_ms| at_ms + PAUSE_MS <= cluster.meta.now_ms);
        if is_wanted && tenure.ssh.as_ref().is_none_or(is_due) {
            cluster.meta.last_allocation += 1;
            let (allocation, epoch) = (AllocationId(cluster.meta.last_allocation), cluster.epoch());
            Self::tenure_mut(cluster, id).ssh = Some(Ssh {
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
    pub(crate) fn ssh_report(cluster: &mut Cluster, report: &TaskReport, outcome: &mut Outcome) {
        let is_it = |ssh: &Ssh| (ssh.allocation, ssh.epoch) == (report.allocation, report.epoch);
        if !Self::tenure(cluster, report.node)
            .and_then(|tenure| tenure.live_ssh())
            .is_some_and(is_it)
        {
            return;
        }
        // `end_ssh` does not receive the time, so record it first.
        if let Some(ended_ms) = report.ended_ms.filter(|_| !report.phase.live()) {
            Self::correct_outage_bill(cluster, report.node, Some(ended_ms));
        }
        match report.phase {
            TaskPhase::Bound => {}
            TaskPhase::Running | TaskPhase::Ready => {
                let ssh =
                    Self::tenure_mut(cluster, report.node).ssh.as_mut().expect("looked up above");
                let is_new = ssh.port.replace(report.port) != Some(report.port);
                if !report.message.is_empty() {
                    ssh.said = clip(report.message.clone());
                }
                if is_new {
                    Self::ssh_started(cluster, report.node, outcome);
                }
            }
            TaskPhase::Exited { code: 127 } => {
                Self::end_ssh(cluster, report.node, SshEnd::NotInstalled, "", outcome)
            }
            TaskPhase::Exited { code } => Self::end_ssh(
                cluster,
                report.node,
                SshEnd::Exited { code },
                &report.message,
                outcome,
            ),
            TaskPhase::Lost => {
                Self::end_ssh(cluster, report.node, SshEnd::Lost, &report.message, outcome)
            }
        }
    }

    /// The agent has connected, and does not report the SSH server that ran on its node.
    pub(crate) fn check_ssh_known(
        cluster: &mut Cluster,
        report: &NodeReport,
        outcome: &mut Outcome,
    ) {
        let is_known =
            |ssh: &Ssh| report.tasks.iter().any(|task| task.allocation == ssh.allocation);
        if Self::tenure(cluster, report.node)
            .and_then(|tenure| tenure.live_ssh())
            .is_some_and(|ssh| ssh.port.is_some() && !is_known(ssh))
        {
            Self::end_ssh(cluster, report.node, SshEnd::NodeRestarted, "", outcome);
        }
    }

    pub(crate) fn end_ssh(
        cluster: &mut Cluster,
        id: NodeId,
        end: SshEnd,
        message: &str,
        outcome: &mut Outcome,
    ) {
        if Self::tenure(cluster, id).and_then(|tenure| tenure.live_ssh()).is_some() {
            let now_ms = cluster.meta.now_ms;
            let lease = Self::tenure(cluster, id)
                .and_then(|tenure| cluster.commerce.leases.get(tenure.lease));
            if end.is_fault()
                && lease.is_some_and(|lease| !lease.keys.is_empty())
                && cluster.has(Earlier::FaultCredits)
            {
                *Self::tenure_mut(cluster, id).fault_until_ms = Some(u64::MAX);
            }
            let is_lost = matches!(end, SshEnd::Lost | SshEnd::NodeLost | SshEnd::NodeRestarted);
            let (end, said) = match cluster.has(Earlier::ErrorCodes) {
                true => (Some(end), message.to_owned()),
                false => (None, cluster.ssh_end_in_words(end, message)),
            };
            let ssh = Self::tenure_mut(cluster, id).ssh.as_mut().expect("looked up above");
            (ssh.ended_ms, ssh.port, ssh.end) = (Some(now_ms), None, Since(end));
            ssh.said = clip(said.trim_end().to_owned());
            Self::correct_outage_bill(cluster, id, (!is_lost).then_some(now_ms));
            outcome.effects.push(Effect::Push(id));
        }
    }
}
