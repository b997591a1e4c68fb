//! Simulates a task's shim, which starts the task, enforces the node lease and delivers signals. This module also
//! converts between a shim and the agent's view of its task.

use rowen_agent::{
    cause::StopKind,
    core::{LAUNCH_FAILED, Ordinal, Phase, StopAt, Task, TaskKey, Wanted},
};
use rowen_state::scheduler::nodes::Owner;

use super::{Machine, Shim};
use crate::{
    checks::{invariant::Invariant, log::LEASE_RAN_OUT},
    report::coverage::Milestone,
    workload::logs::Writer,
    world::{
        context::Context,
        message::{DesiredTask, Event, Killed},
        setup::Timing,
    },
};

/// The allowance for rounding, and for shims that wake up late.
const SLACK_MS: u64 = 200;
/// The interval at which a shim checks the node lease.
const LEASE_CHECK_MS: u64 = 100;

impl Machine {
    pub(super) fn stop(
        &mut self,
        key: TaskKey,
        stop: StopAt,
        timing: &Timing,
        context: &mut Context,
    ) {
        let term_ms = self.true_ms(stop.term_at_ms);
        let told = self.agent.as_ref().and_then(|agent| agent.told.get(&key));
        let grace_ms = told.filter(|told| !told.is_preempted).and_then(|told| told.stop_grace_ms);
        if let Some(shim) = self.shims.get_mut(&key) {
            shim.failure_grace_ms = shim.failure_grace_ms.or(grace_ms);
            order(shim, stop, context.now_ms.min(term_ms));
            self.shim(key, timing, context);
        }
    }

    /// Runs a shim, which starts its task, delivers signals or records the exit.
    pub(crate) fn shim(&mut self, key: TaskKey, timing: &Timing, context: &mut Context) {
        let now_ms = context.now_ms;
        let local_ms = self.local_ms(now_ms);
        let lease_ms = self.disk.lease_ms;
        let until_ms = lease_ms + self.shims.get(&key).map_or(0, |shim| shim.tolerance_ms);
        let over_ms = self.true_ms(until_ms);
        let Some(shim) = self.shims.get_mut(&key) else { return };
        if shim.phase.ended() {
            return;
        }
        if shim.phase == Phase::Starting {
            if now_ms < shim.up_at_ms {
                let up_at_ms = shim.up_at_ms;
                return self.wake(key, up_at_ms, context);
            }
            if local_ms >= lease_ms || (shim.is_blocked && shim.stop.is_some()) {
                shim.lost = true;
                return self.exit(key, LAUNCH_FAILED, context);
            }
            shim.phase = Phase::Running;
            shim.dies_at_ms = now_ms.saturating_add(shim.life.runs_ms);
            let wrong =
                context.journal.begin(self.at, (shim.gpus, shim.share_milli), key, shim.owner);
            let whose = match shim.owner {
                Owner::Gang { job, attempt } => format!("job {job}, attempt {attempt}"),
                Owner::Instance { filler, number } => format!("filler {filler}, instance {number}"),
            };
            let TaskKey { allocation, rank, .. } = key;
            context.note(format_args!("m{} runs {allocation} rank {rank} of {whose}", self.at));
            context.timeline.runs(self.at, shim.gpus, shim.owner, now_ms);
            if let Some(writer) = writer(shim.owner, key) {
                self.logs.begin(writer, now_ms);
            }
            context.checked.add(Invariant::OneOwner, 1);
            context.checked.add(Invariant::LastOwnerGone, 1);
            context.checked.add(Invariant::EpochsRise, 1);
            context.checked.add(Invariant::EndedStays, 1);
            wrong.into_iter().for_each(|wrong| context.finding(wrong.invariant, wrong.what));
            self.tell_agent(key, context);
        }
        let shim = self.shims.get_mut(&key).expect("looked up above");
        if now_ms >= shim.dies_at_ms {
            if now_ms >= shim.stuck_until_ms {
                let code = shim.code;
                return self.exit(key, code, context);
            }
            shim.dies_at_ms = shim.stuck_until_ms;
        }
        if local_ms >= until_ms {
            shim.losing = true;
            let reason = LEASE_RAN_OUT.to_owned();
            let kill_at_ms = until_ms + shim.failure_notice_ms;
            shim.failure_grace_ms.get_or_insert(shim.failure_notice_ms);
            let cause = StopKind::NodeFailure.into();
            order(
                shim,
                StopAt { term_at_ms: until_ms, kill_at_ms, reason, cause },
                now_ms.min(over_ms),
            );
        }
        let was_killed = shim.killed;
        advance(shim, local_ms, now_ms, timing, context);
        if shim.killed && !was_killed {
            let slack_ms = SLACK_MS + shim.notice_ms / 500;
            let owed_ms = shim.failure_grace_ms.unwrap_or(shim.notice_ms);
            if owed_ms < shim.notice_ms {
                context.reach(Milestone::FailureGraceEnded);
            }
            let had_notice = now_ms + slack_ms >= shim.ordered_ms + owed_ms
                || self
                    .slurm_job
                    .as_ref()
                    .is_some_and(|job| local_ms + SLACK_MS >= job.kill_at_ms());
            context.killed.push(Killed { machine: self.at, key, had_notice });
        }
        self.wake_again(key, context);
    }

    /// Schedules the shim's next action.
    fn wake_again(&mut self, key: TaskKey, context: &mut Context) {
        let shim = &self.shims[&key];
        let mut next_ms = shim.dies_at_ms;
        let until_ms = self.disk.lease_ms + shim.tolerance_ms;
        if self.local_ms(context.now_ms) < until_ms {
            let late_ms = context.rng.between(0, LEASE_CHECK_MS);
            next_ms = next_ms.min(self.true_ms(until_ms) + late_ms);
        }
        if let Some(stop) = &shim.stop {
            if !shim.terminated {
                next_ms = next_ms.min(self.true_ms(stop.term_at_ms.min(stop.kill_at_ms)));
            }
            if !shim.killed {
                next_ms = next_ms.min(self.true_ms(stop.kill_at_ms));
            }
        }
        self.wake(key, next_ms.max(context.now_ms + 1), context);
    }

    fn wake(&mut self, key: TaskKey, at_ms: u64, context: &mut Context) {
        let shim = self.shims.get_mut(&key).expect("the caller checked that the task exists");
        let sooner = shim.wake_ms <= context.now_ms || at_ms < shim.wake_ms;
        if sooner && at_ms < u64::MAX {
            shim.wake_ms = at_ms;
            context.events.add(at_ms, Event::Shim { machine: self.at, key });
        }
    }

    pub(super) fn exit(&mut self, key: TaskKey, code: i32, context: &mut Context) {
        let shim = self.shims.get_mut(&key).expect("the caller checked that the task exists");
        let started = shim.phase != Phase::Starting;
        let done = started && code == 0 && !shim.terminated;
        let message = shim.stop.as_ref().map_or("", |stop| stop.reason.as_str()).to_owned();
        shim.phase = match shim.lost {
            true => Phase::lost(message),
            false => Phase::exited(code, message).judged(shim.stop.as_ref().map(|stop| stop.cause)),
        };
        if started {
            context.journal.end(self.at, shim.gpus, key, shim.owner, done);
            context.timeline.ended(self.at, shim.gpus, context.now_ms);
            if let Some(writer) = writer(shim.owner, key) {
                self.logs.end(writer, context.now_ms);
            }
        }
        context
            .note(format_args!("m{} ended {} rank {}: {code}", self.at, key.allocation, key.rank));
        self.tell_agent(key, context);
        if context.rng.chance(4) {
            context.later(0, Event::Crash { machine: self.at });
        }
    }

    fn tell_agent(&mut self, key: TaskKey, context: &mut Context) {
        if let Some(agent) = &self.agent {
            let in_ms = context.rng.between(1, 40);
            context.later(in_ms, Event::News { machine: self.at, life: agent.life, key });
        }
    }
}

/// The writer of a gang's log. Returns `None` for filler instances, which write no log in simulations.
fn writer(owner: Owner, key: TaskKey) -> Option<Writer> {
    match owner {
        Owner::Gang { job, attempt } => Some(Writer { job, attempt, rank: key.rank }),
        Owner::Instance { .. } => None,
    }
}

/// Sends SIGTERM and SIGKILL when they are due.
fn advance(shim: &mut Shim, local_ms: u64, now_ms: u64, timing: &Timing, context: &mut Context) {
    let Some(stop) = &shim.stop else { return };
    let killing = local_ms >= stop.kill_at_ms;
    if !shim.terminated && (killing || local_ms >= stop.term_at_ms) {
        shim.terminated = true;
        shim.lost = shim.losing;
        if let Some((after_ms, code)) = shim.life.on_term {
            let dies_at_ms = now_ms + after_ms;
            if dies_at_ms < shim.dies_at_ms {
                (shim.dies_at_ms, shim.code) = (dies_at_ms, code);
            }
        }
    }
    if killing && !shim.killed {
        shim.killed = true;
        let dies_at_ms = now_ms + context.rng.between(1, timing.kill_ms * 9 / 10);
        if dies_at_ms < shim.dies_at_ms {
            (shim.dies_at_ms, shim.code) = (dies_at_ms, 137);
        }
    }
}

/// Orders a shim to stop its task. If there are several orders, the earliest times apply.
fn order(shim: &mut Shim, stop: StopAt, decided_ms: u64) {
    shim.ordered_ms = shim.ordered_ms.min(decided_ms);
    shim.stop = Some(match shim.stop.take() {
        None => stop,
        Some(known) => StopAt {
            term_at_ms: known.term_at_ms.min(stop.term_at_ms),
            kill_at_ms: known.kill_at_ms.min(stop.kill_at_ms),
            ..known
        },
    });
}

pub(super) fn found(shim: &Shim) -> Task {
    Task {
        gpus: shim.gpus.iter().map(Ordinal).collect(),
        share_milli: shim.share_milli,
        notice_ms: shim.notice_ms,
        failure_notice_ms: shim.failure_notice_ms,
        tolerance_ms: shim.tolerance_ms,
        is_firm: false,
        is_ssh: false,
        peer_group: shim.peer_group,
        phase: shim.phase.clone(),
        stopping: shim.stop.clone(),
        port: 0,
    }
}

pub(super) fn wanted(task: &DesiredTask, local_ms: u64) -> Wanted {
    let stop = task.stop.map(|(term_in_ms, kill_in_ms)| StopAt {
        term_at_ms: local_ms + term_in_ms.min(kill_in_ms),
        kill_at_ms: local_ms + kill_in_ms,
        reason: "ordered by the leader".to_owned(),
        cause: StopKind::Other.into(),
    });
    let gpus = task.gpus.iter().map(Ordinal).collect();
    Wanted {
        gpus,
        share_milli: task.share_milli,
        notice_ms: task.notice_ms,
        failure_notice_ms: task.failure_notice_ms,
        stop_grace_ms: task.stop_grace_ms,
        tolerance_ms: task.tolerance_ms,
        is_firm: false,
        is_ssh: false,
        peer_group: task.peer_group,
        stop,
    }
}
