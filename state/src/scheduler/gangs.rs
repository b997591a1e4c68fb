//! Starts and stops the attempts of a gang. Both operations always apply to the whole gang.

pub(crate) mod evidence;
pub(crate) mod grow;
pub(crate) mod imex;
pub(crate) mod late_ends;
pub(crate) mod provisional;
pub(crate) mod swap;

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        AllocationId, Earlier, Feature, JobId, NodeId, Outcome, Place,
        reasons::{Asker, EndCause, Loss, Moment, Note, StopKind, Why},
    },
    scheduler::{
        claims::{ClaimEvents, Claims},
        jobs::{AttemptNodes, JobState, MailEvent, Recovery},
        limits::restarts,
        nodes::{Allocation, Owner, Service, StopReason, Task, TaskPhase},
        plans::victims,
        queues::KeptGpus,
        queues::queue::Charge,
        sites::SiteRules,
        steps::JobKind,
    },
};

/// The exit code of a hung job, whose processes may exit with 0 on SIGTERM.
pub(crate) const TERMINATED: i32 = 143;

impl Cluster {
    /// Starts an attempt of a gang on places that were checked.
    pub(crate) fn bind_gang(
        &mut self,
        id: JobId,
        places: &[Place],
        why: &Why,
        outcome: &mut Outcome,
    ) {
        self.keep_attempt(id, outcome);
        crate::scheduler::jobs::owner::keep_earlier_account(self, id, places);
        Recovery::finish(self, id, places);
        if self.jobs.get(id).is_some_and(|job| job.hold.is_none()) {
            restarts::fit_to_places(self, id, places);
        }
        let (now_ms, epoch) = (self.meta.now_ms, self.epoch());
        self.meta.last_allocation += 1;
        let allocation = AllocationId(self.meta.last_allocation);
        let (port, has_recovery) = (self.unused_port(places), self.has(Earlier::Recovery));
        let job = self.jobs.get_mut(id).expect("its decision was checked");
        job.attempt += 1;
        job.allocation = Some(allocation);
        let held = job.hold.is_some();
        job.held_ms = job.hold.take().map(|hold| hold.since_ms);
        (job.bound_ms, job.running_ms) = (Some(now_ms), None);
        (job.exit_code, job.stopping, job.signals) = (0, None, None);
        job.mailed = Default::default();
        if has_recovery {
            *job.most_workers = (places.len() as u32).max(*job.most_workers);
        }
        let spec = job.spec.clone();
        let attempt = job.attempt;
        // A job on leased nodes must have ended when the lease's notice is over.
        let nodes = places
            .iter()
            .filter_map(|place| self.nodes.get(place.node).filter(|_| spec.is_leased()));
        let notice_ms = nodes
            .filter_map(|node| self.terms_on(node))
            .fold(spec.notice_ms, |least_ms, lease| least_ms.min(lease.notice_ms));
        let task = |place: &Place| new_task(*place, now_ms);
        let borrowed = self
            .borrowing_claim(&spec)
            .filter(|_| matches!(why, Why::BorrowedCores(_)) && !spec.is_replica());
        let role = self.jobs.get(id).and_then(|job| self.role_of(job));
        let is_deferred = role.is_some_and(|(_, role)| !role.after.is_empty());
        let peer_group = role.and_then(|_| self.peer_group(self.jobs.get(id)?, allocation));
        let bound = Allocation {
            id: allocation,
            owner: Owner::Gang { job: id, attempt },
            tenant: spec.tenant.clone(),
            epoch,
            bound_ms: now_ms,
            resources: borrowed.unwrap_or_else(|| spec.resources.clone()),
            notice_ms,
            tasks: match places {
                [most @ .., _] if !most.is_empty() && planted(Bug::PartialGang) => {
                    most.iter().map(task).collect()
                }
                all => all.iter().map(task).collect(),
            },
            port: port.filter(|_| spec.needs_port()),
            stop: None,
            service: Service {
                billed_to: self.hourly_payer(&spec),
                tolerance_ms: self.granted_tolerance_ms(id, places).into(),
                failure_notice_ms: spec
                    .control
                    .failure_notice_ms
                    .filter(|ms| *ms < notice_ms)
                    .into(),
                is_deferred: is_deferred.into(),
                peer_group: peer_group.into(),
                provisional_for: why.provisional_for().into(),
                idle_gpus: (KeptGpus::idle_on(self, &spec, places) as u32).into(),
                ..Default::default()
            },
        };
        // GPUs that were held for the job have been charged to its queue already.
        if !held && !self.queues.is_empty() {
            self.queue_uses(&spec, &self.gpus_of(places), Charge::Taken);
        }
        self.meter_start(id, &bound);
        if self.has(Earlier::JobLimits) {
            let spent_ms = self.jobs.get(id).map_or(0, |job| job.whole_spent_ms(self));
            let job = self.jobs.get_mut(id).expect("its decision was checked");
            *job.spent_ms = spent_ms + std::mem::take(&mut *job.next_cut_ms);
            crate::scheduler::limits::budgets::begin_attempt(self, id);
        }
        match held {
            true => self.bind(bound, outcome),
            false => KeptGpus::recharge(self, id, |this| this.bind(bound, outcome)),
        }
        if SiteRules::apply_to(self) {
            SiteRules::pin(self, id);
        }
        self.set_job_state(id, JobState::Starting);
        self.say(id, Note::Bound { attempt, why: why.clone() }, outcome);
        restarts::announce(self, id, outcome);
        self.mail(id, MailEvent::Begin, outcome);
        if let Some(at_ms) = self.jobs.get(id).and_then(|job| self.preempted_for_lease_ms(job)) {
            self.tell(id, Note::LeavesForLease { at_ms }, outcome);
        }
    }

    /// Writes to the archive where the last attempt ran. The job itself only keeps this of its newest attempt.
    fn keep_attempt(&self, id: JobId, outcome: &mut Outcome) {
        let job = self.jobs.get(id).expect("its decision was checked");
        if self.has(Earlier::AttemptHistory) && job.attempt > 0 {
            let nodes = job.last_tasks.iter().map(|task| task.node).collect();
            let key = Cluster::attempt_key(id, job.attempt);
            outcome.records.push(self.record(key, AttemptNodes(nodes)));
        }
    }

    /// A port that the node of rank 0 has reserved for rendezvous and that no other gang uses there.
    pub(crate) fn unused_port(&self, places: &[Place]) -> Option<u16> {
        let node = self.nodes.get(places.first()?.node)?;
        let used: Vec<u16> = node
            .owners()
            .into_iter()
            .filter_map(|id| self.allocations.get(id))
            .filter(|allocation| allocation.tasks.first().is_some_and(|task| task.node == node.id))
            .filter_map(|allocation| allocation.port)
            .collect();
        node.ports.iter().copied().find(|port| !used.contains(port) || planted(Bug::PortTwice))
    }

    /// Stops a running attempt. If it is already stopping, the first reason is kept, unless a hardware fault explains
    /// it. If part of the gang was lost, the next attempt keeps the healthy places.
    pub(crate) fn stop_gang(
        &mut self,
        id: JobId,
        reason: StopReason,
        why: &Why,
        outcome: &mut Outcome,
    ) {
        debug_assert!(
            !matches!(reason.kind(), StopKind::Preemption | StopKind::NodeFailure)
                || why.stop_kind() == Some(reason.kind()),
            "{reason:?} and {why:?} are different kinds of stops"
        );
        let job = self.jobs.get(id).expect("an allocation's owner exists");
        let Some(allocation) = job.allocation else { return };
        if job.stopping.is_none() {
            self.jobs.get_mut(id).expect("looked up above").stopping = Some(reason);
            self.set_job_state(id, JobState::Stopping);
            self.say(id, Note::Stops(why.clone()), outcome);
            let own =
                self.allocations.get(allocation).filter(|_| evidence::is_breakdown(self, why));
            let grace_ms = own.and_then(|own| *own.service.failure_notice_ms);
            self.stop_within(allocation, reason, grace_ms, outcome);
            self.warn_of_stop(id, reason, outcome);
            if reason == StopReason::TimeLimit {
                self.mail(id, MailEvent::Limit, outcome);
            }
            Recovery::begin(self, id, why);
            evidence::open(self, id, outcome);
        } else {
            evidence::add_fault(self, id, reason, why, outcome);
        }
        if reason.is_loss() {
            self.keep_rest(id, outcome);
        }
    }

    /// Sends the warning signal of a preempted job immediately, and SIGTERM later. Both fall within the grace period,
    /// so the preempting job waits no longer.
    fn warn_of_stop(&mut self, id: JobId, reason: StopReason, outcome: &mut Outcome) {
        use StopReason::{Cancelled, Finished, NoProgress, TaskFailed, TimeLimit};
        let job = self.jobs.get(id).expect("the allocation was just marked as stopping");
        let (Some(warning), Some(own)) = (job.spec.control.warning, job.allocation) else { return };
        // In Slurm, the handler of the warning signal is what requeues a job.
        let is_expected = reason == StopReason::Requeued && job.spec.has_slurm_signals();
        if matches!(reason, Cancelled | Finished | NoProgress | TaskFailed | TimeLimit)
            || job.is_warned()
            || is_expected
        {
            return;
        }
        let own = self.allocations.get_mut(own).expect("the job's allocation exists");
        if let Some(stop) = own.stop.as_mut() {
            stop.withdraw_ms = warning.before_ms.min((stop.deadline_ms - stop.since_ms) / 2);
        }
        self.signal(id, warning.signal, outcome);
    }

    /// Updates a gang after the phase of the task with this rank has changed.
    pub(crate) fn gang_changed(&mut self, id: AllocationId, changed: usize, outcome: &mut Outcome) {
        let allocation =
            self.allocations.get(id).expect("the report was matched to this allocation");
        let Owner::Gang { job: job_id, .. } = allocation.owner else { return };
        let tally = self.tally(allocation);
        let (failed, lost) = (tally.failed, tally.lost);
        let (all_came, live) = (tally.bound == 0, tally.live > 0);
        let has_succeeded = allocation.tasks[0].phase == TaskPhase::Exited { code: 0 };
        let is_over = !live && !self.awaits_peers(allocation);
        if is_over {
            self.withdraw_stop(job_id, id, outcome);
        }
        let job = self.jobs.get(job_id).expect("an allocation's owner exists");
        let is_finished = job.spec.runs_once() && has_succeeded && (live || lost.is_some());
        if job.state == JobState::Starting
            && (all_came || is_finished)
            && failed.is_none()
            && lost.is_none()
        {
            self.gang_is_up(job_id, outcome);
        }
        if is_finished || failed.is_some() || !live {
            self.stop_if_hung(job_id, outcome); // a diagnostic command may end the hung processes
        }
        if is_finished {
            self.stop_gang(job_id, StopReason::Finished, &Why::Completed, outcome);
        }
        if let Some(rank) = failed {
            self.task_failed(job_id, id, rank, outcome);
        }
        if let Some(rank) = lost {
            self.task_lost(job_id, id, rank, outcome);
        }
        self.worker_changed(id, changed as u32, outcome);
        if let Some(member) = self
            .jobs
            .get(job_id)
            .filter(|job| (changed == 0 || (!live && !is_over)) && job.replica_index().is_some())
        {
            self.derived.due.insert(member.turn()); // It may have passed its probe, or completed.
        }
        if is_over {
            self.finish_if_decided(job_id, false, outcome);
        } else if !live {
            self.release_unshared(id, outcome);
        }
    }

    /// Ends the attempt of a job if its tasks have ended, and its cause is known. `has_waited` is true if the last exit
    /// was reported by an earlier entry.
    pub(crate) fn finish_if_decided(&mut self, id: JobId, has_waited: bool, outcome: &mut Outcome) {
        let job = self.jobs.get(id).expect("the caller looked it up");
        let Some(own) = job.allocation.and_then(|own| self.allocations.get(own)) else { return };
        if self.tally(own).live == 0 && !self.awaits_peers(own) && !evidence::is_awaited(self, job)
        {
            // The wait has been counted as usage, which must not decrease. Only late reports correct it.
            let ended_ms = self.ended_ms(own.id);
            let is_late = own.stop.is_some_and(|stop| ended_ms < stop.since_ms);
            let used_until_ms = if has_waited && !is_late { self.meta.now_ms } else { ended_ms };
            self.finish_attempt(id, own.id, used_until_ms, outcome);
        }
    }

    fn gang_is_up(&mut self, id: JobId, outcome: &mut Outcome) {
        let now_ms = self.meta.now_ms;
        let job = self.jobs.get_mut(id).expect("checked by the caller");
        job.running_ms = Some(now_ms);
        job.retry.iter_mut().for_each(|retry| *retry.prolog_failures = 0);
        let limited = job.allocation.filter(|_| job.spec.time_limit_ms.is_some());
        self.member_is_up(id, outcome);
        self.set_job_state(id, JobState::Running);
        if let Some(allocation) = limited {
            self.refresh_rooms_of(allocation); // its limit counts from now on
        }
        self.say(id, Note::Runs, outcome);
    }

    fn task_failed(&mut self, job: JobId, id: AllocationId, rank: usize, outcome: &mut Outcome) {
        if self.jobs.get(job).is_none_or(|job| job.stopping.is_some())
            || planted(Bug::GangLeftRunning)
        {
            return;
        }
        let task = &self.allocations.get(id).expect("checked by the caller").tasks[rank];
        let TaskPhase::Exited { code } = task.phase else { return };
        let why = Why::WorkerFailed {
            rank: rank as u32,
            node: task.node,
            exit_code: code,
            message: task.message.clone(),
            cause: task.cause,
        };
        self.jobs.get_mut(job).expect("looked up above").exit_code = code;
        self.stop_gang(job, StopReason::TaskFailed, &why, outcome);
    }

    /// A worker was lost through no fault of the job. The gang starts again, and this does not count as a failure.
    fn task_lost(&mut self, job: JobId, id: AllocationId, rank: usize, outcome: &mut Outcome) {
        let task = &self.allocations.get(id).expect("checked by the caller").tasks[rank];
        let how = Loss::Reported(task.message.clone());
        let why = Why::WorkerLost { rank: rank as u32, node: task.node, how };
        let reason = match planted(Bug::LostIsFailed) {
            false => StopReason::NodeLost,
            true => StopReason::TaskFailed,
        };
        self.stop_gang(job, reason, &why, outcome);
    }

    /// Releases an attempt's GPUs after its last task has exited. The job then finishes or waits for its next attempt.
    fn finish_attempt(
        &mut self,
        job_id: JobId,
        id: AllocationId,
        used_until_ms: u64,
        outcome: &mut Outcome,
    ) {
        evidence::close(self, job_id, outcome);
        let ranks = self.allocations.get(id).map_or(0, |allocation| allocation.tasks.len());
        let ended_ms = self.ended_ms(id);
        if let Some(attempt) = self.allocations.get(id).filter(|_| ended_ms < self.meta.now_ms) {
            self.refund_hours(&attempt.clone(), ended_ms);
        }
        for rank in 0..ranks {
            self.release_task_at(id, rank, used_until_ms, outcome);
        }
        let allocation = KeptGpus::recharge(self, job_id, |this| this.forget_allocation(id));
        let allocation = allocation.expect("checked by the caller");
        self.meter_stop(job_id, &allocation);
        let mut nodes: Vec<NodeId> = self.reach(&allocation).into_iter().collect();
        nodes.extend(victims::end_remote(self, id));
        if allocation.stop.is_some_and(|stop| stop.reason.may_be_node_fault()) {
            self.check_after_failure(&allocation, outcome);
        }
        let job = self.jobs.get_mut(job_id).expect("an allocation's owner exists");
        job.allocation = None;
        // Workers fail when they lose a peer, often before it is known that the peer's node is gone. So if an attempt
        // has lost a worker, no failure in it counts as the job's own.
        let lost = allocation.tasks.iter().any(|task| task.phase == TaskPhase::Lost)
            && !planted(Bug::LostIsFailed);
        let used = allocation.tasks.iter().filter_map(|task| task.usage.as_deref());
        job.used = used.fold(job.used, |sum, one| sum.and(*one));
        job.last_tasks = allocation.tasks;
        self.keep_last_tasks(job_id);
        let (has_recovery, has_accounts) =
            (self.has(Earlier::Recovery), self.has(Feature::Accounts));
        let stopped_ms = allocation.stop.map_or(ended_ms, |stop| stop.since_ms);
        let job = self.jobs.get_mut(job_id).expect("an allocation's owner exists");
        let why = job.reason.cause();
        let has_failed = match job.stopping {
            Some(StopReason::TaskFailed) => !lost,
            Some(StopReason::GpuDown) => has_recovery && !job.count_gpu_fault(),
            _ => false,
        };
        if has_recovery {
            let has_hung = job.stopping == Some(StopReason::NoProgress);
            let nodes = (has_failed || has_hung)
                .then(|| job.last_tasks.iter().map(|task| task.node).collect());
            job.count_attempt(stopped_ms, nodes);
        }
        let goes_on = job.spec.control.requeue_at_limit && !planted(Bug::ChainBreaks);
        match job.stopping.take().filter(|reason| *reason != StopReason::Finished) {
            // The client is still waiting for the first start, and another node may have the account.
            Some(StopReason::NodeLost)
                if has_accounts
                    && *job.spec.run.kind == JobKind::Interactive
                    && job.pauses_until_ms(self.meta.now_ms).is_none()
                    && job
                        .last_tasks
                        .iter()
                        .any(|task| *task.cause == Some(EndCause::NoAccount)) =>
            {
                nodes.extend(self.next_attempt(job_id, why, outcome));
            }
            // Another attempt would have no client.
            Some(reason)
                if *job.spec.run.kind == JobKind::Interactive
                    && reason != StopReason::Cancelled =>
            {
                job.failures += u32::from(reason == StopReason::TaskFailed && !lost);
                self.release_hold(job_id, &why, outcome);
                self.end_job(job_id, JobState::Failed, why, outcome);
            }
            Some(StopReason::TimeLimit) if goes_on => {
                *job.ran_ms = 0;
                self.queue_again(job_id, why, outcome);
            }
            // A program that is warned of its time limit saves its work and exits, with any code.
            None | Some(StopReason::TaskFailed) if goes_on && job.is_warned() => {
                let why = self.jobs.get(job_id).expect("looked up above").time_is_up(self);
                nodes.extend(self.next_attempt(job_id, why, outcome));
            }
            None => {
                self.blame(job_id);
                self.end_job(job_id, JobState::Completed, Why::Completed, outcome);
            }
            Some(StopReason::Cancelled) => {
                self.end_job(job_id, JobState::Cancelled, cancelled(why), outcome);
            }
            Some(StopReason::TimeLimit) => self.end_job(job_id, JobState::Failed, why, outcome),
            Some(_) if has_failed => {
                job.failures += 1;
                let more = if planted(Bug::RestartsTooOften) { 2 } else { 0 };
                if job.failures > job.spec.restarts + more {
                    self.release_hold(job_id, &why, outcome);
                    self.end_job(job_id, JobState::Failed, why, outcome);
                } else {
                    self.pause(job_id, stopped_ms, &why, outcome);
                    nodes.extend(self.next_attempt(job_id, why, outcome));
                }
            }
            Some(StopReason::NoProgress) if job.has_hung_too_often() => {
                job.exit_code = TERMINATED;
                self.end_job(job_id, JobState::Failed, why, outcome);
            }
            Some(reason) if *job.spec.control.no_requeue && reason != StopReason::Requeued => {
                self.release_hold(job_id, &why, outcome);
                self.end_job(job_id, JobState::Failed, why, outcome);
            }
            Some(_) => {
                let backs_off = lost && job.pauses_until_ms(self.meta.now_ms).is_some();
                if backs_off && self.has(Earlier::MissingAccounts) {
                    self.release_hold(job_id, &why, outcome);
                }
                nodes.extend(self.next_attempt(job_id, why, outcome));
            }
        }
        if self.jobs.get(job_id).is_some_and(|job| job.state.waits()) {
            self.mail(job_id, MailEvent::Requeue, outcome);
        }
        self.advance_holds(&nodes, outcome);
    }

    /// The job waits until the GPUs are clear that are held for its next attempt. If none are held, it is queued again.
    /// Returns the held nodes, which may be clear already.
    fn next_attempt(&mut self, id: JobId, why: Why, outcome: &mut Outcome) -> Vec<NodeId> {
        restarts::count_attempt(self, id, &why);
        Recovery::wait(self, id, &why);
        if self.jobs.get(id).is_some_and(|job| job.hold.is_some()) {
            return self.next_holds(id, why, outcome);
        }
        self.queue_again(id, why, outcome);
        Vec::new()
    }

    fn queue_again(&mut self, id: JobId, why: Why, outcome: &mut Outcome) {
        self.set_job_state(id, JobState::Queued);
        if self.has(Earlier::RequeueTime) {
            self.jobs.get_mut(id).expect("just queued").queued_ms = self.meta.now_ms;
        }
        self.say(id, Note::QueuedAgain(why), outcome);
    }
}

/// The attempt may have been stopping for another reason, but the cancellation is what ends the job.
fn cancelled(why: Why) -> Why {
    match why {
        Why::Cancelled { .. } | Why::Idle { .. } => why,
        _ => Why::Cancelled { by: Asker::default(), when: Moment::Running },
    }
}

pub(crate) fn new_task(Place { node, gpus }: Place, now_ms: u64) -> Task {
    Task {
        node,
        gpus,
        phase: TaskPhase::Bound,
        since_ms: now_ms,
        port: None,
        released: false,
        message: String::new(),
        usage: None,
        cause: None.into(),
    }
}
