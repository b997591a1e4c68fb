//! Handles the commands of the pod scheduler.

use std::sync::Arc;

use crate::{
    Cluster,
    model::{
        AllocationId, Answer, Effect, FillerId, JobId, NodeId, Outcome, Principal, Replan, Reply,
        reasons::{Note, Refusal, Start, Wait, Why, old_causes::CORDONED},
    },
    scheduler::{
        fillers::FillerEdit,
        jobs::{Job, JobSpec, JobState},
        nodes::{Duty, StopReason},
        pods::{PodAssignment, PodCommand, PodGroup, PodMarks, PodNode},
        roles::ReplicasPhase,
    },
};

impl Cluster {
    pub(crate) fn pod_command(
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
            PodCommand::Complete { job, attempt } => self.set_pod_quota((*job, *attempt), false),
            PodCommand::Block { job, attempt } => self.set_pod_quota((*job, *attempt), true),
            PodCommand::Replace(job, spec) => return self.replace_pod_job(*job, spec, by, outcome),
            PodCommand::Mark(all) => {
                outcome.replan = Replan::No;
                all.iter().for_each(|(id, marks)| self.mark_pods(*id, marks, outcome));
            }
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
            && !own.has_finished(one.rank as usize)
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

    fn mark_pods(&mut self, id: AllocationId, new: &PodMarks, outcome: &mut Outcome) {
        let Some(own) = self.allocations.get(id).filter(|own| self.pod_group(own).is_some()) else {
            return;
        };
        let is_gang = own.owner.filler().is_none();
        let mut finished = new.finished.clone();
        finished.retain(|rank, uid| {
            is_gang
                && own.stop.is_none()
                && own.tasks.get(*rank as usize).is_some_and(|task| task.phase.up())
                && own.pod(*rank).map_or("", |pod| &pod.uid) == uid
        });
        let (is_deleted, is_protected) =
            (new.is_deleted && own.stop.is_some(), new.is_protected && !is_gang);
        let ranks = finished
            .keys()
            .map(|rank| *rank as usize)
            .chain(0..if is_deleted { own.tasks.len() } else { 0 });
        outcome.effects.extend(ranks.map(|rank| Effect::Push(own.tasks[rank].node)));
        match is_protected {
            true => self.derived.protected.insert((own.notice_ms, id)),
            false => self.derived.protected.remove(&(own.notice_ms, id)),
        };
        let own = self.allocations.get_mut(id).expect("looked up above");
        let marks = Arc::make_mut(own.service.pod_marks.get_or_insert_default());
        marks.finished.extend(finished);
        (marks.is_deleted, marks.is_protected) = (is_deleted, is_protected);
    }

    /// Does nothing if the job has started in the meantime, or belongs to another group.
    fn replace_pod_job(
        &mut self,
        id: JobId,
        spec: &JobSpec,
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Answer {
        let waits =
            |job: &&Job| self.derived.pod_jobs.contains(&id) && self.shown_state(job).waits();
        let Some(job) = self.jobs.get(id).filter(waits) else { return Ok(Reply::Done) };
        let (old, attempt) = (job.spec.clone(), job.attempt);
        let group = |spec: &JobSpec| {
            spec.run.pods.as_ref().map(|own| (own.namespace.clone(), own.key.clone()))
        };
        if group(spec) != group(&old) {
            return Ok(Reply::Done);
        }
        let size = |spec: &JobSpec| {
            let cpus = spec
                .gangs()
                .map(|gang| u64::from(gang.workers) * u64::from(gang.resources.cpus.max(1)));
            (spec.gpus(), if spec.gpus() == 0 { cpus.sum::<u64>() } else { 0 })
        };
        let is_moved = (&spec.tenant, &spec.queue) != (&old.tenant, &old.queue)
            || spec.team.is_some() && spec.team != old.team;
        if is_moved || size(spec) > size(&old) {
            let reply = self.submit_job(spec, by, outcome)?;
            self.cancel_job(id, by, outcome).expect("the job is waiting");
            return Ok(reply);
        }
        let (mut new, pool_rules) = self.accepted_spec(spec, by)?;
        (new.user, new.run) = (old.user.clone(), old.run.clone());
        new.team = old.team.clone();
        crate::scheduler::limits::checks::check_change(
            self,
            self.jobs.get(id).expect("looked up above"),
            &new,
        )?;
        *new.run.pods = spec
            .run
            .pods
            .as_deref()
            .map(|group| Arc::new(PodGroup { complete_after: attempt, ..group.clone() }));
        self.let_go(id, &Why::Changed, outcome);
        // The members of an earlier attempt have the old roles.
        for member in self.tasks_of(id).map(|row| row.id).collect::<Vec<_>>() {
            self.let_go(member, &Why::Changed, outcome);
            self.end_job(member, JobState::Cancelled, Why::Changed, outcome);
        }
        // The indexes of jobs with roles must forget the job while it still has its roles.
        if let Some(members) = self.jobs.get_mut(id).expect("looked up above").members.as_mut() {
            **members = Default::default();
            self.list_job(id);
        }
        self.unqueue(id);
        self.count_change(&old, &new);
        let job = self.jobs.get_mut(id).expect("looked up above");
        *job.members = new.roles().map(|_| Box::default());
        (job.spec, job.pool_rules) = (Arc::new(new), pool_rules);
        self.say(id, Note::Waits(Wait { why: Why::Changed, start: Start::Unknown }), outcome);
        self.list_job(id);
        self.derived.due.insert(id);
        Ok(Reply::Job(id))
    }

    /// Records that a waiting job has its pods, or that only a quota keeps them from being created.
    fn set_pod_quota(&mut self, (id, attempt): (JobId, u32), lacks_quota: bool) {
        let is_current = |job: &Job| job.attempt == attempt && self.shown_state(job).waits();
        if self.derived.pod_jobs.contains(&id) && self.jobs.get(id).is_some_and(is_current) {
            let spec = Arc::make_mut(&mut self.jobs.get_mut(id).expect("looked up above").spec);
            if let Some(group) = spec.run.pods.as_mut().map(Arc::make_mut) {
                (group.complete_after, *group.lacks_quota) = (attempt, lacks_quota);
            }
            self.derived.due.insert(id);
        }
    }

    fn finish_pods(&mut self, (id, attempt): (JobId, u32), exit_code: i32, outcome: &mut Outcome) {
        let Some(job) = self.jobs.get(id).filter(|_| self.derived.pod_jobs.contains(&id)) else {
            return;
        };
        let is_running =
            job.state == JobState::Running || job.phase() == Some(ReplicasPhase::Active);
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
    ) -> Result<(), Refusal> {
        self.change_filler(id, &FillerEdit::Scale { max, min: None }, by, outcome)?;
        for instance in stop {
            if self.allocations.get(*instance).is_some_and(|own| own.owner.filler() == Some(id)) {
                self.stop(*instance, StopReason::Withdrawn, outcome);
            }
        }
        Ok(())
    }
}
