//! Keeps the backfill reservations that questions reuse instead of planning the whole queue again.
//!
//! The leader publishes them after each plan, and a follower computes them when a question needs them. They can never
//! make an answer stale: a question is answered for the state that it has read, and the planner repeats each search
//! whose inputs differ in that state.

use std::sync::Mutex;

use rowen_placement::{Basis, NeededNodes, Waiting};
use rowen_state::Cluster;

use crate::mutex::lock;

/// A follower checks the reservations of an unchanged state this often, because the passing of time can outdate them.
const REFRESH_MS: u64 = 60_000;

#[derive(Default)]
pub(crate) struct LastPlan {
    waiting: Mutex<Waiting>,
    /// Identifies the state of the last refresh. Locked during a refresh, so that concurrent questions share it.
    refreshed: Mutex<Option<(u128, u64)>>,
    /// The log index and the digest of the last question's state, and the nodes that its waiting gangs need.
    needed: Mutex<((u64, u128), NeededNodes)>,
}

impl LastPlan {
    pub(crate) fn publish(&self, waiting: &Waiting) {
        *lock(&self.waiting) = waiting.clone();
    }

    pub(crate) fn get(&self) -> Waiting {
        lock(&self.waiting).clone()
    }

    /// Updates the reservations on a replica that does not run the planner. Returns whether that was necessary. This
    /// can take as long as a plan, so it must run in the pool.
    pub(crate) fn refresh(&self, view: &Cluster) -> bool {
        let mut refreshed = lock(&self.refreshed);
        let state = Some((view.planning_digest(), view.now_ms() / REFRESH_MS));
        let is_needed = view.queue_len() > 0 && *refreshed != state;
        if is_needed {
            self.publish(&self.basis(view).reservations());
            *refreshed = state;
        }
        is_needed
    }

    pub(crate) fn basis<'a>(&self, view: &'a Cluster) -> Basis<'a> {
        let needed = self.needed(view);
        Basis::new(view, &lock(&self.waiting)).sharing(needed)
    }

    fn needed(&self, view: &Cluster) -> NeededNodes {
        let (state, mut last) = ((view.applied(), view.planning_digest()), lock(&self.needed));
        if last.0 != state {
            *last = (state, NeededNodes::default());
        }
        last.1.clone()
    }
}

#[cfg(test)]
mod tests {
    use rowen_state::{
        command::Command,
        model::{JobId, LeaseKind},
    };

    use super::*;
    use crate::questions::job_index::tests::{apply, cluster};

    #[test]
    fn a_follower_refreshes_once_for_each_change() {
        let (mut view, last) = (cluster(), LastPlan::default());
        assert!(!last.refresh(&Cluster::newest()), "no job is waiting");
        assert!(last.refresh(&view));
        apply(&mut view, "leader", Command::Tick);
        assert!(!last.refresh(&view));
        apply(&mut view, "operator/ann", Command::CancelJob(JobId(50)));
        assert!(last.refresh(&view));
    }

    #[test]
    fn sales_plan_once_for_each_state_in_which_a_job_waits() {
        let (mut view, last) = (cluster(), LastPlan::default());
        let sell = |view: &Cluster| {
            rowen_placement::delays_a_run(last.basis(view), LeaseKind::OnDemand, &[], 0);
            last.needed(view).is_known()
        };
        assert!(!sell(&Cluster::newest()), "no job is waiting");
        assert!(sell(&view));
        apply(&mut view, "operator/ann", Command::CancelJob(JobId(50)));
        assert!(!last.needed(&view).is_known());
    }
}
