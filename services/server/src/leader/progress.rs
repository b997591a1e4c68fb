//! Decides from agents' heartbeats that a gang is hung. This module performs no I/O.
//!
//! A hang needs evidence from all live workers of a job for one interval, so a missing report never causes a restart.
//! Only time during which an agent reported without interruption counts, because a job may have been waiting for the
//! control plane, for example to start a step.

use std::collections::BTreeMap;

use rowen_api::v1;
use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    command::Command,
    model::{AllocationId, NodeId},
    scheduler::{
        jobs::{HangStage, JobState},
        nodes::{Allocation, Owner},
    },
};

use crate::convert;

/// Added to each deadline. A sample can be a second old, and clients send at most one heartbeat call per second.
const MARGIN_MS: u64 = 2_000;
/// The time for agents to start and kill a diagnostic command, in addition to its time limit and their reports.
const DIAGNOSIS_SLACK_MS: u64 = 5_000;
/// The time between two evaluations of a gang, each of which visits all workers.
const PERIOD_MS: u64 = 500;

/// The progress of the gangs that have a deadline. All times are on this replica's boot clock.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    gangs: BTreeMap<AllocationId, Gang>,
    pruned_ms: u64,
}

/// The origin of a heartbeat.
#[derive(Clone, Copy)]
pub(crate) struct Reporter {
    pub(crate) node: NodeId,
    /// Identifies the agent's connection.
    pub(crate) came: u64,
    pub(crate) heartbeat_ms: u64,
}

#[derive(Debug, Default)]
struct Gang {
    workers: BTreeMap<u32, Worker>,
    evaluate_at_ms: u64,
}

/// A worker has made no progress between `from_ms` and `until_ms`.
#[derive(Debug)]
struct Worker {
    came: u64,
    from_ms: u64,
    until_ms: u64,
    /// A report after this time follows an interruption.
    expires_ms: u64,
    /// When the uninterrupted reports began.
    observed_ms: u64,
    is_diagnosed: bool,
}

impl Progress {
    /// Records a report. Returns the command to propose, again and again until it has taken effect.
    pub(crate) fn report(
        &mut self,
        view: &Cluster,
        from: Reporter,
        report: &v1::TaskProgress,
        now_ms: u64,
    ) -> Option<Command> {
        if now_ms >= self.pruned_ms + PERIOD_MS {
            self.pruned_ms = now_ms;
            self.gangs.retain(|id, _| view.allocations().get(*id).is_some());
        }
        let own = view.allocations().get(AllocationId(report.allocation))?;
        let task = own.tasks.get(report.rank as usize)?;
        if task.node != from.node || own.epoch != convert::epoch_from_proto(report.epoch) {
            return None;
        }
        let gang = self.gangs.entry(own.id).or_default();
        let gap_ms = 3 * from.heartbeat_ms + MARGIN_MS;
        let before = gang.workers.get(&report.rank);
        let before = before.filter(|one| one.came == from.came && now_ms <= one.expires_ms);
        let observed_ms = before.map_or(now_ms, |one| one.observed_ms);
        let worker = Worker {
            came: from.came,
            from_ms: now_ms.saturating_sub(report.quiet_ms).max(observed_ms),
            until_ms: now_ms,
            expires_ms: now_ms + gap_ms,
            observed_ms,
            is_diagnosed: report.is_diagnosed,
        };
        gang.workers.insert(report.rank, worker);
        if now_ms < gang.evaluate_at_ms {
            return None;
        }
        gang.evaluate_at_ms = now_ms + PERIOD_MS;
        Some(Command::Hang(own.id, self.evaluate(view, own, gap_ms)?))
    }

    /// How long a worker has made no progress. `None` if it is not being observed.
    pub(crate) fn quiet_ms(&self, id: AllocationId, rank: u32, now_ms: u64) -> Option<u64> {
        let worker = self.gangs.get(&id)?.workers.get(&rank)?;
        (now_ms <= worker.expires_ms).then(|| worker.until_ms - worker.from_ms)
    }

    /// The latest report of each live worker.
    fn workers(&self, own: &Allocation) -> impl Iterator<Item = Option<&Worker>> {
        let gang = self.gangs.get(&own.id);
        let live = (0..).zip(&own.tasks).filter(|(_, task)| task.phase.live());
        let live = live.filter(|(rank, _)| *rank > 0 || !planted(Bug::OneWorkerHangs));
        live.map(move |(rank, _)| gang?.workers.get(&rank))
    }

    fn evaluate(&self, view: &Cluster, own: &Allocation, gap_ms: u64) -> Option<HangStage> {
        let Owner::Gang { job, .. } = own.owner else { return None };
        let job = view.jobs().get(job).filter(|job| job.state == JobState::Running)?;
        let deadline = job.spec.control.progress.as_deref()?;
        if let Some(hang) = job.current_hang() {
            let limit_ms =
                hang.at_ms + deadline.diagnostic_timeout_ms + DIAGNOSIS_SLACK_MS + gap_ms;
            let is_done =
                self.workers(own).all(|worker| worker.is_some_and(|one| one.is_diagnosed));
            return (is_done || view.now_ms() >= limit_ms).then_some(HangStage::Diagnosed);
        }
        let members = view.role_of(job).and_then(|(whole, _)| whole.members.as_deref());
        let members = || members.into_iter().flat_map(|members| members.all.values());
        let gangs = || {
            let rows = members().filter_map(|member| view.jobs().get(member.id));
            let running = rows.filter(|row| row.state == JobState::Running);
            [own]
                .into_iter()
                .chain(running.filter_map(|row| view.allocations().get(row.allocation?)))
        };
        let mut workers = gangs().flat_map(|gang| self.workers(gang));
        workers.try_fold((0, u64::MAX), |(from_ms, until_ms), worker| {
            let (from_ms, until_ms) =
                (worker?.from_ms.max(from_ms), worker?.until_ms.min(until_ms));
            (until_ms >= from_ms + deadline.timeout_ms + MARGIN_MS).then_some((from_ms, until_ms))
        })?;
        // The start or exit of a worker is progress too. The worker that has exited may have written all the output.
        let tasks =
            gangs().flat_map(|gang| &gang.tasks).chain(members().flat_map(|one| &one.last_tasks));
        let changed_ms = tasks.map(|task| task.since_ms).max()?;
        (view.now_ms() >= changed_ms + deadline.timeout_ms).then_some(HangStage::Detected)
    }
}

#[cfg(test)]
mod tests {
    use rowen_state::{command::Entry, scheduler::nodes::TaskPhase};
    use rowen_topology::drawing;

    use super::*;
    use crate::core::Core;

    /// What a worker does in one second.
    #[derive(Clone, Copy, PartialEq)]
    enum Act {
        Quiet,
        Works,
        Unreported,
        Reconnects,
        Exits,
        Diagnosed,
    }
    use Act::*;

    fn apply(view: &mut Cluster, second: u64, command: Command) {
        let at_ms = 1_000_000 + second * 1_000;
        let entry = Entry { at_ms, principal: "test".into(), request: None, command };
        view.apply(view.applied() + 1, &entry).answer.unwrap().unwrap();
    }

    fn set_phase(view: &mut Cluster, second: u64, rank: u32, phase: TaskPhase) {
        let own = view.allocations().get(AllocationId(1)).unwrap();
        let report = v1::TaskReport { allocation: 1, rank, ..Default::default() };
        let mut report = convert::task_report(own.tasks[rank as usize].node, &report);
        (report.epoch, report.phase) = (own.epoch, phase);
        apply(view, second, Command::Report(vec![report]));
    }

    /// Two running workers, with a deadline of 60 s and 30 s for the diagnosis.
    fn running() -> Cluster {
        let mut view = Cluster::newest();
        apply(&mut view, 0, Command::SetFabric(drawing::parse("block a: n1 x2").unwrap()));
        let gpus = (0..2)
            .map(|ordinal| v1::Gpu { ordinal, healthy: true, ..Default::default() })
            .collect();
        let (boot_id, addr) = ("boot".into(), "n1".into());
        let hello = v1::Hello { gpus, boot_id, addr, ports: vec![29_500], ..Default::default() };
        apply(&mut view, 0, Command::NodeUp(convert::node_report(NodeId(1), &hello).unwrap()));
        let spec = v1::JobSpec {
            name: "train".into(),
            workers: 2,
            resources: Some(v1::Resources { gpus: 1, ..Default::default() }),
            command: vec!["train".into()],
            progress: Some(v1::ProgressDeadline {
                timeout_ms: 60_000,
                restarts: 1,
                diagnostic: vec!["dump".into()],
                diagnostic_timeout_ms: 30_000,
            }),
            ..Default::default()
        };
        apply(&mut view, 0, Command::SubmitJob(convert::job_spec_from_proto(spec).unwrap()));
        let plan = Core::plan(&view).unwrap();
        apply(&mut view, 0, plan);
        (0..2).for_each(|rank| set_phase(&mut view, 0, rank, TaskPhase::Running));
        view
    }

    /// `expect` has the seconds at which the hang is detected and the job is stopped. Worker 0 is always quiet.
    #[track_caller]
    fn check(worker_1: impl Fn(u64) -> Act, expect: &[u64]) {
        let (mut view, mut progress, mut found) = (running(), Progress::default(), Vec::new());
        let epoch =
            Some(convert::epoch_to_proto(view.allocations().get(AllocationId(1)).unwrap().epoch));
        let (mut worked_s, mut came) = ([0; 2], [0; 2]);
        for second in 0..300 {
            apply(&mut view, second, Command::Tick);
            for (rank, act) in [(1, worker_1(second)), (0, Diagnosed)] {
                match act {
                    Unreported => continue,
                    Works => worked_s[rank] = second,
                    Reconnects => came[rank] += 1,
                    Exits => set_phase(&mut view, second, 1, TaskPhase::Exited { code: 0 }),
                    Quiet | Diagnosed => {}
                }
                let from = Reporter { node: NodeId(1), came: came[rank], heartbeat_ms: 1_000 };
                let (quiet_ms, is_diagnosed) =
                    ((second - worked_s[rank]) * 1_000, act == Diagnosed);
                let report = v1::TaskProgress {
                    allocation: 1,
                    rank: rank as u32,
                    epoch,
                    quiet_ms,
                    is_diagnosed,
                };
                if let Some(command) = progress.report(&view, from, &report, second * 1_000) {
                    apply(&mut view, second, command);
                    found.push(second);
                }
            }
        }
        assert_eq!(found, expect);
    }

    #[test]
    fn a_quiet_gang_stops_when_its_diagnosis_finishes_or_times_out() {
        check(|s| if s < 70 { Quiet } else { Diagnosed }, &[63, 70]);
        check(|_| Quiet, &[63, 103]);
        // A diagnostic command can make the hung processes print their stacks.
        check(|s| if s < 65 { Quiet } else { Works }, &[63, 103]);
    }

    #[test]
    fn one_worker_makes_progress_for_the_gang() {
        check(|s| if s % 60 == 0 { Works } else { Quiet }, &[]);
        check(|s| if s < 100 { Works } else { Exits }, &[160, 161]);
    }

    #[test]
    fn unobserved_time_does_not_count() {
        check(|_| Unreported, &[]);
        check(|s| if s < 50 { Quiet } else { Unreported }, &[]);
        check(|s| if (50..100).contains(&s) { Unreported } else { Quiet }, &[163, 203]);
        check(|s| if s == 50 { Reconnects } else { Quiet }, &[113, 153]);
    }
}
