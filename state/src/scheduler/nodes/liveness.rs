//! Handles changes in node liveness: an agent connects, a node becomes unreachable, or a node is declared lost.

use std::sync::Arc;

use rowen_planted::{Bug, hash_order, planted};

use crate::{
    Cluster,
    model::{
        AllocationId, Answer, Earlier, Effect, NodeId, Outcome, Reply,
        reasons::{Absent, Loss, Out, Refusal, Why},
    },
    scheduler::{
        care::NodeEventKind,
        claims::ClaimEvents,
        gangs::evidence,
        guests::VisitStage,
        index::derived::Batch,
        jobs::{Job, JobState},
        nodes::{
            Duty, Liveness, Node, NodeChange, NodeReport, Owner, StopReason, TaskPhase, Vouching,
            Witnessing,
        },
        old_rules::OldWords,
        sites::SiteRules,
    },
};

impl Cluster {
    pub(crate) fn node_changes(&mut self, changes: &[NodeChange], outcome: &mut Outcome) -> Answer {
        let failing = changes.iter().filter_map(|change| match *change {
            NodeChange::Up(_) | NodeChange::UpWithFailureNotices(_) | NodeChange::Late(..) => None,
            NodeChange::Unreachable(node, came)
            | NodeChange::Silent(node, came)
            | NodeChange::Lost(node, came)
            | NodeChange::Fenced { node, came, .. } => {
                self.not_come_again(node, came).is_ok().then_some(node)
            }
        });
        self.derived.batch = Some(Batch { failing: failing.collect(), ..Batch::default() });
        for change in changes {
            // A rejected change has no effect. The leader learns of it from the node's row.
            let _ = self.node_change(change, outcome);
        }
        self.derived.batch = None;
        Ok(Reply::Done)
    }

    /// Whether the current entry declares the node unreachable, possibly in a later change.
    pub(crate) fn fails_in_this_entry(&self, node: NodeId) -> bool {
        self.derived.batch.as_ref().is_some_and(|batch| batch.failing.contains(&node))
    }

    pub(crate) fn node_change(&mut self, change: &NodeChange, outcome: &mut Outcome) -> Answer {
        match *change {
            NodeChange::Up(ref report) => self.node_up(report, outcome),
            NodeChange::UpWithFailureNotices(ref report) => {
                let earlier =
                    self.nodes.get(report.node).and_then(|node| *node.failure_notices_since);
                let since = earlier.unwrap_or(self.epoch());
                let reply = self.node_up(report, outcome)?;
                let node = self.nodes.get_mut(report.node).expect("node_up found it");
                *node.failure_notices_since = Some(since);
                Ok(reply)
            }
            NodeChange::Late(id, came, is_late) => {
                self.not_come_again(id, came)?;
                let node = self.nodes.get_mut(id).expect("looked up above");
                *node.is_late = is_late && node.liveness == Liveness::Up;
                // A pending placement stays, because its victims are already stopping. It is checked again before its start.
                if is_late {
                    self.drop_spare(id);
                }
                Ok(Reply::Done)
            }
            NodeChange::Unreachable(node, came) => {
                self.vouching(&Vouching::Unreachable { node, came }, outcome)
            }
            NodeChange::Silent(node, came) => {
                self.not_come_again(node, came)?;
                self.node_silent(node, outcome)
            }
            NodeChange::Lost(node, came) => {
                self.not_come_again(node, came)?;
                self.node_lost(node, outcome)
            }
            NodeChange::Fenced { node, came, ref stopped, ref exited } => {
                self.not_come_again(node, came)?;
                self.node_fenced(node, stopped, exited, outcome);
                Ok(Reply::Done)
            }
        }
    }

    /// Handles an agent's connection or reconnection, and reconciles its reported tasks with the state.
    pub(crate) fn node_up(&mut self, report: &NodeReport, outcome: &mut Outcome) -> Answer {
        self.may_come(report)?;
        SiteRules::await_site(self, report.node);
        let tolerating = evidence::tolerating(self, report.node);
        let (now_ms, index, version) = (self.meta.now_ms, self.meta.applied, self.meta.version);
        let node = self.nodes.get_mut(report.node).expect("may_come found it");
        let rebooted = !node.boot_id.is_empty() && node.boot_id != report.boot_id;
        self.meta.guests.connect(node, &report.boot_id, now_ms);
        let witness = report.witness.0.clone().filter(|_| !node.is_guest());
        node.boot_id.clone_from(&report.boot_id);
        node.addr.clone_from(&report.addr);
        node.ports.clone_from(&report.ports);
        node.version.clone_from(&report.version);
        node.folder.clone_from(&report.folder);
        (node.said_ms, node.came) = (report.said_ms, index);
        node.simulated = report.simulated;
        *node.failure_notices_since = None;
        *node.is_late = false;
        let was_down = std::mem::replace(&mut node.liveness, Liveness::Up) == Liveness::Lost;
        let rejoins = node.witnessing.is_awaited
            && node.duty != Duty::Draining
            && Earlier::Sites.is_in(version);
        let witnessing = Arc::make_mut(&mut node.witnessing);
        if rebooted {
            // Agents discard the witnesses of an earlier boot. After a restore, the reboot may itself be long past.
            let Witnessing { is_unknown, is_unreported, .. } = *witnessing;
            *witnessing = Witnessing { is_unknown, is_unreported, ..Witnessing::default() };
        }
        (witnessing.own, witnessing.is_awaited) = (witness, false);
        if planted(Bug::DrainForgotten) {
            node.duty = Duty::InService;
        }
        if !Earlier::PartHealth.is_in(version) {
            for (ordinal, slot) in (0u32..).zip(&mut node.gpus) {
                slot.healthy = report.healthy.contains(ordinal);
            }
        }
        node.meter_unowned(now_ms);
        if was_down && !node.is_guest() {
            self.node_recovered(report.node);
        } else if rebooted && !node.is_vacant() {
            self.node_failed(report.node, NodeEventKind::Rebooted, "");
        }
        if rebooted {
            self.clear_of_blame(report.node);
        }
        if Earlier::PartHealth.is_in(version) {
            self.gpus_seen(report.node, report.healthy, outcome);
        }
        if rejoins {
            self.undrain_instances(report.node);
        }
        outcome.effects.push(Effect::Push(report.node));
        self.agent_connected(report, outcome);

        if planted(Bug::EndedRunsAgain) {
            self.restart_ended(report.node);
        }
        if rebooted {
            if planted(Bug::RebootIgnored) {
                return Ok(Reply::Done);
            }
            if self.has(Earlier::ResultsSurviveReboots) && !planted(Bug::RebootForgetsResults) {
                self.keep_results(report, outcome);
            }
            self.lose_tasks(report.node, |_, _, _| true, &Loss::NodeRestarted, outcome);
            return Ok(Reply::Done);
        }
        for task in &report.tasks {
            self.task_report(task, outcome);
        }
        evidence::blame_node(self, report.node, &tolerating, outcome);
        let unsure = self.unsure_gangs_on(report.node);
        let known = |id: AllocationId, rank: usize, phase: TaskPhase| {
            (phase == TaskPhase::Bound && !unsure.contains(&id)) // the agent will launch it
                || report.tasks.iter().any(|task| task.allocation == id && task.rank as usize == rank)
        };
        self.lose_tasks(
            report.node,
            |id, rank, phase| !known(id, rank, phase),
            &Loss::Forgotten,
            outcome,
        );
        Ok(Reply::Done)
    }

    /// Applies the exit codes of the workers that exited before their node rebooted.
    fn keep_results(&mut self, report: &NodeReport, outcome: &mut Outcome) {
        for task in &report.tasks {
            let is_worker = self
                .allocations
                .get(task.allocation)
                .is_some_and(|own| own.owner.filler().is_none());
            if is_worker && matches!(task.phase, TaskPhase::Exited { .. }) {
                self.task_report(task, outcome);
            }
        }
    }

    /// Gangs on a node that may have been launched and have ended after the backup was made from which the cluster was
    /// restored. Their next attempt may run elsewhere, so they must not be launched now.
    pub(crate) fn unsure_gangs_on(&self, id: NodeId) -> Vec<AllocationId> {
        let node = self.nodes.get(id).expect("the caller looked it up");
        let is_unsure = |owner: &AllocationId| {
            let owner = self.allocations.get(*owner).map(|allocation| allocation.owner);
            matches!(owner, Some(Owner::Gang { job, .. }) if self.is_unsure_of(job))
        };
        node.owners().into_iter().filter(is_unsure).collect()
    }

    /// This is a planted bug: when an agent connects again, jobs that have ended on its node start again.
    fn restart_ended(&mut self, id: NodeId) {
        let here = |job: &&Job| job.last_tasks.iter().any(|task| task.node == id);
        let ended = self.jobs.values().filter(|job| job.state.ended()).filter(here);
        for job in ended.map(|job| job.id).collect::<Vec<_>>() {
            self.set_job_state(job, JobState::Queued);
        }
    }

    /// Refuses a report that could make the state forget what runs on a node. Two reports that an agent sent on
    /// different streams may arrive in the wrong order, and two agents may claim to be one node.
    pub fn may_come(&self, report: &NodeReport) -> Result<(), Refusal> {
        let node = self.nodes.get(report.node).ok_or(Absent::Node(report.node))?;
        let same_boot = node.boot_id == report.boot_id;
        let has_departed = node.visit_stage() == Some(VisitStage::Departed);
        if same_boot && (has_departed || report.said_ms.is_some() && report.said_ms <= node.said_ms)
        {
            return Err(Refusal::OldReport(node.name.clone()));
        }
        let stranger = node.folder.is_some() && node.folder != report.folder;
        if stranger && self.agent_may_have_tasks(node) {
            return Err(Refusal::OtherAgent(node.name.clone()));
        }
        Ok(())
    }

    /// Whether tasks that the node's last agent started may still be running. The jobs and the SSH server of an
    /// on-demand or reserved lease keep running after the node is lost.
    fn agent_may_have_tasks(&self, node: &Node) -> bool {
        if node.is_firm() && self.has(Earlier::LeasedNodeFencing) {
            let has_ssh = node.sold.as_ref().is_some_and(|tenure| tenure.live_ssh().is_some());
            return has_ssh || self.runs_something(node);
        }
        node.liveness != Liveness::Lost && self.runs_something(node)
    }

    pub(crate) fn runs_something(&self, node: &Node) -> bool {
        let owners = node.owners().into_iter().filter_map(|id| self.allocations.get(id));
        owners
            .flat_map(|allocation| self.tasks_at(allocation, node.id))
            .any(|task| task.phase.live())
    }

    /// Refuses what the leader has decided about a silent node if its agent has connected since. The leader decides
    /// from its memory, so its entry may reach the log after that of the agent.
    pub(crate) fn not_come_again(&self, id: NodeId, came: u64) -> Result<(), Refusal> {
        let node = self.nodes.get(id).ok_or(Absent::Node(id))?;
        if node.came == came {
            return Ok(());
        }
        Err(Refusal::NodeCameAgain(node.name.clone()))
    }

    /// Nothing new is placed on a silent node. Its gangs are told to end on their other nodes too, because their tasks
    /// here are ended by the shims when the node lease runs out. Its instances leave the ready list, and their successors
    /// may start at once. The GPUs of the node stay with their owners. The tasks of a reserved or on-demand lease go on.
    /// A gang with a tolerance continues until [`Cluster::node_fenced`] or [`Cluster::node_lost`] stops it.
    pub(crate) fn node_silent(&mut self, id: NodeId, outcome: &mut Outcome) -> Answer {
        let node = self.nodes.get(id).ok_or(Absent::Node(id))?;
        let mut owners = if node.is_firm() { Vec::new() } else { node.owners() };
        match node.liveness {
            Liveness::Up => self.mark_silent(id, outcome),
            _ if node.witnessing.is_awaited => self.witnessing_mut(id).is_awaited = false,
            _ => return Ok(Reply::Done),
        }
        if planted(Bug::HashOrder) {
            hash_order(&mut owners);
        }
        for owner in owners {
            let allocation = self.allocations.get(owner);
            let is_tolerant = allocation.is_some_and(|own| *own.service.tolerance_ms > 0);
            match allocation.map(|own| own.owner) {
                _ if is_tolerant && !planted(Bug::ToleranceStopsGang) => {}
                Some(Owner::Gang { job, .. }) => {
                    self.stop_gang(job, StopReason::NodeLost, &Why::NodeLost(id), outcome);
                }
                Some(_) if self.has(Earlier::Rollouts) && !planted(Bug::SilentStaysListed) => {
                    self.stop(owner, StopReason::NodeLost, outcome);
                    self.withdraw(owner, outcome);
                }
                _ => {}
            }
        }
        evidence::blame_node(self, id, &evidence::tolerating(self, id), outcome);
        Ok(Reply::Done)
    }

    /// Stops the gangs whose tolerance has expired on a silent node, and releases the tasks that have exited there.
    fn node_fenced(
        &mut self,
        id: NodeId,
        stopped: &[AllocationId],
        exited: &[AllocationId],
        outcome: &mut Outcome,
    ) {
        let node = self.nodes.get(id).expect("the caller looked it up");
        if node.liveness != Liveness::Silent || node.is_firm() {
            return;
        }
        for owner in node.owners().into_iter().filter(|owner| stopped.contains(owner)) {
            if let Some(Owner::Gang { job, .. }) = self.allocations.get(owner).map(|own| own.owner)
            {
                self.stop_gang(job, StopReason::NodeLost, &Why::NodeLost(id), outcome);
            }
        }
        self.lose_tasks(id, |owner, _, _| exited.contains(&owner), &Loss::NodeLost, outcome);
    }

    /// Keeps new work off a node, and leaves its tasks alone.
    pub(crate) fn mark_silent(&mut self, id: NodeId, outcome: &mut Outcome) {
        if self.nodes.get(id).is_some_and(|node| !node.is_guest()) {
            self.note_silence();
        }
        let node = self.nodes.get_mut(id).expect("the caller looked it up");
        node.liveness = Liveness::Silent;
        *node.is_late = false;
        node.meter_unowned(self.meta.now_ms);
        // A hand-back may restart the node. A gang waits for it until its time limit all the same.
        if !node.sold.as_ref().is_some_and(|tenure| tenure.returns()) {
            self.release_holds_on(id, Out::Silent, outcome);
        }
    }

    /// The margin has passed, so no task that was started on the node can still run.
    pub(crate) fn node_lost(&mut self, id: NodeId, outcome: &mut Outcome) -> Answer {
        self.node_silent(id, outcome)?;
        let node = self.nodes.get_mut(id).expect("node_silent found it");
        self.meta.guests.disconnect(node, self.meta.now_ms);
        let was_up = std::mem::replace(&mut node.liveness, Liveness::Lost) == Liveness::Silent;
        let is_guest = node.is_guest();
        if !node.is_firm() {
            self.lose_all(id, outcome);
        }
        if is_guest {
            self.reset_guest_gpus(id);
        }
        if was_up {
            self.node_failed(id, NodeEventKind::Down, "");
        }
        Ok(Reply::Done)
    }

    fn lose_all(&mut self, id: NodeId, outcome: &mut Outcome) {
        self.tasks_lost(id, outcome);
        self.lose_tasks(id, |_, _, _| true, &Loss::NodeLost, outcome);
    }

    /// Handles an operator's declaration that a machine is powered off. It is rejected if the agent is connected.
    pub(crate) fn forget_node(&mut self, id: NodeId, outcome: &mut Outcome) -> Answer {
        let node = self.nodes.get(id).ok_or(Absent::Node(id))?;
        if node.liveness == Liveness::Up {
            return Err(Refusal::NodeHeard(node.name.clone()));
        }
        let is_firm = node.is_firm();
        self.node_lost(id, outcome)?;
        self.witnessing_mut(id).set_reported();
        if is_firm {
            self.lose_all(id, outcome);
        }
        Ok(Reply::Done)
    }

    /// Marks those live tasks of a node as lost for which `lost` returns true, and gives their GPUs back.
    pub(crate) fn lose_tasks(
        &mut self,
        id: NodeId,
        lost: impl Fn(AllocationId, usize, TaskPhase) -> bool,
        how: &Loss,
        outcome: &mut Outcome,
    ) {
        let node = self.nodes.get(id).expect("the caller looked it up");
        let message = self.loss_in_words(how);
        for owner in node.owners() {
            // A replica that had exited has ended with its last peer.
            let Some(allocation) = self.allocations.get(owner) else { continue };
            let gang = match allocation.owner {
                Owner::Gang { job, .. } => Some(job),
                Owner::Instance { .. } => None,
            };
            let is_lost = |rank: &usize| {
                let phase = allocation.tasks[*rank].phase;
                phase.live() && lost(owner, *rank, phase)
            };
            let ranks: Vec<usize> = self.ranks_on(allocation, id).filter(is_lost).collect();
            for rank in ranks {
                if let Some(job) = gang {
                    let (reason, how) = self.cause_of_loss(owner, how);
                    let why = Why::WorkerLost { rank: rank as u32, node: id, how };
                    self.stop_gang(job, reason, &why, outcome);
                    self.release_task(owner, rank, outcome);
                }
                self.task_changed(owner, rank, (TaskPhase::Lost, None), 0, message, outcome);
            }
        }
        self.advance_holds(&[id], outcome);
    }
}
