//! Classifies the time of one attempt or one wait. Nothing here changes the state.

use crate::{
    model::{
        Earlier, NodeId,
        months::{month_end_ms, month_start_ms},
        reasons::{RoleWhy, StopKind, Why},
    },
    scheduler::{
        goodput::{Culprit, Goodput, Interruption, JobGoodput, RoomFor, Setback},
        jobs::Job,
        nodes::{Allocation, StopReason, TaskPhase},
        steps::JobKind,
    },
};

/// An attempt or a wait.
#[derive(Clone, Copy)]
pub(super) struct Period {
    /// The boundaries of four consecutive spans: starting, productive, lost and waiting.
    marks_ms: [u64; 5],
    milli: u64,
    /// The GPUs that the job lacks throughout the period, indexed by [`Culprit`]. Their time counts as waiting.
    missing_milli: [u64; Culprit::ALL.len()],
    nodes: u32,
    culprit: Culprit,
    is_estimate: bool,
}

impl Period {
    /// The job's current period until now. An attempt counts as productive until it has ended.
    pub(super) fn current(job: &Job, attempt: Option<&Allocation>, now_ms: u64) -> Option<Period> {
        let meter = job.goodput.as_deref()?;
        if let Some(attempt) = attempt {
            return Some(Period::attempt(job, meter, used_us(job, Some(attempt), now_ms)));
        }
        let culprit = meter.interruptions.last().filter(|_| meter.is_waiting)?.culprit;
        let mut marks_ms = [meter.from_ms; 5];
        marks_ms[4] = now_ms.max(meter.from_ms);
        let (milli, missing_milli) = (meter.milli, meter.missing_milli());
        Some(Period { marks_ms, milli, missing_milli, nodes: 0, culprit, is_estimate: false })
    }

    /// An attempt that lost no work.
    ///
    /// A lost node releases its GPUs before the other nodes do. The attempt therefore ends at the mean of the release
    /// times, so that its spans add up to the job's usage.
    pub(super) fn attempt(job: &Job, meter: &JobGoodput, used_us: u128) -> Period {
        let JobGoodput { from_ms, milli, nodes, base_us, .. } = *meter;
        let end_ms = from_ms + (used_us.saturating_sub(base_us) / u128::from(milli.max(1))) as u64;
        let running_ms = job.running_ms.unwrap_or(end_ms).clamp(from_ms, end_ms);
        let marks_ms = [from_ms, running_ms, end_ms, end_ms, end_ms];
        let missing_milli = meter.missing_milli();
        Period { marks_ms, milli, missing_milli, nodes, culprit: Culprit::Job, is_estimate: false }
    }

    /// Marks the work since the last checkpoint as lost. If other replicas have kept it, only the time to stop is lost.
    pub(super) fn interrupt(&mut self, job: &Job, interruption: &Interruption, is_kept: bool) {
        let running_ms = job.running_ms.unwrap_or(0);
        let interval_ms = job.spec.checkpoint_interval_ms.filter(|ms| *ms > 0);
        let known_ms = is_kept.then_some(interruption.at_ms).or(job.checkpoint_ms);
        let saved_ms = known_ms.unwrap_or_else(|| {
            let ran_ms = interruption.at_ms.saturating_sub(running_ms);
            running_ms + interval_ms.map_or(0, |interval_ms| ran_ms - ran_ms % interval_ms)
        });
        // A hung attempt has done nothing since its deadline began, even if it saves a checkpoint afterward.
        let hang = job
            .hang
            .filter(|hang| hang.attempt == job.attempt)
            .zip(job.spec.control.progress.as_deref());
        let saved_ms = hang.map_or(saved_ms, |(hang, deadline)| {
            saved_ms.min(hang.at_ms.saturating_sub(deadline.timeout_ms))
        });
        self.marks_ms[2] = saved_ms.clamp(self.marks_ms[1], self.marks_ms[3]);
        (self.culprit, self.is_estimate) = (interruption.culprit, known_ms.is_none());
    }

    pub(super) fn end_ms(&self) -> u64 {
        self.marks_ms[4]
    }

    /// The GPU time of a wait, without the missing workers. It is 0 for an attempt.
    pub(super) fn waiting_us(&self) -> u128 {
        u128::from(self.marks_ms[4] - self.marks_ms[3]) * u128::from(self.milli)
    }

    pub(super) fn length_ms(&self) -> u64 {
        self.marks_ms[4] - self.marks_ms[0]
    }

    pub(super) fn sums(&self) -> Goodput {
        self.between(0, u64::MAX)
    }

    /// The start of each UTC month that the period touches, with the sums for that month.
    pub(super) fn by_month(self) -> impl Iterator<Item = (u64, Goodput)> {
        let mut next_ms = month_start_ms(self.marks_ms[0]);
        std::iter::from_fn(move || {
            let month_ms = Some(next_ms).filter(|ms| *ms < self.end_ms())?;
            next_ms = month_end_ms(month_ms);
            Some((month_ms, self.between(month_ms, next_ms)))
        })
    }

    pub(super) fn between(&self, from_ms: u64, to_ms: u64) -> Goodput {
        let marks_ms = self.marks_ms.map(|ms| ms.clamp(from_ms, to_ms));
        let [starting_us, productive_us, lost_us, waiting_us] = std::array::from_fn(|span| {
            u128::from(marks_ms[span + 1] - marks_ms[span]) * u128::from(self.milli)
        });
        let mut sums = Goodput {
            starting_us,
            productive_us,
            estimated_us: if self.is_estimate { lost_us } else { 0 },
            node_ms: (marks_ms[3] - marks_ms[0]).saturating_mul(self.nodes.into()),
            ..Goodput::default()
        };
        *sums.setback_mut(self.culprit) = Setback { count: 0, lost_us, waiting_us };
        for culprit in Culprit::ALL {
            let milli = self.missing_milli[culprit as usize];
            sums.setback_mut(culprit).waiting_us +=
                u128::from(marks_ms[4] - marks_ms[0]) * u128::from(milli);
        }
        sums
    }
}

/// The GPU time of all attempts of a job until now.
pub(super) fn used_us(job: &Job, attempt: Option<&Allocation>, now_ms: u64) -> u128 {
    let Some(attempt) = attempt else { return job.gpu_us };
    let held = attempt.tasks.iter().filter(|task| !task.released);
    job.gpu_us + held.map(|task| attempt.task_us(task, now_ms)).sum::<u128>()
}

/// What interrupted an attempt that has just ended, without the cost. `None`: it ended as its user intended.
pub(super) fn interruption(job: &Job, attempt: &Allocation, version: u32) -> Option<Interruption> {
    use StopReason as Stop;
    let lost = attempt.tasks.iter().find(|task| task.phase == TaskPhase::Lost);
    let is_chained = job.spec.control.requeue_at_limit;
    let saves = job.checkpoint_ms.is_some() || job.spec.checkpoint_interval_ms.is_some();
    let grows = job.hold.as_ref().is_some_and(|hold| hold.places.len() > attempt.tasks.len());
    let reason = job.stopping.filter(|reason| *reason != Stop::Finished);
    let culprit = match reason.or((is_chained && job.is_warned()).then_some(Stop::TimeLimit))? {
        Stop::Cancelled => return None,
        // Notebooks and servers normally run until their time limit.
        Stop::TimeLimit if !saves && !is_chained => return None,
        // Workers often fail before the loss of their peer's node is known.
        Stop::TaskFailed if lost.is_some() => Culprit::Node,
        // The exit code of a shell is that of its last command.
        Stop::TaskFailed if *job.spec.run.kind == JobKind::Interactive => return None,
        Stop::Resized if !grows => Culprit::Preemption,
        Stop::Outbid { .. } if !Earlier::TypedCauses.is_in(version) => Culprit::Job,
        reason => culprit_of(reason.kind()),
    };
    let node = job.reason.why().and_then(faulty_node).or(lost.map(|task| task.node));
    let node = node.filter(|_| culprit == Culprit::Node);
    let ended_ms = attempt.tasks.iter().map(|task| task.since_ms).max()?;
    let at_ms = attempt.stop.map_or(ended_ms, |stop| stop.since_ms.min(ended_ms));
    let room_for = match (reason, job.reason.why()) {
        _ if !Earlier::CheckpointOnNotice.is_in(version) => None,
        (Some(Stop::Evicted { by }), _) => Some(RoomFor::Preemption(by)),
        (Some(Stop::Resized), Some(Why::MovesFor(other))) => Some(RoomFor::Move(*other)),
        _ => None,
    };
    let cost = Setback::default();
    Some(Interruption {
        attempt: job.attempt,
        at_ms,
        culprit,
        node,
        cost,
        room_for: room_for.into(),
    })
}

/// For a member that was stopped because another one was: the other's role, and what interrupted it.
pub(super) fn shared_cause(member: &Job, version: u32) -> Option<(&str, Culprit, Option<NodeId>)> {
    let Why::Roles(RoleWhy::Member { role, why, .. }) = member.reason.why()? else { return None };
    let is_typed = Earlier::TypedCauses.is_in(version);
    let culprit = match **why {
        Why::WorkerLost { .. } if !is_typed => Culprit::Node,
        Why::Roles(_) | Why::MovesFor(_) if !is_typed => Culprit::Job,
        _ => why.stop_kind().map_or(Culprit::Job, culprit_of),
    };
    Some((role, culprit, faulty_node(why).filter(|_| culprit == Culprit::Node)))
}

fn culprit_of(kind: StopKind) -> Culprit {
    match kind {
        StopKind::Preemption => Culprit::Preemption,
        StopKind::NodeFailure => Culprit::Node,
        StopKind::TimeLimit
        | StopKind::Requeue
        | StopKind::Cancellation
        | StopKind::JobFailure
        | StopKind::Other => Culprit::Job,
    }
}

fn faulty_node(why: &Why) -> Option<NodeId> {
    match why {
        Why::NodeLost(node)
        | Why::WorkerLost { node, .. }
        | Why::GpuDown { node, .. }
        | Why::NodeOut { node, .. } => Some(*node),
        _ => None,
    }
}
