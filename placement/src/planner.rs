//! Decides how much to plan after each change. The leader, the simulator and the chaos tests all use this logic.

use std::panic::{AssertUnwindSafe, catch_unwind};

use rowen_state::{Cluster, command::Command, model::Replan};

use crate::{deadline::next_deadline_ms, plan::plan_new, waiting::Waiting};

/// Computes consecutive plans, and avoids the work that the changes since the previous plan cannot affect.
#[derive(Debug, Default)]
pub struct Planner {
    waiting: Waiting,
    idle: Option<Box<Idle>>,
    cycles: u64,
    plans_every_tick: bool,
}

/// A state for which a full cycle found nothing to do.
#[derive(Debug)]
struct Idle {
    view: Cluster,
    /// The view's [`Cluster::planning_digest`]. It and the deadline are computed at the first tick, because a busy
    /// cluster changes before they are needed.
    digest: Option<u128>,
    deadline_ms: Option<u64>,
}

impl Planner {
    /// A planner that never skips a tick, for callers whose ticks are more than [`crate::MAX_IDLE_MS`] apart. It makes
    /// the same plans, but does not keep the state of a cycle that finds nothing to do.
    pub fn for_rare_ticks() -> Planner {
        Planner { plans_every_tick: true, ..Planner::default() }
    }

    /// The next plan, or `None` if there is nothing to do. `replan` summarizes the entries since the previous call.
    /// This never panics: [`Waiting::panics`] has the jobs and fillers that the plan had to skip.
    pub fn plan(&mut self, view: &Cluster, replan: Replan) -> Option<Command> {
        let mut is_idle = || catch_unwind(AssertUnwindSafe(|| self.is_idle(view))).unwrap_or(false);
        if replan == Replan::Tick && is_idle() {
            return None;
        }
        if replan > Replan::New {
            self.forget();
        }
        let is_full_cycle = !self.waiting.is_incremental();
        let plan;
        (plan, self.waiting) = self.waiting.contain(view, |waiting| plan_new(view, waiting));
        (self.cycles, self.idle) = (self.cycles + 1, None);
        let plan = plan?;
        let is_idle = is_full_cycle && plan.decisions.is_empty() && !self.plans_every_tick;
        self.idle =
            is_idle.then(|| Box::new(Idle { view: view.clone(), digest: None, deadline_ms: None }));
        (!plan.decisions.is_empty()).then_some(Command::CommitPlan(plan))
    }

    /// Makes the next cycle consider all jobs. Call it if a decision of the previous plan was rejected.
    pub fn forget(&mut self) {
        (self.waiting, self.idle) = (self.waiting.for_all_jobs(), None);
    }

    /// The results of the latest cycle.
    pub fn waiting(&self) -> &Waiting {
        &self.waiting
    }

    /// The number of cycles that this planner has run.
    pub fn cycles(&self) -> u64 {
        self.cycles
    }

    fn is_idle(&mut self, view: &Cluster) -> bool {
        let Some(idle) = &mut self.idle else { return false };
        if *idle.digest.get_or_insert_with(|| idle.view.planning_digest()) != view.planning_digest()
        {
            return false;
        }
        let planned_ms = idle.view.now_ms();
        let deadline_ms =
            idle.deadline_ms.get_or_insert_with(|| next_deadline_ms(view, planned_ms));
        (planned_ms..*deadline_ms).contains(&view.now_ms())
    }
}
