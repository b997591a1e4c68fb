//! Handles the commands of the pod scheduler.

use std::sync::Arc;

use super::Answer;
use crate::{
    AllocationId, Cluster, Duty, Effect, FillerEdit, FillerId, Job, JobId, JobState, MembersPhase,
    NodeId, Outcome, PodAssignment, PodCommand, PodNode, Principal, Replan, Reply, StopReason, Why,
};

/// The reason of a cordon that follows Kubernetes. It is stored, so do not reword it.
const CORDONED: &str = "cordoned in Kubernetes";

impl Cluster {
    pub(super) fn pod_command(
        &mut self,
        command: &PodCommand,
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Answer {
        match command {
            PodCommand::SetNodes(nodes) => {
                nodes.iter().for_each(|(id, new)| self.set_pod_node(*id, new.clone(), outcome));
                self.refresh_machines();
            }
            PodCommand::Assign(all) => {
                outcome.replan = Replan::No;
                all.iter().for_each(|one| self.assign_pod(one, outcome));
            }
            PodCommand::Complete { job, attempt } => self.complete_pods(*job, *attempt),
            PodCommand::Finish { job, attempt, exit_code } => {
                self.finish_pods((*job, *attempt), *exit_code, outcome);
            }
            PodCommand::Resize { filler, max, stop } => {
                self.resize_pod_filler(*filler, (*max, stop), by, outcome)?
            }
        }
        Ok(Reply::Done)
    }

    fn set_pod_node(&mut self, id: NodeId, new: Option<Arc<PodNode>>, outcome: &mut Outcome) {
        let Some(pos) = self.pos_of(id) else { return };
        let is_in_repair = self.repair_of(id).is_some();
        let node = self.nodes.get_mut(id).expect("it has a position");
        let is_cordoned =
            |pods: &Option<Arc<PodNode>>| pods.as_ref().is_some_and(|pods| pods.is_cordoned);
        let change = (is_cordoned(&node.pods), is_cordoned(&new));
        *node.pods = new;
        (node.cpus, node.memory_mib) =
            node.capacity(&self.fabric.nodes[self.derived.index.node_record(pos)]);
        // Kubernetes never overrides a cordon, a drain or a repair that began in Rowen.
        let changed = match (change, node.duty) {
            ((_, true), Duty::InService) => self.cordon_node(id, CORDONED, outcome),
            ((true, false), Duty::Cordoned) if node.reason == CORDONED && !is_in_repair => {
                self.undrain_node(id)
            }
            _ => return,
        };
        changed.expect("the node exists");
    }

    fn assign_pod(&mut self, one: &PodAssignment, outcome: &mut Outcome) {
        let Some(own) = self.allocations.get(one.allocation) else { return };
        let Some(task) = own.tasks.get(one.rank as usize) else { return };
        let is_valid = own.epoch == one.epoch
            && own.stop.is_none()
            && self.pod_group(own).is_some()
            && own.pod(one.rank).map(|pod| &pod.uid) == one.replaces.as_ref()
            && one.pod.requests.values().all(|gpus| gpus.without(task.gpus).is_empty());
        if is_valid {
            outcome.effects.push(Effect::Push(task.node));
            let own = self.allocations.get_mut(one.allocation).expect("looked up above");
            Arc::make_mut(own.service.pods.get_or_insert_default())
                .insert(one.rank, one.pod.clone());
        }
    }

    fn complete_pods(&mut self, id: JobId, attempt: u32) {
        let is_current = |job: &Job| job.attempt == attempt && self.shown_state(job).waits();
        if self.derived.pod_jobs.contains(&id) && self.jobs.get(id).is_some_and(is_current) {
            let spec = Arc::make_mut(&mut self.jobs.get_mut(id).expect("looked up above").spec);
            spec.run
                .pods
                .iter_mut()
                .for_each(|group| Arc::make_mut(group).complete_after = attempt);
            self.derived.due.insert(id);
        }
    }

    fn finish_pods(&mut self, (id, attempt): (JobId, u32), exit_code: i32, outcome: &mut Outcome) {
        let Some(job) = self.jobs.get(id).filter(|_| self.derived.pod_jobs.contains(&id)) else {
            return;
        };
        let is_running =
            job.state == JobState::Running || job.phase() == Some(MembersPhase::Active);
        if !is_running || job.attempt != attempt {
            return;
        }
        let (state, reason, why) = match exit_code {
            0 => (JobState::Completed, StopReason::Finished, Why::Completed),
            _ => (JobState::Failed, StopReason::TaskFailed, Why::PodFailed { exit_code }),
        };
        let job = self.jobs.get_mut(id).expect("looked up above");
        job.exit_code = exit_code;
        if job.members.is_some() {
            self.end_members(id, state, why);
            self.derived.due.insert(id);
        } else {
            self.stop_gang(id, reason, &why, outcome);
        }
    }

    /// Scaling alone could stop an instance whose pod is still wanted.
    fn resize_pod_filler(
        &mut self,
        id: FillerId,
        (max, stop): (u32, &[AllocationId]),
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Result<(), crate::Refusal> {
        self.change_filler(id, &FillerEdit::Scale { max, min: None }, by, outcome)?;
        for instance in stop {
            if self.allocations.get(*instance).is_some_and(|own| own.owner.filler() == Some(id)) {
                self.stop(*instance, StopReason::Withdrawn, outcome);
            }
        }
        Ok(())
    }
}
