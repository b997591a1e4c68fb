//! Submits, cancels and requeues jobs.

use std::sync::Arc;

use rowen_planted::{Bug, planted};

use crate::scheduler::jobs::HistoryIndex;
use crate::{
    Cluster,
    model::{
        Answer, Earlier, FieldError, JobId, Outcome, Principal, Reply, Standing,
        reasons::{Absent, Asker, Counted, Moment, Note, Problem, Refusal, Why},
        rules::clip,
    },
    scheduler::{
        accounting::speaks_for,
        claims::Claims,
        jobs::{Control, Job, JobSpec, JobState},
        nodes::StopReason,
        steps::JobKind,
        teams,
    },
};

/// How many ended jobs the state keeps. Older ones are only in the archive.
pub(crate) const ENDED_JOBS: usize = 10_000;
/// The most active jobs.
pub(crate) const LIVE_JOBS: usize = 100_000;

impl Cluster {
    pub(crate) fn submit_job(
        &mut self,
        spec: &JobSpec,
        principal: &Principal,
        outcome: &mut Outcome,
    ) -> Answer {
        let (mut pooled, pool_rules) = self.accepted_spec(spec, principal)?;
        self.check_texts(&pooled)?;
        crate::scheduler::limits::check_submission(self, &pooled)?;
        let number = self.count_job(&pooled, principal.is_tenant())?;
        self.keep_texts(&mut pooled);
        self.meta.last_job += 1;
        let id = JobId(self.meta.last_job);
        let mut job = Job::new(id, Arc::new(pooled), self.meta.now_ms, self.meta.applied);
        if self.has(Earlier::Tenants) {
            (job.number, job.user) = (number, clip(principal.name.clone()));
            if principal.is_tenant() || self.tenant_of_queue(&spec.queue) == Some(&spec.tenant) {
                job.own_id = number;
            }
        }
        if self.has(Earlier::NodePools) {
            job.pool_rules = pool_rules;
        }
        if *spec.control != Control::default() {
            self.derived.due.insert(id);
        }
        self.jobs.insert(id, job);
        self.set_job_state(id, JobState::Queued);
        self.say(id, Note::Submitted, outcome);
        Ok(Reply::Job(id))
    }

    /// Validates a submitted spec. Returns it as it is stored, with the number of label rules that its queue has added.
    pub(crate) fn accepted_spec(
        &self,
        spec: &JobSpec,
        principal: &Principal,
    ) -> Result<(JobSpec, u32), Refusal> {
        spec.validate_in(self.meta.version)?;
        self.check_standing(&spec.tenant)?;
        self.check_queue(&spec.queue, &spec.tenant)?;
        let user = principal.job_user(self);
        let spec = teams::charged(self, spec, &user, principal)?;
        let spec = &*self.admit(&spec)?;
        spec.gangs().try_for_each(|gang| self.check_hours(&gang))?;
        self.check_tolerance(spec)?;
        self.check_job_count()?;
        self.check_parents(spec)?;
        if let Some(name) = self.unknown_node(spec) {
            return Err(Absent::NodeNamed(clip(name.clone())).into());
        }
        self.check_priority(spec, principal)?;
        let mut pooled = self.in_its_pool(spec);
        pooled.take_size_from_roles();
        (*pooled.control.member_of_role, *pooled.shape.nodes.within) = (None, None);
        pooled.run.secrets = self.own_secrets(&spec.run.secrets, principal)?;
        self.own_tokens(&spec.run.cache, &mut pooled.run.secrets, principal)?;
        pooled.user = user;
        if std::mem::take(&mut *pooled.control.singleton) {
            let namesakes = self.namesakes(&pooled);
            pooled.control.after.extend(namesakes);
            pooled.validate_in(self.meta.version)?;
        }
        if planted(Bug::LevelForgotten) {
            pooled.required = None;
        }
        let pool_rules = pooled.shape.nodes.labels.len() - spec.shape.nodes.labels.len();
        Ok((pooled, pool_rules as u32))
    }

    /// Checks that every node that a job includes or excludes by name exists, as a submission does. Apply must not call
    /// this method, because the error contains free text.
    pub fn check_node_names(&self, spec: &JobSpec) -> Result<(), FieldError> {
        let Some(name) = self.unknown_node(spec) else { return Ok(()) };
        let field =
            if spec.shape.nodes.only.contains(name) { "nodes.only" } else { "nodes.exclude" };
        let problem = Refusal::from(Absent::NodeNamed(clip(name.clone()))).to_string();
        Err(FieldError::new(field, problem, "run `rowen node list` to list the nodes"))
    }

    fn unknown_node<'a>(&self, spec: &'a JobSpec) -> Option<&'a String> {
        let of_roles = spec
            .roles()
            .into_iter()
            .flat_map(|roles| &roles.all)
            .flat_map(|role| role.shape.nodes.names());
        spec.shape.nodes.names().chain(of_roles).find(|name| self.node_named(name).is_none())
    }

    pub(crate) fn check_job_count(&self) -> Result<(), Refusal> {
        match self.jobs.len() - self.derived.ended.len() < LIVE_JOBS {
            true => Ok(()),
            false => Err(Refusal::too_many(Counted::Jobs, LIVE_JOBS)),
        }
    }

    /// Whether the job's processes see its tenant-specific number. See [`Job::own_id`].
    pub(crate) fn is_known_by_number(&self, job: &Job) -> bool {
        let spec = &job.spec;
        speaks_for(&job.user, &spec.tenant)
            || self.tenant_of_queue(&spec.queue) == Some(&spec.tenant)
    }

    pub(crate) fn cancel_job(
        &mut self,
        id: JobId,
        principal: &Principal,
        outcome: &mut Outcome,
    ) -> Answer {
        let by = self.asker(principal);
        let cancelled = |when| Why::Cancelled { by: by.clone(), when };
        let job = self.live_job(id)?;
        match job.state {
            _ if job.members.is_some() => self.cancel_members(id, by.clone(), outcome),
            _ if job.array.is_some() => {
                self.give_up_array(id, cancelled(Moment::Running), outcome);
                let tasks = self.tasks_of(id).filter(|_| !planted(Bug::CancelMissesTasks));
                for task in tasks.map(|task| task.id).collect::<Vec<_>>() {
                    self.cancel_job(task, principal, outcome)?;
                }
            }
            JobState::Queued => {
                self.end_job(id, JobState::Cancelled, cancelled(Moment::Waiting), outcome);
            }
            JobState::Holding => {
                self.release_hold(id, &cancelled(Moment::Running), outcome);
                self.end_job(id, JobState::Cancelled, cancelled(Moment::Holding), outcome);
            }
            JobState::Starting | JobState::Running => {
                let why = cancelled(Moment::Running);
                self.stop_gang(id, StopReason::Cancelled, &why, outcome);
                if planted(Bug::RefusedButDone) {
                    return Err(Refusal::JobEnded(id));
                }
            }
            JobState::Stopping if planted(Bug::CancelForgotten) => {}
            JobState::Stopping => {
                let job = self.jobs.get_mut(id).expect("live_job found it");
                job.stopping = Some(StopReason::Cancelled);
                self.release_hold(id, &cancelled(Moment::Running), outcome); // the hold of its next attempt, if it has one
                match self.has(Earlier::StructuredReasons) {
                    false => self.tell(id, Note::CancelledLate(by), outcome),
                    true => self.say(id, Note::CancelledLate(by), outcome),
                }
            }
            JobState::Completed | JobState::Failed | JobState::Cancelled => {
                unreachable!("live_job refused")
            }
        }
        Ok(Reply::Done)
    }

    pub(crate) fn requeue_job(
        &mut self,
        id: JobId,
        principal: &Principal,
        outcome: &mut Outcome,
    ) -> Answer {
        let job = self.live_job(id)?;
        teams::charge::check_more_time(self, &job.spec, principal)?;
        match self.shown_state(job) {
            _ if *job.spec.run.kind == JobKind::Interactive => Err(Refusal::JobInteractive(id)),
            JobState::Starting | JobState::Running => {
                let why = Why::Requeued(self.asker(principal));
                if job.members.is_some() {
                    self.stop_members(id, why.clone(), outcome);
                }
                for id in self.tasks_of(id).map(|task| task.id).chain([id]).collect::<Vec<_>>() {
                    self.stop_gang(id, StopReason::Requeued, &why, outcome);
                    self.requeue_at_limit(id, &why, outcome);
                }
                Ok(Reply::Done)
            }
            JobState::Stopping
                if self.can_requeue_at_limit(job) || self.members_can_requeue(job) =>
            {
                let why = Why::Requeued(self.asker(principal));
                if job.members.is_some() {
                    self.say(id, Note::Stops(why.clone()), outcome);
                }
                for id in self.tasks_of(id).map(|task| task.id).chain([id]).collect::<Vec<_>>() {
                    self.requeue_at_limit(id, &why, outcome);
                }
                Ok(Reply::Done)
            }
            JobState::Queued | JobState::Holding => Err(Refusal::JobWaits(id)),
            _ => Err(Refusal::JobStops(id)),
        }
    }

    fn can_requeue_at_limit(&self, job: &Job) -> bool {
        job.stopping == Some(StopReason::TimeLimit) && self.has(Earlier::RequeueAtLimit)
    }

    fn members_can_requeue(&self, job: &Job) -> bool {
        job.members.as_ref().is_some_and(|members| members.ending.is_none())
            && self.tasks_of(job.id).any(|member| self.can_requeue_at_limit(member))
    }

    /// Lets a job that is stopping at its time limit run again, as scripts request in their SIGTERM handlers. The
    /// attempt keeps its deadline.
    fn requeue_at_limit(&mut self, id: JobId, why: &Why, outcome: &mut Outcome) {
        if self.jobs.get(id).is_some_and(|job| self.can_requeue_at_limit(job)) {
            self.jobs.get_mut(id).expect("looked up above").stopping = Some(StopReason::Requeued);
            self.say(id, Note::Stops(why.clone()), outcome);
        }
    }

    /// The user who requested a job change. Empty for a component of the cluster, and in version 2, which does not
    /// store it.
    pub(crate) fn asker(&self, principal: &Principal) -> Asker {
        let is_said = principal.from.is_some() && self.has(Earlier::StructuredReasons);
        Asker(if is_said { clip(principal.name.clone()) } else { String::new() })
    }

    /// Checks a job against the highest priority that its queue, and each queue above that, allows. Operators may go
    /// beyond it.
    pub(crate) fn check_priority(
        &self,
        spec: &JobSpec,
        principal: &Principal,
    ) -> Result<(), FieldError> {
        let line = self.queue_line(&spec.queue).into_iter();
        let limits = line.filter_map(|queue| Some((queue.spec.max_priority?, &queue.spec.name)));
        let Some((most, queue)) = limits.min().filter(|(most, _)| spec.priority > *most) else {
            return Ok(());
        };
        if principal.standing == Standing::RunsIt || planted(Bug::PriorityUnchecked) {
            return Ok(());
        }
        Err(FieldError::invalid(
            "priority",
            Problem::PriorityOverLimit {
                priority: spec.priority,
                queue: queue.to_owned(),
                limit: most,
            },
        ))
    }

    /// Gives a job its final state, and adds it to the archive.
    pub(crate) fn end_job(&mut self, id: JobId, state: JobState, why: Why, outcome: &mut Outcome) {
        self.meter_wait(id, false);
        self.say(id, Note::Ended(why), outcome);
        let spec = self.jobs.get(id).expect("it was just changed").spec.clone();
        self.count_end(&spec);
        let inputs = self.take_inputs(id);
        self.forget_texts(id);
        self.set_job_state(id, state);
        self.mail_end(id, outcome);
        let job = self.jobs.get(id).expect("it was just changed").clone();
        if job.number > 0 {
            let key = Cluster::number_key(&job.spec.tenant, job.number);
            outcome.records.push(self.record(key, id));
        }
        if state == JobState::Failed
            && job.array.is_none()
            && job.replica_index().is_none()
            && self.has(Earlier::FailureCounts)
        {
            self.meta.failures.jobs += 1;
        }
        self.count_task(&job, outcome);
        if let Some(ends) = self.meta.ends.as_mut().filter(|_| !job.spec.is_replica()) {
            ends.last += 1;
            let key = Cluster::end_key(ends.last);
            outcome.records.push(self.record(key, id));
        }
        HistoryIndex::add(self, &job, outcome);
        outcome.records.push(self.record(Cluster::job_key(id), job));
        if inputs.is_some() {
            *self.jobs.get_mut(id).expect("it was just changed").inputs = inputs;
            self.list_job(id);
        }
    }

    pub(crate) fn ends_told(&mut self, number: u64) -> Answer {
        let ends = self.meta.ends.get_or_insert_default();
        ends.told = number.clamp(ends.told, ends.last);
        Ok(Reply::Done)
    }

    /// Removes the oldest finished jobs when there are too many. From version 2, a job with a large spec counts as
    /// several. Array tasks are removed immediately. All of them remain in the archive.
    pub(crate) fn forget_ended(&mut self) {
        for id in std::mem::take(&mut self.derived.ended_tasks) {
            self.jobs.remove(id);
        }
        let by_weight = self.has(Earlier::WeightedHistory);
        while self.derived.ended.len() > ENDED_JOBS
            || by_weight && self.derived.ended_weight > ENDED_JOBS as u64
        {
            let Some((_, id)) = self.derived.ended.remove_min() else { return };
            self.drop_inputs(id);
            let job = self.jobs.remove(id).expect("the list of ended jobs is derived");
            self.derived.ended_weight -= job.spec.weight();
        }
    }

    pub(crate) fn live_job(&self, id: JobId) -> Result<&Job, Refusal> {
        let job = self.jobs.get(id).ok_or(Refusal::JobGone(id))?;
        if job.state.ended() {
            return Err(Refusal::JobEnded(id));
        }
        Ok(job)
    }
}
