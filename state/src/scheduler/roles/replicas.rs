//! Keeps the replicas of a role within its range, and carries out the planner's decisions about extra replicas.

use std::sync::Arc;

use crate::{
    Cluster,
    model::{
        AllocationId, Earlier, FieldError, JobId, Outcome, Place, Replan, ReplicaRange,
        reasons::{Misfit, Note, Problem, RoleProblem, RoleWhy, Start, Wait, Why},
    },
    scheduler::{
        claims::Claims,
        jobs::{Job, JobSpec, JobState, TaskOf},
        limits::holders,
        nodes::StopReason,
        plans::ReplicaDecision,
        queues::queue::Charge,
        roles::{ReplicaIndex, ReplicasPhase, RoleReplica},
    },
};

impl Cluster {
    /// Adds, converts and removes replicas until the role has its minimum of required ones, and its maximum in total.
    pub(crate) fn resize_role(&mut self, id: JobId, role: usize, outcome: &mut Outcome) {
        let (job, members) = (self.jobs.get(id).expect("the job is active"), self.members(id));
        let spec = &job.spec.roles().expect("the job has roles").all[role];
        let (min, max) = (spec.min as usize, spec.max as usize);
        let [completed, failed] = [JobState::Completed, JobState::Failed]
            .map(|state| members.ended(role, state) as usize);
        let is_ready = self.may_launch(job, role);
        // New replicas wait for the numbers of those that are being removed.
        let may_add =
            self.replicas_of(job, role).all(|row| row.stopping != Some(StopReason::Cancelled));
        // The last rows are the first to be converted or removed: those that wait, and then the highest numbers.
        let mut rows: Vec<&Job> = self
            .replicas_of(job, role)
            .filter(|row| row.stopping != Some(StopReason::Cancelled))
            .collect();
        rows.sort_by_key(|row| !row.state.has_gpus());
        let ids = |is_extra: bool| {
            rows.iter()
                .filter(|row| row.spec.is_extra() == is_extra)
                .map(|row| row.id)
                .collect::<Vec<_>>()
        };
        let (mut required, mut extras) = (ids(false), ids(true));
        let waits = |cluster: &Cluster, member: &JobId| {
            cluster.jobs.get(*member).is_some_and(|row| row.state.waits())
        };

        while required.len() > min
            || (required.len() + completed > min
                && required.last().is_some_and(|last| waits(self, last)))
        {
            let member = required.pop().expect("the list is not empty");
            self.let_go(member, &Why::Roles(RoleWhy::NotNeeded), outcome);
            self.set_extra(member, true);
            extras.push(member);
            outcome.replan = Replan::All;
        }
        // A running extra replica becomes a required one only if the planner agrees: see `Cluster::promote`.
        while required.len() + completed < min {
            let member = extras.pop_if(|last| waits(self, last));
            if member.is_none() && !may_add {
                break;
            }
            member.into_iter().for_each(|member| self.set_extra(member, false));
            required.push(member.unwrap_or_else(|| self.add_replica(id, role, false, outcome)));
            outcome.replan = Replan::All;
        }
        // Once a replica has completed, the role is ending, and a new one might wait for its peers forever.
        let wanted = max.saturating_sub(required.len() + completed + failed);
        let may_stop = !required.iter().any(|member| waits(self, member));
        let is_surplus =
            |cluster: &Cluster, member: &JobId, count: usize| match waits(cluster, member) {
                true => count > wanted || completed > 0,
                false => count > wanted && may_stop,
            };
        while let Some(member) =
            extras.last().copied().filter(|last| is_surplus(self, last, extras.len()))
        {
            extras.pop();
            let why = Why::Roles(RoleWhy::NotNeeded);
            match self.jobs.get_mut(member).expect("it has a row") {
                row if row.state.waits() => self.end_job(member, JobState::Cancelled, why, outcome),
                row if row.stopping.is_some() => row.stopping = Some(StopReason::Cancelled),
                _ => self.stop_gang(member, StopReason::Cancelled, &why, outcome),
            }
        }
        // Extra replicas take no GPUs before they can be launched.
        while extras.len() < wanted && completed == 0 && may_add && is_ready {
            extras.push(self.add_replica(id, role, true, outcome));
        }
        for member in required.into_iter().chain(extras.into_iter().filter(|_| is_ready)) {
            self.enqueue_replica(member, outcome);
        }
    }

    /// Shows a waiting replica to the planner. The wait of an extra replica is not lost time.
    fn enqueue_replica(&mut self, member: JobId, outcome: &mut Outcome) {
        let Some(row) = self.jobs.get(member).filter(|row| row.state == JobState::Queued) else {
            return;
        };
        let why = Why::Roles(RoleWhy::AwaitsIdleGpus);
        let is_extra = row.spec.is_extra();
        let is_told = matches!(
            row.reason.why(),
            Some(Why::Roles(RoleWhy::AwaitsIdleGpus | RoleWhy::Extra(_)))
        );
        let whole = self
            .jobs
            .get(row.turn())
            .filter(|job| job.spec.time_limit_ms == row.spec.time_limit_ms);
        // The planner must not keep the replica from a gap that ends after the job does.
        if let Some(end_ms) = whole.and_then(Job::limit_ms) {
            self.set_member_limit(member, Some(end_ms.saturating_sub(self.meta.now_ms).max(1)));
        }
        self.block(member, None, outcome);
        if is_extra && !is_told {
            self.meter_wait(member, false);
            self.say(member, Note::Waits(Wait { why, start: Start::Unknown }), outcome);
            outcome.replan = Replan::All;
        }
    }

    pub(crate) fn set_member_limit(&mut self, member: JobId, limit_ms: Option<u64>) {
        if self.jobs.get(member).is_some_and(|row| row.spec.time_limit_ms != limit_ms) {
            self.unqueue(member);
            Arc::make_mut(&mut self.jobs.get_mut(member).expect("it has a row").spec)
                .time_limit_ms = limit_ms;
            self.list_job(member);
        }
    }

    /// Adds a replica with the lowest unused number.
    fn add_replica(
        &mut self,
        id: JobId,
        role: usize,
        is_extra: bool,
        outcome: &mut Outcome,
    ) -> JobId {
        let all = &self.members(id).all;
        let mut indexes = (0..).map_while(|replica| ReplicaIndex { role, replica }.index());
        let index = indexes.find(|index| {
            all.get(index).is_none_or(|member| member.end == Some(JobState::Cancelled))
        });
        self.add_member(id, index.expect("a role has few replicas"), is_extra, outcome)
    }

    /// Gives a member a row, which is hidden from the planner.
    pub(crate) fn add_member(
        &mut self,
        id: JobId,
        index: u32,
        is_extra: bool,
        outcome: &mut Outcome,
    ) -> JobId {
        let job = self.jobs.get(id).expect("the job is active");
        let spec = self.member_spec(job, ReplicaIndex::of(index).role, is_extra);
        // A new row continues the numbers of an earlier one, because programs use them for fencing.
        let earlier =
            self.members(id).all.get(&index).map(|member| (member.first_rank, member.last_attempt));
        let attempt = earlier.map_or(0, |(_, attempt)| attempt);
        let row = Job {
            attempt,
            task_of: Some(TaskOf { array: id, number: job.number, index }),
            user: job.user.clone(),
            own_id: job.own_id,
            pool_rules: job.pool_rules,
            blocked: true,
            ..Job::new(
                JobId(self.meta.last_job + 1),
                Arc::new(spec),
                self.meta.now_ms,
                self.meta.applied,
            )
        };
        self.meta.last_job += 1;
        let (member, workers) = (row.id, row.spec.workers);
        let number = self.count_job(&row.spec, false).expect("only submissions are limited");
        self.share_texts(&row.spec);
        self.jobs.insert(member, Job { number, ..row });
        self.say(member, Note::Submitted, outcome);
        self.list_job(member);
        let members = self.members_mut(id);
        let first_rank = earlier.map_or(members.next_rank, |(rank, _)| rank);
        members.by_rank.insert(first_rank, index);
        members.next_rank = members.next_rank.max(first_rank + workers);
        members.all.insert(
            index,
            RoleReplica {
                id: member,
                first_rank,
                end: None,
                first_attempt: attempt + 1,
                last_attempt: attempt,
                last_tasks: Default::default(),
                failed_as_required: false.into(),
            },
        );
        member
    }

    fn member_spec(&self, job: &Job, role: usize, is_extra: bool) -> JobSpec {
        let mut spec = job
            .spec
            .replica(role, job.members.as_ref().and_then(|members| members.within.as_ref()));
        if is_extra && !spec.resources.is_cpu_only() {
            (spec.resources.preemptible, *spec.control.no_requeue) = (true, false);
            spec.notice_ms = spec.notice_ms.min(self.longest_notice_ms());
        }
        spec
    }

    /// Makes a member without a pending placement an extra or a required replica, with its job's current settings.
    pub(crate) fn set_extra(&mut self, member: JobId, is_extra: bool) {
        let row = self.jobs.get(member).expect("it has a row");
        let (job, index) =
            self.jobs.get(row.turn()).zip(row.replica_index()).expect("it is a member");
        let (old, new) = (row.spec.clone(), Arc::new(self.member_spec(job, index.role, is_extra)));
        let (own, gpus, pool_rules) = (row.allocation, self.gpus_of_attempt(row), job.pool_rules);
        self.unqueue(member);
        self.count_change(&old, &new);
        let row = self.jobs.get_mut(member).expect("it has a row");
        (row.spec, row.pool_rules) = (new.clone(), pool_rules);
        self.list_job(member);
        let Some(own) = own else { return };
        self.queue_uses(&old, &gpus, Charge::GivenBack);
        self.queue_uses(&new, &gpus, Charge::Taken);
        self.write_load(self.had_milli(self.allocations.get(own)), Charge::GivenBack);
        self.change_allocation(own, |own| {
            own.resources.preemptible = new.resources.preemptible;
            own.notice_ms = own.notice_ms.min(new.notice_ms);
        });
        self.write_load(self.had_milli(self.allocations.get(own)), Charge::Taken);
        self.refresh_rooms_of(own);
    }

    /// Checks a new range of replicas, and writes it to `spec`.
    pub fn write_range(spec: &mut JobSpec, range: &ReplicaRange) -> Result<(), FieldError> {
        let invalid = |problem| FieldError::invalid("role", Problem::Roles(problem));
        let role = spec.roles_mut().find(|role| role.name == range.role);
        let role = role.ok_or_else(|| invalid(RoleProblem::NoSuchRole))?;
        if !role.restarts_alone {
            return Err(invalid(RoleProblem::FixedReplicas));
        }
        (role.min, role.max) = (range.min, range.max);
        spec.take_size_from_roles();
        Ok(())
    }

    /// Rejects a larger minimum that exceeds a limit or the cluster. It would requeue a healthy job forever.
    pub fn check_larger_minimum(&self, old: &JobSpec, new: &JobSpec) -> Result<(), FieldError> {
        if new.gpus() <= old.gpus() {
            return Ok(());
        }
        let queues = holders::of_job(self, new).into_iter();
        let limits =
            queues.flat_map(|queue| [queue.spec.quota.limit_gpus, queue.spec.user_limit_gpus]);
        let all = self
            .nodes
            .values()
            .filter(|node| node.takes_jobs())
            .map(|node| node.gpus.len() as u64)
            .sum();
        match new.gpus() <= limits.flatten().fold(all, u64::min) {
            true => Ok(()),
            false => Err(FieldError::invalid("replicas", Problem::Roles(RoleProblem::NeverFits))),
        }
    }

    /// Releases the pending placements of a job whose settings change, because they were chosen for the old ones.
    pub(crate) fn release_members(&mut self, id: JobId, outcome: &mut Outcome) {
        if self.jobs.get(id).is_some_and(|job| job.phase() == Some(ReplicasPhase::Pending)) {
            self.member_ids(id)
                .into_iter()
                .for_each(|member| _ = self.let_go(member, &Why::Changed, outcome));
        }
    }

    pub(crate) fn decide_replica(
        &mut self,
        decision: &ReplicaDecision,
        outcome: &mut Outcome,
    ) -> Result<(), Misfit> {
        match decision {
            ReplicaDecision::Promote { waiting, extra } => {
                self.check_promotion(*waiting, *extra)?;
                self.set_extra(*extra, false);
                self.set_extra(*waiting, true);
                let row = self.jobs.get(*waiting).expect("it was checked");
                let TaskOf { array: job, index, .. } = row.task_of.expect("it is a member");
                if row.failures > 0 && self.has(Earlier::ReplicaSupervision) {
                    self.members_mut(job)
                        .all
                        .entry(index)
                        .and_modify(|one| *one.failed_as_required = true);
                }
                self.derived.due.insert(job);
            }
            ReplicaDecision::MakeRoom { extra, victims } => {
                self.queued(*extra)?;
                let spec = &self.jobs.get(*extra).expect("it is queued").spec;
                let value_micros =
                    if spec.is_extra() { self.replica_value_micros(&spec.queue) } else { 0 };
                let is_cheaper = |victim: &AllocationId| {
                    self.instance_with_filler(*victim).is_some_and(|(own, filler)| {
                        let yields = spec.is_extra() && filler.is_kept_warm(own);
                        own.is_evictable() && (yields || filler.value_micros() < value_micros)
                    })
                };
                if let Some(victim) = victims.iter().find(|victim| !is_cheaper(victim)) {
                    return Err(Misfit::MayNotLeave(*victim));
                }
                self.evict_for(*extra, victims, outcome);
            }
            ReplicaDecision::OverLimit { extra } => {
                let row = self
                    .jobs
                    .get(*extra)
                    .filter(|row| row.spec.is_extra() && row.allocation.is_some());
                let by = row.ok_or(Misfit::NotRunning(*extra))?.turn();
                self.stop_gang(
                    *extra,
                    StopReason::Evicted { by },
                    &Why::Roles(RoleWhy::OverLimit),
                    outcome,
                );
            }
        }
        Ok(())
    }

    /// Whether no lease or calendar reservation keeps an extra replica from these places.
    pub fn admits_extra(&self, id: JobId, places: &[Place]) -> bool {
        self.check_sold(id, places).and_then(|()| self.check_reserved(id, places)).is_ok()
    }

    /// Checks that a running extra replica can take the place of a waiting required replica of the same role.
    pub fn check_promotion(&self, waiting: JobId, extra: JobId) -> Result<(), Misfit> {
        self.queued(waiting)?;
        let row = self.jobs.get(waiting).expect("it is queued");
        let role = |row: &Job| row.replica_index().map(|index| (row.turn(), index.role));
        let is_sibling = |other: &&Job| {
            other.spec.is_extra()
                && !row.spec.is_extra()
                && role(other) == role(row)
                && other.stopping.is_none()
        };
        let own = self
            .jobs
            .get(extra)
            .filter(is_sibling)
            .and_then(|other| self.allocations.get(other.allocation?));
        let tasks = &own.ok_or(Misfit::NotRunning(extra))?.tasks;
        let places: Vec<Place> =
            tasks.iter().map(|task| Place { node: task.node, gpus: task.gpus }).collect();
        self.check_sold(waiting, &places)?;
        self.check_reserved(waiting, &places)?;
        self.check_limits(&row.spec, &self.gpus_of(&places))
    }
}
