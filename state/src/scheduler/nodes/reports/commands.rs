//! Processes the task status reports from agents.

use rowen_planted::{Bug, planted};

use crate::scheduler::{accounting::Ledger, jobs::GpuTime};
use crate::{
    Cluster,
    model::{
        AllocationId, Answer, Earlier, Epoch, JobId, NodeId, Outcome, Reply, reasons::Note,
        rules::clip,
    },
    scheduler::{
        claims::ClaimEvents,
        guests::GuestTotals,
        jobs::{Job, JobState},
        nodes::{Allocation, Owner, TaskPhase, TaskReport},
    },
};

/// The exit code of a task that could not be launched.
pub(crate) const NOT_LAUNCHED: i32 = 125;

impl Cluster {
    pub(crate) fn report(&mut self, reports: &[TaskReport], outcome: &mut Outcome) -> Answer {
        self.derived.batch = Some(Default::default());
        for report in reports {
            self.task_report(report, outcome);
        }
        self.derived.batch = None;
        Ok(Reply::Done)
    }

    /// Records a task's report that its gang has saved a checkpoint.
    pub(crate) fn checkpoint(&mut self, node: NodeId, id: AllocationId, epoch: Epoch) -> Answer {
        let says = |allocation: &&Allocation| {
            allocation.epoch == epoch
                && self.tasks_at(allocation, node).any(|task| task.phase.live())
        };
        let owner = self.allocations.get(id).filter(says).map(|allocation| allocation.owner);
        if let Some(Owner::Gang { job, .. }) = owner {
            let job = self.jobs.get_mut(job).expect("its job exists");
            job.checkpoint_ms = Some(self.meta.now_ms);
            if *job.spec.control.checkpoint_resets_restarts && job.state == JobState::Running {
                let whole = job.whole();
                self.reset_restarts(whole);
            }
        }
        Ok(Reply::Done)
    }

    /// Resets the counts of failures and hangs of a job and its replicas. A checkpoint that a hung job saves during its
    /// diagnosis resets nothing, because the job could otherwise hang forever without progress.
    fn reset_restarts(&mut self, id: JobId) {
        let rows = || self.tasks_of(id).chain(self.jobs.get(id));
        if rows().any(|row| row.current_hang().is_some()) {
            return;
        }
        // The attempt of a stopping replica is still counted against its limits.
        let has_counts = |row: &&Job| {
            row.state != JobState::Stopping
                && (row.failures > 0 || row.hang.is_some_and(|hang| hang.number > 0))
        };
        for id in rows().filter(has_counts).map(|row| row.id).collect::<Vec<_>>() {
            let row = self.jobs.get_mut(id).expect("listed above");
            row.failures = 0;
            row.hang.iter_mut().for_each(|hang| hang.number = 0);
        }
    }

    /// Applies or ignores a report. It must have the allocation's epoch, come from the task's own node, and advance the
    /// task's phase.
    pub(crate) fn task_report(&mut self, report: &TaskReport, outcome: &mut Outcome) {
        let Some(allocation) = self.allocations.get(report.allocation) else {
            return self.ssh_report(report, outcome);
        };
        let Some(task) = allocation.tasks.get(report.rank as usize) else { return };
        if planted(Bug::LostReportsDropped) && report.phase == TaskPhase::Lost {
            return;
        }
        let current = allocation.epoch == report.epoch || planted(Bug::AnyEpochReports);
        let fits = current && task.node == report.node && task.phase.live();
        let moved_on = rank_of(report.phase) > rank_of(task.phase);
        let was_bound = task.phase == TaskPhase::Bound;
        if fits && report.usage.is_some() {
            self.measured(report, outcome);
        }
        if fits && report.phase.up() && self.has(Earlier::Rollouts) {
            self.instance_report(report, outcome);
        }
        if fits && moved_on {
            let rank = report.rank as usize;
            if was_bound {
                self.note_launch(report, outcome);
            }
            if was_bound && report.phase.up() && !report.message.is_empty() {
                self.changed_hands(report, outcome);
            }
            if !report.phase.live() && !report.steps.is_empty() {
                self.add_step_usage(report);
            }
            self.catch_up_on_limit(report, outcome);
            if let Some(cause) = report.end_cause().filter(|_| self.has(Earlier::TypedCauses)) {
                self.change_task(report.allocation, rank, |task| *task.cause = Some(cause));
            }
            self.task_changed(
                report.allocation,
                rank,
                (report.phase, *report.ended_ms),
                report.port,
                &report.message,
                outcome,
            );
        }
    }

    /// Records a task's usage. The job's history receives an event when the first of its GPUs is found idle.
    fn measured(&mut self, report: &TaskReport, outcome: &mut Outcome) {
        let (mut is_new, mut added) = (false, GpuTime::default());
        self.change_task(report.allocation, report.rank as usize, |task| {
            let was_busy = task.idle_gpus().is_empty();
            let known = task.usage.as_ref().map(|usage| *usage.gpu_time).unwrap_or_default();
            task.usage.clone_from(&report.usage);
            if let Some(usage) = &mut task.usage {
                // Reports can be repeated, and a restarted agent continues from slightly older figures.
                *usage.gpu_time = usage.gpu_time.with(known, u64::max);
                added = usage.gpu_time.with(known, u64::saturating_sub);
            }
            is_new = was_busy && report.phase.live() && !task.idle_gpus().is_empty();
        });
        Ledger::measure(self, report.allocation, report.rank as usize, added);
        let allocation = self.allocations.get(report.allocation).expect("the caller looked it up");
        if let (Owner::Gang { job, .. }, true) = (allocation.owner, is_new)
            && self.tally(allocation).idle == 1
        {
            self.tell(job, Note::IdleGpus(report.node), outcome);
        }
    }

    /// Writes to the audit that GPUs have a new owner, and what the agent found on them before it started the new
    /// owner's task.
    fn changed_hands(&mut self, report: &TaskReport, outcome: &mut Outcome) {
        let allocation = self.allocations.get(report.allocation).expect("the caller looked it up");
        let node = self.nodes.get(report.node).expect("a task is on a node");
        let gpus = allocation.tasks[report.rank as usize].gpus.iter();
        let gpus = gpus.map(|gpu| gpu.to_string()).collect::<Vec<_>>().join(",");
        let owner = match allocation.owner {
            Owner::Gang { job, .. } => format!("job {job}"),
            Owner::Instance { filler, .. } => format!("filler {filler}"),
        };
        let (who, from) = (format!("agent/{}", node.name), node.addr.clone());
        let what = format!("give GPUs {gpus} to {owner}");
        self.audit_line((&who, &from), what, report.message.clone(), outcome);
    }

    /// Moves a task to a later phase, and updates its gang or its filler.
    pub(crate) fn task_changed(
        &mut self,
        id: AllocationId,
        rank: usize,
        (phase, ended_ms): (TaskPhase, Option<u64>),
        port: u16,
        message: &str,
        outcome: &mut Outcome,
    ) {
        let (now_ms, is_watched) = (self.meta.now_ms, self.has(Earlier::SafeRollouts));
        let not_launched = is_watched && phase == TaskPhase::Exited { code: NOT_LAUNCHED };
        let allocation = self.allocations.get(id).expect("the caller looked it up");
        let removed = not_launched.then(|| self.removed_secret(allocation)).flatten();
        let owner = allocation.owner;
        let filler = owner.filler().and_then(|filler| self.fillers.get(filler));
        let served = filler.is_some_and(|filler| filler.serves(allocation, now_ms));
        let task = &allocation.tasks[rank];
        let node = task.node;
        let has_finished =
            allocation.has_finished(rank) && matches!(phase, TaskPhase::Exited { .. });
        let phase = if has_finished { TaskPhase::Exited { code: 0 } } else { phase };
        // The probe of a crashing instance often fails before its process exits.
        let before = (served || is_watched && task.phase == TaskPhase::Ready, task.since_ms);
        let ended_ms = ended_ms.filter(|_| !phase.live() && owner.filler().is_none());
        let since_ms = ended_ms.map_or(now_ms, |ended_ms| ended_ms.clamp(task.since_ms, now_ms));
        // This text is stored, and is part of the state hash.
        let message = match removed {
            Some(name) => format!("secret {name} was removed"),
            None => clip(message.to_owned()),
        };
        if !phase.live() {
            GuestTotals::end_service(self, id);
        }
        self.change_task(id, rank, |task| {
            (task.phase, task.since_ms, task.message) = (phase, since_ms, message);
            if port != 0 {
                task.port = Some(port);
            }
        });
        if has_finished {
            self.release_task(id, rank, outcome);
        }
        if !phase.live() {
            self.release_peers(id, rank, outcome);
        }
        match owner {
            Owner::Gang { .. } => self.gang_changed(id, rank, outcome),
            Owner::Instance { .. } => self.instance_changed(id, rank, before, outcome),
        }
        if !phase.live() {
            let is_end_known = ended_ms.is_some() || phase != TaskPhase::Lost;
            self.tasks_ended_in_outage(node, is_end_known.then_some(since_ms));
        }
    }
}

/// Orders the phases of a task.
fn rank_of(phase: TaskPhase) -> u8 {
    match phase {
        TaskPhase::Bound => 0,
        TaskPhase::Running => 1,
        TaskPhase::Ready => 2,
        TaskPhase::Exited { .. } | TaskPhase::Lost => 3,
    }
}
