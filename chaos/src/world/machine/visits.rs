//! Runs a guest's agent in a series of simulated Slurm jobs, and checks the deadlines of `docs/reference/guests.md`. The
//! production [`Visit`] decides when the agent leaves.

use rowen_agent::core::{Phase, Visit};
use rowen_api::v1;

use super::Machine;
use crate::{
    checks::invariant::Invariant,
    report::coverage::Milestone,
    world::{context::Context, message::Event, setup::Timing},
};

/// The interval of the production agent's loop. The usual interval of a simulated agent is too long for a short grace time.
const TICK_MS: u64 = 100;
/// A time limit that outlasts every simulation and every jump of a clock.
const ENDLESS_MS: u64 = 1 << 40;

/// The Slurm jobs that a guest receives from now on.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Visits {
    Short,
    Endless,
    Over,
}

/// A running Slurm job. Times use the machine's clock.
#[derive(Debug)]
pub(super) struct SlurmJob {
    visit: Visit,
    grace_ms: u64,
    /// The start of the grace time, which ends at the time limit unless a signal arrives earlier.
    notice_ms: u64,
    is_signaled: bool,
    /// Whether a fault has suspended the agent during the grace time.
    was_frozen: bool,
    pub(super) has_departed: bool,
}

impl SlurmJob {
    /// When the remaining tasks must be killed, even if their own grace period is longer.
    pub(super) fn kill_at_ms(&self) -> u64 {
        self.notice_ms + self.grace_ms * 60 / 100
    }

    pub(super) fn report(&self, local_ms: u64) -> v1::Visit {
        self.visit.report(local_ms)
    }
}

impl Machine {
    /// Starts a Slurm job, if the machine is a guest between two visits.
    pub(super) fn begin_visit(&mut self, context: &mut Context) {
        let Some(visits) = self.visits.filter(|_| self.slurm_job.is_none()) else { return };
        self.change_boot_id();
        let (local_ms, grace_ms) =
            (self.local_ms(context.now_ms), context.rng.between(2_000, 12_000));
        let (mut open_ms, mut idle_ms) = (ENDLESS_MS, ENDLESS_MS);
        if visits == Visits::Short {
            (open_ms, idle_ms) =
                (context.rng.between(5_000, 90_000), context.rng.between(5_000, 60_000));
            context.later(TICK_MS, Event::GuestTick { machine: self.at, boot: self.boot });
        }
        let end_ms = local_ms + Visit::length_ms(open_ms, grace_ms);
        context.note(format_args!(
            "m{}: a visit opens for {open_ms} ms, grace {grace_ms} ms",
            self.at
        ));
        self.slurm_job = Some(SlurmJob {
            visit: Visit::new(self.boot.to_string(), end_ms, grace_ms, idle_ms, local_ms),
            grace_ms,
            notice_ms: end_ms - grace_ms,
            is_signaled: false,
            was_frozen: false,
            has_departed: false,
        });
    }

    /// Delivers SIGTERM for a preemption, and otherwise SIGINT.
    pub(crate) fn signal_guest(&mut self, is_preemption: bool, context: &mut Context) {
        let local_ms = self.local_ms(context.now_ms);
        let Some(job) = &mut self.slurm_job else { return };
        context.note(format_args!("m{}: Slurm signals the guest", self.at));
        job.visit.signal(local_ms, is_preemption);
        (job.notice_ms, job.is_signaled) = (job.notice_ms.min(local_ms), true);
    }

    /// Makes a heartbeat due if the visit reaches a new stage. In every other visit, clients never disconnect.
    pub(super) fn advance_visit(&mut self, local_ms: u64) {
        if let (Some(job), Some(agent)) = (&mut self.slurm_job, &mut self.agent)
            && job.visit.advance(&mut agent.core, local_ms, |_| self.boot.is_multiple_of(2))
        {
            agent.heartbeat_at_ms = 0;
        }
    }

    /// Lets the agent exit if its visit is over.
    pub(super) fn depart(&mut self, local_ms: u64, context: &mut Context) {
        let is_over = |job: &&SlurmJob| job.has_departed || job.visit.is_over(local_ms);
        let Some(job) = self.slurm_job.as_ref().filter(is_over) else { return };
        context.reach(if job.has_departed {
            Milestone::GuestDeparted
        } else {
            Milestone::GuestLeftAlone
        });
        if !job.is_signaled && local_ms >= job.notice_ms {
            context.reach(Milestone::GuestTimedOut);
        }
        if !job.was_frozen {
            self.check_killed("at the end of the visit", context);
        }
        self.requeue(context);
    }

    /// Runs the agent's loop, checks its deadlines, and kills the job at the end of the grace time.
    pub(crate) fn guest_tick(&mut self, boot: u32, timing: &Timing, context: &mut Context) {
        let local_ms = self.local_ms(context.now_ms);
        let Some(job) = self.slurm_job.as_mut().filter(|_| boot == self.boot) else { return };
        context.later(TICK_MS, Event::GuestTick { machine: self.at, boot });
        let is_frozen = self.frozen_until_ms.max(self.frozen_ms) > context.now_ms;
        job.was_frozen |= is_frozen && local_ms >= job.notice_ms;
        if local_ms >= job.notice_ms + job.grace_ms {
            let found = (!job.was_frozen).then(|| format!("m{} outlived its grace time", self.at));
            context.check(Invariant::GuestsLeave, found);
            return self.requeue(context);
        }
        if !job.was_frozen && local_ms >= job.kill_at_ms() + TICK_MS {
            self.check_killed("after 60% of the grace time", context);
        }
        if !is_frozen {
            self.turn(timing, context);
        }
    }

    /// The end of the job kills all tasks anyway, so this checks that the agent has killed them in time.
    fn check_killed(&self, when: &str, context: &mut Context) {
        let alive =
            self.shims.iter().find(|(_, shim)| shim.phase == Phase::Running && !shim.killed);
        let found = alive.map(|(key, _)| format!("{key:?} runs on m{} {when}", self.at));
        context.check(Invariant::GuestsLeave, found);
    }

    fn requeue(&mut self, context: &mut Context) {
        self.kill_agent(context);
        let most_ms = if context.rng.chance(50) { 1_000 } else { 30_000 };
        let in_ms = context.rng.between(50, most_ms);
        context.later(in_ms, Event::StartAgent { machine: self.at });
    }
}
