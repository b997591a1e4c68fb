//! Checks the invariants of the log. This module builds its own copy of the state from the log entries and checks it
//! after each entry.

use std::collections::{BTreeMap, BTreeSet};

use rowen_server::{Core, Step};
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{
        AllocationId, JobId, Reply, RequestId, codec,
        reasons::{Code, Refusal, Rejected},
    },
    scheduler::{
        jobs::{Job, JobSpec, JobState},
        nodes::{Owner, StopReason},
    },
};

use crate::{
    checks::{
        accounting::Account,
        audit::Audit,
        invariant::Invariant,
        lifecycle::Course,
        ordering, preemption,
        reference_log::{Fresh, News},
        resources::Asked,
        serving::Served,
        tokens::{Bills, report_in},
    },
    workload::{calendar::Windows, watches::Look},
    world::{World, group::WALL_MS},
};

/// The reason that a shim reports when it stops its task because the heartbeat timeout expired.
pub(crate) const LEASE_RAN_OUT: &str = "the node lease ran out";
/// The invariants that `verify_now` checks.
const VERIFIED: [Invariant; 11] = [
    Invariant::OneAllocation,
    Invariant::NotTooEarly,
    Invariant::AllOrNone,
    Invariant::EndedStays,
    Invariant::Notice,
    Invariant::TimeAddsUp,
    Invariant::CountersAgree,
    Invariant::SnapshotReplays,
    Invariant::AsAsked,
    Invariant::SoldRightly,
    Invariant::StepsInside,
];

/// A state with fewer rows than this is verified after every entry. Each additional `VERIFY_ROWS` rows increase the
/// interval by one entry.
const VERIFY_ROWS: u64 = 100;

/// The checker's copy of the log, and the state that it derives from the entries.
#[derive(Debug, Default)]
pub(crate) struct Control {
    pub(crate) core: Core,
    /// Every entry since `began`, so that the state can be rebuilt by replay.
    pub(crate) entries: Vec<(u64, Entry)>,
    /// The state before the first of `entries`: empty at first, and the backup's state after a restore.
    pub(crate) began: Core,
    /// The index at which each client request first appears in the log.
    requests: BTreeMap<RequestId, u64>,
    ended: BTreeMap<JobId, JobState>,
    /// For each job, each status that watchers can observe, and the index at which it begins.
    looks: BTreeMap<JobId, Vec<(u64, Look)>>,
    /// The inputs of each job's latest status, which is recomputed only when they change.
    noted: BTreeMap<JobId, (JobState, u32, u64)>,
    /// The archive records that apply emitted, by key, with the index of the entry that wrote each.
    pub(crate) kept: BTreeMap<Vec<u8>, (u64, Vec<u8>)>,
    /// The keys and values of the records that a later record has replaced.
    pub(crate) replaced: BTreeSet<(Vec<u8>, Vec<u8>)>,
    /// The true time at which the log first ordered each allocation to stop.
    pub(crate) stopped_ms: BTreeMap<AllocationId, u64>,
    /// The names of jobs that were correctly rejected: their tenant had no such queue, the queue does not allow their
    /// priority, or a restore may have lost their parent.
    pub(crate) unwelcome: BTreeSet<String>,
    pub(crate) bills: Bills,
    account: Account,
    audit: Audit,
    windows: Windows,
    asked: Asked,
}

impl Control {
    /// Returns the index at which a request first appears in the log.
    pub(crate) fn index_of(&self, request: &RequestId) -> Option<u64> {
        self.requests.get(request).copied()
    }

    /// Returns the index of the entry that submitted a job.
    pub(crate) fn submitted_index(&self, job: JobId) -> Option<u64> {
        self.looks.get(&job)?.first().map(|(index, _)| *index)
    }

    /// Whether the job's queue accepts it, and no restore can have lost one of its parents.
    fn is_welcome(&self, spec: &JobSpec) -> bool {
        let cluster = self.core.cluster();
        let line = cluster.queue_line(&spec.queue).into_iter();
        let most = line.filter_map(|queue| queue.spec.max_priority).min();
        let mut parents = spec.control.after.iter().map(|one| one.parent.job);
        cluster.check_queue(&spec.queue, &spec.tenant).is_ok()
            && most.is_none_or(|most| spec.priority <= most)
            && *spec.control.tolerance_ms
                <= crate::workload::tolerance::limit_ms(cluster, &spec.queue)
            && (cluster.meta().incarnation == 1
                || parents.all(|job| cluster.jobs().get(job).is_some()))
    }

    /// Returns a job's status after the entry at `index`.
    pub(crate) fn look(&self, job: JobId, index: u64) -> Option<&Look> {
        let looks = self.looks.get(&job)?;
        looks.iter().rfind(|(from, _)| *from <= index).map(|(_, look)| look)
    }

    /// Resets the checker after a restore, to the state `cluster` and the archive records `kept`.
    pub(crate) fn go_back(&mut self, cluster: &Cluster, kept: BTreeMap<Vec<u8>, (u64, Vec<u8>)>) {
        let index = cluster.applied();
        let snapshot = cluster.to_snapshot().expect("the state is within the size limit");
        self.began = Core::default();
        self.began.restore(&snapshot).expect("the snapshot was written above");
        self.core = self.began.clone();
        self.account = Account::of(cluster);
        self.bills.go_back(index);
        self.audit = Audit::default();
        self.windows = Windows::of(cluster);
        self.asked.go_back(JobId(cluster.meta().last_job));
        self.entries.clear();
        self.kept = kept;
        self.requests.retain(|_, at| *at <= index);
        for looks in self.looks.values_mut() {
            looks.retain(|(from, _)| *from <= index);
        }
        self.looks.retain(|_, looks| !looks.is_empty());
        self.noted.clear();
        let ended = cluster.jobs().values().filter(|job| job.state.ended());
        self.ended = ended.map(|job| (job.id, job.state)).collect();
        self.note_looks(index); // The restore itself stops the jobs on nodes that were for sale.
        let stops = |id| cluster.allocations().get(id).is_some_and(|a| a.stop.is_some());
        self.stopped_ms.retain(|id, _| stops(*id));
    }

    fn note_looks(&mut self, index: u64) {
        let Control { core, ended, looks, noted, .. } = self;
        for (id, job) in core.cluster().jobs().iter().filter(|(id, _)| !ended.contains_key(id)) {
            let now = (job.state, job.attempt, job.reason_index);
            if noted.insert(id, now) == Some(now) {
                continue;
            }
            let (looks, look) = (looks.entry(id).or_default(), Look::of(core.cluster(), job));
            if looks.last().is_none_or(|(_, last)| *last != look) {
                looks.push((index, look));
            }
        }
    }
}

impl World {
    /// Collects and checks the entries that replicas have applied since the last call.
    pub(crate) fn applied(&mut self) {
        let News { fresh, wrong, compared, restored } = self.truth.news();
        self.context.checked.add(Invariant::SameHash, compared);
        self.context.checked.add(Invariant::SnapshotReplays, restored);
        for finding in wrong {
            self.context.finding(finding.invariant, finding.what);
        }
        for Fresh { index, entry, state_hash } in fresh {
            self.check_evictions(&entry);
            let before = self.control.core.cluster().clone();
            let step = self.control.core.apply_entry(index, &entry);
            // The offset of the leader's timestamp from true time.
            let off_ms = entry.at_ms as i64 - (WALL_MS + self.context.now_ms) as i64;
            let (word, answer) = (word(&entry.command), &step.answer);
            self.context.note(format_args!("#{index} {off_ms:+} ms {word}: {answer:?}"));
            if self.control.core.cluster().state_hash() != state_hash {
                let what = format!("replaying the log produces a different state at #{index}");
                self.context.finding(Invariant::SameHash, what);
            }
            self.control.account.go_on(self.control.core.cluster());
            self.check_audit(&entry, &step);
            self.check_bills(&before, &entry.command);
            self.check_step_end(&before, &entry.command);
            if step.answer.is_ok() {
                self.check_witnesses(&before, &entry.command);
            }
            self.check_plan(&before, index, &entry, &step.answer);
            let Control { core, asked, .. } = &mut self.control;
            let found = asked.go_on(core.cluster(), &entry.command, &step.answer);
            self.context.check(Invariant::AsAsked, found);
            if matches!(entry.command, Command::Tick) {
                self.check_calendar();
                self.check_limits();
            }
            if let Command::SubmitJob(spec) = &entry.command
                && step.answer.is_err()
                && !self.control.is_welcome(spec)
            {
                self.control.unwelcome.insert(spec.name.clone());
            }
            if let Some(request) = &entry.request {
                self.control.requests.entry(request.clone()).or_insert(index);
            }
            for record in step.records {
                let old = self.control.kept.insert(record.key.clone(), (index, record.value));
                self.control.replaced.extend(old.map(|(_, value)| (record.key, value)));
            }
            self.check_course(&before, &entry, step.answer.is_ok());
            self.control.entries.push((index, entry));
            self.control.note_looks(index);
            self.note_stops();
            self.check_commit(index);
        }
    }

    fn check_course(&mut self, before: &Cluster, entry: &Entry, is_done: bool) {
        let Control { core, kept, requests, .. } = &self.control;
        let after = core.cluster();
        let is_new =
            entry.request.as_ref().is_none_or(|id| requests.get(id) == Some(&after.applied()));
        let found =
            Course { before, after, kept }.check((is_done && is_new).then_some(&entry.command));
        self.context.check(Invariant::AsAsked, found);
        if is_done && is_new {
            let found = Served { before, after, kept, done: &entry.command }.check();
            self.context.check(Invariant::StaysServed, found);
        }
        let found = self.untold_end(before);
        self.context.check(Invariant::AsAsked, found);
        super::recovery(self, before, entry, is_done && is_new);
    }

    /// Finds a job that the last entry marked as notified although the job end hook never ran for it. Skips jobs whose
    /// records may have expired from an archive.
    fn untold_end(&self, before: &Cluster) -> Option<String> {
        let Control { core, kept, .. } = &self.control;
        let mut numbers = before.meta().ends?.told + 1..=core.cluster().meta().ends?.told;
        numbers.find_map(|number| {
            let (index, id) = kept.get(&Cluster::end_key(number))?;
            let id: JobId = codec::decode(id).expect("apply wrote the record");
            let is_kept = index + self.timing.archive_period_entries > before.applied();
            (is_kept && !self.truth.is_end_told(id.0))
                .then(|| format!("the job end hook did not run for job {id}"))
        })
    }

    fn check_bills(&mut self, before: &Cluster, command: &Command) {
        let found = self.control.bills.go_on(before, self.control.core.cluster(), command);
        if found.is_some() || report_in(command).is_some() {
            self.context.check(Invariant::TokensBilledOnce, found);
        }
    }

    fn check_audit(&mut self, entry: &Entry, step: &Step) {
        let Control { core, audit, requests, .. } = &mut self.control;
        let repeats = entry.request.as_ref().is_some_and(|id| requests.contains_key(id));
        let found = audit.go_on(core.cluster(), (entry, repeats), step);
        self.context.check(Invariant::Audited, found);
    }

    /// Checks that a plan that was computed from exactly this state is applied in full. Decisions of a stale plan may
    /// have become invalid. Time is part of the state: a reservation window may have come too close before the plan was
    /// appended, so the plan is reapplied at the earlier time before a rejection is reported.
    fn check_plan(
        &mut self,
        before: &Cluster,
        index: u64,
        entry: &Entry,
        answer: &Result<Reply, Refusal>,
    ) {
        let (Command::CommitPlan(plan), Ok(reply)) = (&entry.command, answer) else { return };
        if plan.based_on + 1 != index {
            return;
        }
        self.context.checked.add(Invariant::PlansFit, plan.decisions.len() as u64);
        if reply.rejected().is_empty() {
            return;
        }
        let at_once = Entry { at_ms: before.now_ms(), ..entry.clone() };
        let Some(Ok(reply)) = before.clone().apply(index, &at_once).answer else { return };
        for Rejected { decision, why } in reply.rejected() {
            let upto = &plan.decisions[..=*decision as usize];
            let what = format!("apply rejected the last decision of {upto:?}: {why}");
            self.context.finding(Invariant::PlansFit, what);
        }
    }

    /// Checks a plan's preemptions and scheduling order. Skips stale plans, which cannot account for GPUs that were
    /// released after planning.
    fn check_evictions(&mut self, entry: &Entry) {
        let cluster = self.control.core.cluster();
        let Command::CommitPlan(plan) = &entry.command else { return };
        if plan.based_on == cluster.applied() {
            let (checked, found) = preemption::check(cluster, plan);
            self.context.checked.add(Invariant::Spared, checked);
            found.into_iter().for_each(|what| self.context.finding(Invariant::Spared, what));
            let (checked, found) =
                ordering::check(cluster, plan, entry.at_ms.max(cluster.now_ms()));
            self.context.checked.add(Invariant::InTurn, checked);
            found.into_iter().for_each(|what| self.context.finding(Invariant::InTurn, what));
        }
    }

    fn check_calendar(&mut self) {
        let (opened, wrong) = self.control.windows.go_on(self.control.core.cluster());
        self.context.checked.add(Invariant::WindowsHeld, opened);
        for what in wrong {
            self.context.finding(Invariant::WindowsHeld, what);
        }
    }

    /// Checks that after a tick, no job is running beyond its time limit.
    fn check_limits(&mut self) {
        let cluster = self.control.core.cluster();
        let running = cluster.jobs().values().filter(|job| job.state == JobState::Running);
        let limited = running.filter_map(|job| Some((job.id, job.limit_ms()?)));
        for (job, limit_ms) in limited {
            let late_ms = cluster.now_ms().saturating_sub(limit_ms);
            let found = (late_ms > 0).then(|| format!("job {job} runs {late_ms} ms too long"));
            self.context.check(Invariant::AsAsked, found);
        }
    }

    fn note_stops(&mut self) {
        let Control { core, stopped_ms, .. } = &mut self.control;
        for allocation in core.cluster().allocations().values().filter(|a| a.stop.is_some()) {
            stopped_ms.entry(allocation.id).or_insert(self.context.now_ms);
        }
    }

    /// Verifies the state, but only every few entries if it is large. A violation persists until the next check.
    fn verify(&mut self, index: u64) {
        let rows = self.operations.len() + self.control.core.cluster().jobs().len();
        if index.is_multiple_of(1 + rows as u64 / VERIFY_ROWS) {
            self.verify_now();
        }
    }

    /// Checks the invariants of the whole state.
    pub(crate) fn verify_now(&mut self) {
        for invariant in VERIFIED {
            self.context.checked.add(invariant, 1);
        }
        for violation in self.control.core.cluster().verify() {
            let invariant = Invariant::of_verify(violation.check);
            self.context.finding(invariant, format!("verify: {violation}"));
        }
        if let Some(what) = self.control.account.differs(self.control.core.cluster()) {
            self.context.finding(Invariant::CountersAgree, format!("the ledger: {what}"));
        }
    }

    /// Checks the invariants that must hold after each entry.
    fn check_commit(&mut self, index: u64) {
        self.verify(index);
        let World { control, context, machines, .. } = self;
        let cluster = control.core.cluster();
        let ended = |job: &&Job| job.state.ended() && job.reason_index == index;
        let says = |job: &&Job| job.spec.env.values().any(|value| !value.is_empty());
        if let Some(job) = cluster.jobs().values().filter(ended).find(says) {
            let what =
                format!("the archive contains environment variable values of job {}", job.id);
            context.finding(Invariant::OwnAlone, what);
        }
        for allocation in cluster.allocations().values().filter(|a| a.epoch.index == index) {
            if let Owner::Gang { job, .. } = allocation.owner
                && let Some(job) = cluster.jobs().get(job)
                && job.pauses_until_ms(cluster.now_ms()).is_some()
            {
                let what = format!("job {} restarts at #{index}, during its backoff", job.id);
                context.finding(Invariant::AsAsked, what);
            }
            if let Some(what) = control.asked.check(cluster, allocation) {
                context.finding(Invariant::AsAsked, format!("{what}, at #{index}"));
            }
            for task in &allocation.tasks {
                let machine = machines.iter().position(|machine| machine.node == task.node);
                let machine = machine.expect("the fabric never changes");
                let node = cluster.nodes().get(task.node).expect("the fabric never changes");
                let sick = task.gpus.without(node.mask(|slot| slot.healthy));
                // One entry can have several reports of a node, so a GPU can fail after the binding.
                let has_failed_since = node.came == index && allocation.stop.is_some();
                // The report that frees a node after a restore can close it for a lease that the backup lacks.
                let is_closed_since = node.in_service()
                    && allocation.stop.is_some_and(|stop| stop.reason == StopReason::Restored);
                if !(node.schedulable() || is_closed_since)
                    || (!sick.is_empty() && !has_failed_since)
                {
                    let what = format!(
                        "bound to an unschedulable node: allocation {} at #{index} on {} ({:?}, {:?}, unhealthy {sick:?})",
                        allocation.id, node.name, node.liveness, node.duty
                    );
                    context.finding(Invariant::NothingLost, what);
                }
                // Other sharers may still be running on the GPU, provided that the state accounts for their shares.
                let counted = |id: u64| {
                    let other = cluster.allocations().get(AllocationId(id));
                    other.is_some_and(|other| other.resources.is_share())
                };
                let mut living = context.journal.living_on(machine, task.gpus);
                living.retain(|other| {
                    !(allocation.resources.is_share() && counted(other.allocation))
                });
                if let Some(other) = living.first() {
                    let what = format!(
                        "bound too early: allocation {} at #{index} has GPUs of machine {machine} where {other:?} still runs",
                        allocation.id
                    );
                    context.finding(Invariant::NotTooEarly, what);
                }
            }
        }
        for (machine, key) in context.journal.all_living() {
            let allocation = cluster.allocations().get(AllocationId(key.allocation));
            let task = allocation.and_then(|allocation| allocation.tasks.get(key.rank as usize));
            if !task.is_some_and(|task| task.phase.live()) {
                let what = format!(
                    "released too early at #{index}: {key:?} still runs on machine {machine}"
                );
                context.finding(Invariant::NotTooEarly, what);
            }
        }
        for (id, job) in cluster.jobs().iter() {
            let ended = control.ended.get(&id).copied();
            if ended.is_some_and(|ended| ended != job.state) {
                let what = format!(
                    "a finished job changed state: job {id} was {ended:?}, now {:?}",
                    job.state
                );
                context.finding(Invariant::EndedStays, what);
            }
            if job.state.ended() && ended.is_none() {
                control.ended.insert(id, job.state);
                let ran = context.journal.done(id, job.attempt);
                let whole = match job.spec.runs_once() {
                    true => ran == 1,
                    false => job.spec.shape.admits_size(job.spec.workers, ran),
                };
                if job.state == JobState::Completed && !whole && !job.has_parts() {
                    let what = format!(
                        "job {id} completed, but only {ran} of {} workers finished",
                        job.spec.workers
                    );
                    context.finding(Invariant::AllOrNone, what);
                }
            }
        }
    }
}

/// Returns a short description of a command, for the trace.
fn word(command: &Command) -> String {
    match command {
        Command::Report(reports) => {
            let told = reports.iter().map(|r| format!("{}/{} {:?}", r.allocation, r.rank, r.phase));
            format!("report {}", told.collect::<Vec<_>>().join(", "))
        }
        Command::CommitPlan(plan) => {
            format!("plan of {} decisions on #{}", plan.decisions.len(), plan.based_on)
        }
        Command::SubmitJob(spec) => {
            format!("submit {} {} × {}", spec.name, spec.workers, spec.resources.place_gpus())
        }
        Command::SetFabric(_) => "fabric".into(),
        Command::DeployFiller(spec) => format!("deploy {}", spec.name),
        Command::NodeUp(report) => format!("node {} up, boot {}", report.node, report.boot_id),
        other => format!("{other:?}"),
    }
}

/// Returns the job ID in a response, if it has one.
pub(crate) fn job_of(answer: &Result<Reply, Code>) -> Option<JobId> {
    match answer {
        Ok(Reply::Job(id)) => Some(*id),
        _ => None,
    }
}
