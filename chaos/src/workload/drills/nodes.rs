//! Drills in which a node under a gang is cut off or reboots.

use rowen_state::scheduler::jobs::{JobSpec, JobState};

use super::{START_MS, TIMEOUT_MS};
use crate::{
    checks::invariant::Invariant,
    report::coverage::Milestone,
    world::{World, setup},
};

const TOLERANCE_MS: u64 = 20_000;
/// It outlasts the long cut, so a gang can leave the node in time only with its failure grace period.
const PREEMPTION_NOTICE_MS: u64 = 20_000;

impl World {
    /// A gang survives a cut that is shorter than its tolerance, and leaves the node during a longer one.
    pub(super) async fn tolerated_cut(&mut self) -> Option<()> {
        self.use_default_timing().await?;
        let tolerant = self.allow_tolerance(TOLERANCE_MS).await?;
        let adjust = |spec: &mut JobSpec| {
            tolerant(spec);
            *spec.control.failure_notice_ms = Some(spec.notice_ms);
            spec.notice_ms = PREEMPTION_NOTICE_MS;
        };
        let gang = self.start_gang(adjust).await?;
        let short_ms = TOLERANCE_MS;
        let long_ms = TIMEOUT_MS + TOLERANCE_MS + 12_000;
        self.count("cut link", Some(gang.machines[0]));
        self.cut_for(gang.machines[0], (true, true), short_ms);
        self.go_on_for(short_ms + TIMEOUT_MS + 5_000).await;
        self.require(
            Invariant::Tolerated,
            self.survives(&gang),
            "a gang was stopped within its tolerance",
        )?;
        self.context.reach(Milestone::CutSurvived);

        self.machines[gang.machines[0]].ignore_sigterm(gang.attempt.id.0);
        self.cut_for(gang.machines[0], (true, true), long_ms);
        self.go_on_for(long_ms - 1_000).await;
        let remains = self.control.core.cluster().allocations().get(gang.attempt.id).is_some();
        self.require(Invariant::Tolerated, !remains, "a gang kept its GPUs beyond its tolerance")?;
        self.await_gang(gang.job, START_MS).await?;
        self.context.reach(Milestone::CutRestarted);
        self.context.reach(Milestone::ShortFence);
        Some(())
    }

    /// A job finishes during an outage, and one of its nodes reboots. The job must be completed, and not run again.
    pub(super) async fn reboot_in_outage(&mut self) -> Option<()> {
        self.use_default_timing().await?;
        let gang = self.start_gang(|_| {}).await.filter(|gang| !setup::fails(gang.job.0))?;
        self.stop_replicas();
        for at in &gang.machines {
            self.machines[*at].finish_tasks(gang.attempt.id.0, &mut self.context);
        }
        self.go_on_for(1_000).await;
        self.count("rebooted machine", Some(gang.machines[0]));
        self.power_off(gang.machines[0], 2_000);
        self.go_on_for(3_000).await;
        self.group.active().into_iter().for_each(|at| self.start_replica(at));
        let is_completed = |world: &World| {
            let job = world.control.core.cluster().jobs().get(gang.job);
            job.is_some_and(|job| job.state == JobState::Completed)
        };
        let is_completed = self.wait_until(60_000, is_completed).await;
        self.require(Invariant::EndedStays, is_completed, "a job's result was lost in a reboot")?;
        self.context.reach(Milestone::ResultKept);
        Some(())
    }
}
