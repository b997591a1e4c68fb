//! Requests checks from agents, and records their results.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        AllocationId, Effect, GpuMask, HeldBy, NodeId, Outcome,
        reasons::{Loss, Why},
        rules::clip,
    },
    scheduler::{
        care::{
            CheckReport, CheckRun, CheckStatus, Finding, HealthCheck, NodeEventKind, OnFailure,
            Trigger,
        },
        claims::ClaimEvents,
        jobs::retry::pause_ms,
        nodes::{Allocation, Node, Owner, StopReason, TaskPhase},
    },
};

/// The time that an agent has for a run beyond the time limits of its checks.
const SLACK_MS: u64 = 120_000;
/// Failed jobs with one worker have a node checked at most this often, because a broken array fails thousands of times.
const SINGLE_FAILURE_MS: u64 = 300_000;
/// A job is held after its prolog has failed in this many attempts, because the job itself may be the cause.
const PROLOG_FAILURES: u32 = 2;
const PROLOG_PAUSE_MS: u64 = 2_000;

impl Cluster {
    /// A request for those checks of a node that are `wanted`. Returns `None` if there are none.
    pub(crate) fn plan_run(
        &self,
        node: &Node,
        trigger: Trigger,
        wanted: impl Fn(&HealthCheck) -> bool,
    ) -> Option<CheckRun> {
        let checks: Vec<_> = self.checks_of(node).filter(|check| wanted(check)).collect();
        // The run may have to wait for any other check of the node.
        let limits =
            self.checks_of(node).map(|check| check.timeout_ms * u64::from(check.retries + 1));
        (!checks.is_empty()).then(|| CheckRun {
            id: self.meta.applied,
            trigger,
            checks: checks.iter().map(|check| check.name.clone()).collect(),
            gpus: node.mask(|_| true),
            deadline_ms: self.meta.now_ms + 2 * limits.sum::<u64>() + SLACK_MS,
        })
    }

    pub(crate) fn start_run(&mut self, id: NodeId, run: CheckRun, outcome: &mut Outcome) {
        self.care.row(id).run = Some(run);
        outcome.effects.push(Effect::Push(id));
    }

    /// Checks the nodes of an attempt that has failed. Their agents launch nothing until the checks have finished.
    pub(crate) fn check_after_failure(&mut self, attempt: &Allocation, outcome: &mut Outcome) {
        let (now_ms, trigger) = (self.meta.now_ms, Trigger::AfterFailure);
        for task in attempt.tasks.iter().filter(|task| !task.gpus.is_empty()) {
            let Some(node) = self.nodes.get(task.node).filter(|node| node.in_service()) else {
                continue;
            };
            let last_ms = self.care.nodes.get(node.id).and_then(|row| row.after_failure_ms);
            let is_recent = last_ms.is_some_and(|last_ms| now_ms < last_ms + SINGLE_FAILURE_MS);
            if is_recent && attempt.tasks.len() == 1 {
                continue;
            }
            if let Some(run) =
                self.plan_run(node, trigger, |check| check.triggers.contains(&trigger))
            {
                let earlier =
                    self.check_run(node.id).filter(|run| run.trigger != Trigger::Periodic);
                let earlier = earlier.map_or(GpuMask::NONE, |run| run.gpus);
                self.care.row(task.node).after_failure_ms = Some(now_ms);
                self.start_run(
                    task.node,
                    CheckRun { gpus: GpuMask(earlier.0 | task.gpus.0), ..run },
                    outcome,
                );
            }
        }
    }

    pub(crate) fn check_report(&mut self, report: &CheckReport, outcome: &mut Outcome) {
        if !self.is_news(report) {
            return;
        }
        let (id, mut failed) = (report.node, Vec::new());
        for (name, status, message) in &report.results {
            let node = self.nodes.get(id).expect("the caller looked it up");
            let Some(check) = self.checks_of(node).find(|check| check.name == *name) else {
                continue;
            };
            if check.on_failure != OnFailure::Warn && *status >= CheckStatus::Unknown {
                failed.push(name.as_str());
            }
            let stops_job = report.trigger == Trigger::Prolog && check.is_fatal(*status);
            self.record_result(id, name, *status, message);
            if let Some(attempt) = report.allocation.filter(|_| stops_job) {
                self.prolog_failed(id, attempt, name, outcome);
            }
        }
        if let Some(run) = report.run.and_then(|_| self.end_run(id))
            && run.trigger == Trigger::AfterRepair
        {
            match failed.is_empty() || planted(Bug::TestIgnored) {
                true => self.pass_test(id, outcome),
                false => self.fail_attempt(id, NodeEventKind::TestFailed, &failed.join(", ")),
            }
        }
        // The report of an epilog can overtake the exit of its job, which must not run again.
        self.act_on_failures(id, report.allocation, outcome);
        for (name, ..) in report.results.iter().filter(|result| result.1 == CheckStatus::Critical) {
            self.widen_survey(id, name, outcome);
        }
    }

    pub(crate) fn end_run(&mut self, id: NodeId) -> Option<CheckRun> {
        let (now_ms, row) = (self.meta.now_ms, self.care.row(id));
        let run = row.run.take()?;
        if run.trigger == Trigger::Idle {
            row.idle_ms.extend(run.checks.iter().map(|name| (name.clone(), now_ms)));
        }
        Some(run)
    }

    fn record_result(&mut self, id: NodeId, name: &str, status: CheckStatus, message: &str) {
        let (since_ms, row) = (self.meta.now_ms, self.care.row(id));
        if status == row.findings.get(name).map_or(CheckStatus::Ok, |known| known.status) {
            return;
        }
        let kind = match status {
            CheckStatus::Ok => {
                row.findings.remove(name);
                return row.note(since_ms, NodeEventKind::CheckPassed, name);
            }
            CheckStatus::Warning | CheckStatus::Unknown => NodeEventKind::CheckWarned,
            CheckStatus::Critical => NodeEventKind::CheckFailed,
        };
        row.note(since_ms, kind, &format!("{name}: {message}"));
        row.findings.insert(
            name.to_owned(),
            Finding { status, message: clip(message.to_owned()), since_ms },
        );
    }

    fn prolog_failed(
        &mut self,
        node: NodeId,
        id: AllocationId,
        check: &str,
        outcome: &mut Outcome,
    ) {
        let Some(attempt) = self.allocations.get(id).filter(|one| one.stop.is_none()).cloned()
        else {
            return;
        };
        let waiting = attempt
            .tasks
            .iter()
            .position(|task| task.node == node && task.phase == TaskPhase::Bound);
        let (Owner::Gang { job: job_id, .. }, Some(rank)) = (attempt.owner, waiting) else {
            return;
        };
        self.refund_hours(&attempt, attempt.bound_ms);
        let job = self.jobs.get_mut(job_id).expect("an allocation's owner exists");
        let (turn, retry) = (job.turn(), job.retry.get_or_insert_default());
        retry.avoid(node);
        *retry.prolog_failures += 1;
        if self.care.tripped_ms.is_some() {
            // The node stays in service, and would otherwise put one waiting job after another on hold.
            retry.from_ms = self.meta.now_ms + pause_ms(PROLOG_PAUSE_MS, *retry.prolog_failures);
        } else if *retry.prolog_failures >= PROLOG_FAILURES {
            let held = self.jobs.get_mut(turn).expect("an array outlives its tasks");
            held.on_hold.get_or_insert(HeldBy::Prolog);
        }
        // This text is stored, and is part of the state hash.
        let how = Loss::Reported(format!("prolog {check} failed"));
        let why = Why::WorkerLost { rank: rank as u32, node, how };
        self.stop_gang(job_id, StopReason::NodeDrained, &why, outcome);
    }
}
