//! Runs a job with roles. After any member has changed, [`Cluster::advance_members`] derives what follows for the whole
//! job, within the same log entry.

use std::collections::BTreeSet;

use crate::{
    Cluster,
    model::{
        Earlier, Effect, JobId, Outcome, Replan,
        reasons::{Asker, Moment, Note, RoleWhy, StopKind, Why},
    },
    scheduler::{
        gangs::TERMINATED,
        jobs::{Job, JobState, Recovery, Retry},
        limits::restarts,
        nodes::StopReason,
        roles::{ReplicasPhase, RoleReplicas, Roles},
    },
};

impl Cluster {
    pub(crate) fn advance_members(&mut self, id: JobId, outcome: &mut Outcome) {
        match self.members(id).phase {
            ReplicasPhase::Waiting => {}
            ReplicasPhase::Pending => self.review_pending(id, outcome),
            ReplicasPhase::Active => self.review_active(id, outcome),
            ReplicasPhase::Stopping => self.review_stopping(id, outcome),
        }
        let members = self.members(id);
        if let Some((state, why)) =
            members.ending.clone().filter(|_| members.phase == ReplicasPhase::Waiting)
        {
            for member in self.member_ids(id) {
                self.end_job(member, JobState::Cancelled, why.clone(), outcome);
            }
            self.end_job(id, state, why, outcome);
        }
    }

    fn review_active(&mut self, id: JobId, outcome: &mut Outcome) {
        let job = self.jobs.get(id).expect("the job is active");
        let (spec, members) = (job.spec.clone(), self.members(id));
        let roles = spec.roles().expect("the job has roles");
        let is_finished = |role: usize| self.completed_replicas(job, role) >= roles.all[role].min;
        let cause = members
            .ending
            .as_ref()
            .map(|(_, why)| why.clone())
            .or_else(|| self.interruption(job))
            .or(job.on_hold.map(Why::OnHold));
        if let Some(why) = cause {
            return self.stop_members(id, why, outcome);
        }
        let is_complete = match spec.runs_once() {
            true => members
                .all
                .values()
                .next()
                .is_some_and(|first| first.end == Some(JobState::Completed)),
            false => {
                (0..roles.all.len()).filter(|role| roles.all[*role].must_finish).all(is_finished)
            }
        };
        if is_complete {
            let stops_others = self.tasks_of(id).any(|member| member.state.has_gpus());
            let why = match stops_others && !spec.runs_once() {
                true => Why::Roles(RoleWhy::OthersFinished),
                false => Why::Completed,
            };
            self.end_members(id, JobState::Completed, why.clone());
            return self.stop_members(id, why, outcome);
        }
        if spec.runs_once() && self.has(Earlier::ComponentCancels) {
            return; // A canceled component is not replaced.
        }
        self.watch_readiness(id, outcome);
        (0..roles.all.len()).for_each(|role| self.resize_role(id, role, outcome));
        self.launch_waiting_members(id, roles, outcome);
        self.watch_minimum(id, roles, outcome);
    }

    /// Why the whole job must stop, if a member has stopped that cannot restart alone.
    fn interruption(&self, job: &Job) -> Option<Why> {
        self.tasks_of(job.id).find_map(|member| {
            let (Note::Stops(why) | Note::QueuedAgain(why)) = &member.reason else { return None };
            let restarts_alone = self.role_of(member)?.1.restarts_alone;
            match why {
                Why::TimeLimit { .. } => Some(why.clone()),
                Why::Cancelled { .. } if self.is_later_component(member) => None,
                _ if restarts_alone || member.stopping == Some(StopReason::Finished) => None,
                _ => Some(self.about_member(member, why.clone())),
            }
        })
    }

    /// Whether a member belongs to a batch job, but does not run the job's command.
    fn is_later_component(&self, member: &Job) -> bool {
        self.is_component(member) && member.task_of.is_some_and(|task| task.index > 0)
    }

    /// Names the member that a cause concerns.
    pub(crate) fn about_member(&self, member: &Job, why: Why) -> Why {
        match self.role_of(member).zip(member.replica_index()) {
            _ if self.has(Earlier::Recovery)
                && matches!(why, Why::Roles(RoleWhy::Member { .. })) =>
            {
                why
            }
            Some(((_, role), index))
                if !matches!(
                    why,
                    Why::TimeLimit { .. } | Why::Cancelled { .. } | Why::Idle { .. }
                ) =>
            {
                let replica = (role.max > 1).then_some(index.replica);
                Why::Roles(RoleWhy::Member { role: role.name.clone(), replica, why: Box::new(why) })
            }
            _ => why,
        }
    }

    /// Launches the members whose awaited roles have become ready.
    fn launch_waiting_members(&mut self, id: JobId, roles: &Roles, outcome: &mut Outcome) {
        for at in (0..roles.all.len()).filter(|at| !roles.all[*at].after.is_empty()) {
            let job = self.jobs.get(id).expect("the job is active");
            let own = self
                .replicas_of(job, at)
                .filter_map(|member| self.allocations.get(member.allocation?));
            let deferred: Vec<_> =
                own.filter(|own| *own.service.is_deferred).map(|own| own.id).collect();
            if deferred.is_empty() || !self.may_launch(job, at) {
                continue;
            }
            let epoch = self.epoch();
            for allocation in deferred {
                let own = self.allocations.get_mut(allocation).expect("it was just listed");
                // An agent launches tasks without GPUs only in the order of their epochs. It has not seen this one yet.
                if own.resources.is_cpu_only() && own.stop.is_none() {
                    own.epoch = epoch;
                }
                *own.service.is_deferred = false;
                outcome.effects.extend(own.tasks.iter().map(|task| Effect::Push(task.node)));
            }
        }
    }

    /// Whether all roles that a role waits for are ready, or have completed.
    pub(crate) fn may_launch(&self, job: &Job, role: usize) -> bool {
        let roles = job.spec.roles().expect("the job has roles");
        roles.all[role].after.iter().filter_map(|name| roles.position(name)).all(|other| {
            let ready = self.replicas_of(job, other).filter(|member| self.is_ready(member)).count();
            ready as u32 + self.completed_replicas(job, other) >= roles.all[other].min
        })
    }

    /// Stops the replicas whose readiness timeout has expired. That counts as a failure.
    fn watch_readiness(&mut self, id: JobId, outcome: &mut Outcome) {
        let unready = self.tasks_of(id).filter_map(|row| {
            let timeout_ms = self.role_of(row)?.1.ready_timeout_ms.0?;
            let is_awaited =
                row.state == JobState::Running && !self.is_ready(row) && !self.has_exited(row);
            is_awaited.then_some((row.running_ms? + timeout_ms, row.id, timeout_ms / 1_000))
        });
        let (late, waiting): (Vec<_>, Vec<_>) =
            unready.partition(|(by_ms, ..)| *by_ms <= self.meta.now_ms);
        for (_, member, timeout_s) in late {
            self.jobs.get_mut(member).expect("it was just listed").exit_code = TERMINATED;
            let why = Why::Roles(RoleWhy::NotReady { timeout_s });
            self.stop_gang(member, StopReason::TaskFailed, &why, outcome);
            self.derived.due.insert(id);
        }
        let by_ms = waiting.iter().map(|(by_ms, ..)| *by_ms).min();
        if by_ms != *self.members(id).ready_by_ms {
            *self.members_mut(id).ready_by_ms = by_ms;
            self.list_job(id);
        }
    }

    /// Requeues the job if a role has had too few replicas for too long.
    fn watch_minimum(&mut self, id: JobId, roles: &Roles, outcome: &mut Outcome) {
        let (job, members) = (self.jobs.get(id).expect("the job is active"), self.members(id));
        let lacks = |role: &usize| {
            let placed = self
                .replicas_of(job, *role)
                .filter(|member| matches!(member.state, JobState::Starting | JobState::Running));
            roles.all[*role].restarts_alone
                && placed.count() as u32 + members.ended(*role, JobState::Completed)
                    < roles.all[*role].min
        };
        // After a restore, the requeued job would have to wait as long as its replica.
        let is_excused = self.is_unsure_of(id) && self.has(Earlier::ReplicaSupervision);
        let lacking = (0..roles.all.len()).find(lacks).filter(|_| !is_excused);
        let since_ms = lacking.map(|_| members.below_min_since_ms.unwrap_or(self.meta.now_ms));
        if let Some((role, since_ms)) = lacking.zip(since_ms)
            && self.meta.now_ms >= since_ms + roles.below_min_ms
        {
            let why = RoleWhy::BelowMinimum { role: roles.all[role].name.clone() };
            self.stop_members(id, Why::Roles(why), outcome);
        } else if since_ms != members.below_min_since_ms {
            self.members_mut(id).below_min_since_ms = since_ms;
            self.list_job(id);
        }
    }

    /// Ends the job's current attempt. The job is requeued unless its final state is decided.
    pub(crate) fn stop_members(&mut self, id: JobId, why: Why, outcome: &mut Outcome) {
        self.members_mut(id).below_min_since_ms = None;
        *self.members_mut(id).ready_by_ms = None;
        if self.members(id).ending.is_none() {
            Recovery::begin(self, id, &why);
        }
        self.say(id, Note::Stops(why), outcome);
        self.set_phase(id, ReplicasPhase::Stopping);
        self.review_stopping(id, outcome);
    }

    fn review_stopping(&mut self, id: JobId, outcome: &mut Outcome) {
        let cause =
            |cluster: &Cluster| cluster.jobs.get(id).expect("the job is active").reason.cause();
        let ending = self.members(id).ending.as_ref().map(|(state, _)| *state);
        let must_finish = |member: &Job| {
            !member.spec.runs_once()
                && self.role_of(member).is_some_and(|(_, role)| role.must_finish)
        };
        let finishing: BTreeSet<JobId> = self
            .tasks_of(id)
            .filter(|member| {
                member.state.has_gpus() && must_finish(member) && !self.has_exited(member)
            })
            .map(|member| member.id)
            .collect();
        for member in self.member_ids(id) {
            let why = cause(self); // The stop of a replica can reveal a hardware fault.
            self.let_go(member, &why, outcome);
            match ending {
                _ if self.jobs.get(member).is_some_and(|row| row.state.waits()) => {
                    self.park(member, outcome)
                }
                Some(JobState::Completed) if finishing.contains(&member) => {
                    self.let_finish(member, outcome)
                }
                // The last replicas may still need the roles that serve them.
                Some(JobState::Completed) if !finishing.is_empty() => {}
                Some(JobState::Completed) => self.stop_gang(
                    member,
                    StopReason::Finished,
                    &Why::Roles(RoleWhy::OthersFinished),
                    outcome,
                ),
                Some(_) => self.stop_gang(member, StopReason::Cancelled, &why, outcome),
                None => self.stop_gang(member, StopReason::Requeued, &why, outcome),
            }
        }
        if self.tasks_of(id).any(|member| member.state.has_gpus()) {
            return;
        }
        // The job waits for the backoff of the member that has failed.
        let failed =
            self.tasks_of(id).filter_map(|member| Some((member.retry.clone()?, member.failures)));
        let failed = failed.max_by_key(|(retry, _)| retry.from_ms);
        let (now_ms, why, has_recovery) =
            (self.meta.now_ms, cause(self), self.has(Earlier::Recovery));
        let tasks = self.tasks_of(id).flat_map(|member| member.last_tasks.iter());
        let nodes = (has_recovery && why.stop_kind() == Some(StopKind::JobFailure))
            .then(|| tasks.map(|task| task.node).collect());
        let job = self.jobs.get_mut(id).expect("the job is active");
        if let Some((retry, failures)) = failed {
            let Retry { streak, shared, .. } = job.retry.take().unwrap_or_default();
            (job.retry, job.failures) =
                (Some(Retry { streak, shared, ..retry }), job.failures.max(failures));
        }
        if has_recovery {
            job.count_attempt(now_ms, nodes);
        }
        if ending.is_none() {
            job.queued_ms = now_ms;
            restarts::count_attempt(self, id, &why);
            Recovery::wait(self, id, &why);
            self.say(id, Note::QueuedAgain(why), outcome);
            self.derived.due.insert(id); // it may be on hold
            outcome.replan = Replan::All;
        }
        self.set_phase(id, ReplicasPhase::Waiting);
    }

    /// Stops a replica of a role that has finished. The replica has probably reached the same step as those that have
    /// completed, so it receives SIGTERM only after half of its grace period.
    fn let_finish(&mut self, member: JobId, outcome: &mut Outcome) {
        let Some(own) = self
            .jobs
            .get(member)
            .filter(|row| row.stopping.is_none())
            .and_then(|row| row.allocation)
        else {
            return;
        };
        self.stop_gang(member, StopReason::Finished, &Why::Roles(RoleWhy::OthersFinished), outcome);
        let own = self.allocations.get_mut(own).expect("the member is stopping");
        if let Some(stop) = own.stop.as_mut() {
            stop.withdraw_ms = own.notice_ms / 2;
        }
    }

    /// Hides a waiting member from the planner until its job starts.
    pub(crate) fn park(&mut self, member: JobId, outcome: &mut Outcome) {
        self.block(member, Some(Why::Roles(RoleWhy::AwaitsJob)), outcome);
    }

    pub(crate) fn cancel_members(&mut self, id: JobId, by: Asker, outcome: &mut Outcome) {
        let phase = self.members(id).phase;
        let when = if phase == ReplicasPhase::Waiting { Moment::Waiting } else { Moment::Running };
        let why = Why::Cancelled { by, when };
        if phase == ReplicasPhase::Stopping {
            self.say(id, Note::Stops(why.clone()), outcome);
        }
        self.end_members(id, JobState::Cancelled, why);
        self.derived.due.insert(id);
    }

    /// Decides the job's final state. The next call of [`Cluster::advance_members`] stops the members.
    pub(crate) fn end_members(&mut self, id: JobId, state: JobState, why: Why) {
        self.members_mut(id).ending = Some((state, why));
    }

    /// Keeps the tasks of a member's attempt that has just ended, because the member's row may not last as long as its job.
    pub(crate) fn keep_last_tasks(&mut self, member: JobId) {
        let Some(row) = self.jobs.get(member).filter(|row| row.spec.is_replica()) else { return };
        let (task, last) =
            (row.task_of.expect("it is a member"), (row.attempt, row.last_tasks.clone()));
        let member =
            self.members_mut(task.array).all.get_mut(&task.index).expect("each member is listed");
        (member.last_attempt, member.last_tasks) = last;
    }

    /// Records that a member has finished. If a required member fails or is canceled, so does its job.
    pub(crate) fn count_member(&mut self, member: &Job) {
        let Some(task) = member.task_of else { return };
        // A replica without GPUs does not become an extra one before a smaller range removes it.
        let can_shrink = member.spec.resources.is_cpu_only()
            && self.role_of(member).is_some_and(|(_, role)| role.restarts_alone);
        let is_removed =
            member.state == JobState::Cancelled && (can_shrink || self.is_later_component(member));
        let why = self.about_member(member, member.reason.cause());
        let job = self.jobs.get_mut(task.array).expect("a job outlives its members");
        let members = job.members.as_mut().expect("the job has roles");
        let listed = members.all.get_mut(&task.index).expect("each member is listed");
        listed.end = Some(member.state);
        let is_required = !member.spec.is_extra()
            || (*listed.failed_as_required && member.state == JobState::Failed);
        if member.state != JobState::Completed
            && is_required
            && !is_removed
            && members.ending.is_none()
        {
            members.ending = Some((member.state, why));
            (job.exit_code, job.failures) = (member.exit_code, job.failures.max(member.failures));
        }
    }

    /// Starts the job's time limit with its first running member. Later members have only the remaining time.
    pub(crate) fn member_is_up(&mut self, member: JobId, outcome: &mut Outcome) {
        let now_ms = self.meta.now_ms;
        let Some(id) =
            self.jobs.get(member).filter(|row| row.replica_index().is_some()).map(Job::turn)
        else {
            return;
        };
        let job = self.jobs.get(id).expect("a job outlives its members");
        let (since_ms, limit_ms) = (job.running_ms.unwrap_or(now_ms), job.spec.time_limit_ms);
        let cut_ms = *job.spent_ms;
        if job.running_ms.is_none() && job.phase() == Some(ReplicasPhase::Active) {
            self.jobs.get_mut(id).expect("looked up above").running_ms = Some(now_ms);
            self.say(id, Note::Runs, outcome);
        }
        *self.jobs.get_mut(member).expect("looked up above").spent_ms =
            cut_ms + now_ms.saturating_sub(since_ms);
        self.set_member_limit(member, limit_ms);
    }

    /// Whether a gang that has lost a node keeps its other GPUs for its next attempt. New pods can take minutes to appear.
    pub(crate) fn may_keep_places(&self, job: &Job) -> bool {
        job.spec.run.pods.is_none()
            && Recovery::may_keep(self, job)
            && self.role_of(job).is_none_or(|(whole, role)| {
                role.restarts_alone
                    && !job.spec.is_extra()
                    && whole.phase() == Some(ReplicasPhase::Active)
            })
    }

    pub(crate) fn set_phase(&mut self, id: JobId, phase: ReplicasPhase) {
        self.members_mut(id).phase = phase;
        self.list_job(id);
    }

    pub(crate) fn member_ids(&self, id: JobId) -> Vec<JobId> {
        self.tasks_of(id).map(|member| member.id).collect()
    }

    pub(crate) fn members(&self, id: JobId) -> &RoleReplicas {
        self.jobs.get(id).and_then(|job| job.members.as_deref()).expect("the job has roles")
    }

    pub(crate) fn members_mut(&mut self, id: JobId) -> &mut RoleReplicas {
        self.jobs.get_mut(id).and_then(|job| job.members.as_deref_mut()).expect("the job has roles")
    }
}
