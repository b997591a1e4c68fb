//! The methods through which services hand questions to the pool.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use rowen_placement::Basis;
use rowen_state::{Cluster, scheduler::goodput::GoodputRow};
use tonic::Status;

use super::{Questions, pool::Cost};
use crate::identity::principal::Principal;

/// The caller of the work that all questions share. No principal has this name.
const SHARED: &str = "";
/// Visiting this many rows takes about as long as handing the work to another thread.
pub(crate) const FEW_ROWS: usize = 1_000;
/// How long `rowen status` shows the last check of the invariants of a large cluster.
const SLOW_CHECK_REUSE: Duration = Duration::from_secs(60);

impl Questions {
    /// Runs `work` in the pool. All callers of a tenant share their lanes.
    pub(crate) fn ask<'a, T: Send + 'static>(
        &'a self,
        principal: &'a Principal,
        cost: Cost,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, Status>> + Send + 'a {
        self.pool.run(principal.tenant().unwrap_or(&principal.name), cost, work)
    }

    /// Runs `work`, which visits all nodes, jobs or allocations: immediately in a small cluster, otherwise in the pool.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        principal: &Principal,
        view: &Arc<Cluster>,
        work: impl FnOnce(&Cluster) -> T + Send + 'static,
    ) -> Result<T, Status> {
        if view.nodes().len() + view.jobs().len() + view.allocations().len() <= FEW_ROWS {
            return Ok(work(view));
        }
        let view = view.clone();
        self.ask(principal, Cost::Summary, move || work(&view)).await
    }

    /// The input of a question to the planner about `view`. Call this only in the pool.
    pub(crate) fn basis<'a>(&self, view: &'a Cluster) -> Basis<'a> {
        if !self.log.is_leading() {
            self.last_plan.refresh(view);
        }
        self.last_plan.basis(view)
    }

    /// The violated invariants of a state that is at least as new as `view`. With `may_be_old`, the result of a recent
    /// slow check suffices.
    pub(crate) async fn violations(
        &self,
        view: &Cluster,
        may_be_old: bool,
    ) -> Result<Vec<String>, Status> {
        let mut last = self.verified.clone().lock_owned().await;
        if let Some((index, slow_at, found)) = last.as_ref()
            && (*index >= view.applied()
                || (may_be_old && slow_at.is_some_and(|at| at.elapsed() < SLOW_CHECK_REUSE)))
        {
            return Ok(found.clone());
        }
        // The newest state also serves the callers that are waiting for the lock.
        let view = self.log.view();
        let verify = move || {
            let began = Instant::now();
            let found = view.verify().iter().map(ToString::to_string).collect();
            let slow_at = (view.jobs().len() + view.nodes().len() > FEW_ROWS).then_some(began);
            last.insert((view.applied(), slow_at, found)).2.clone()
        };
        self.pool.run(SHARED, Cost::Long, verify).await
    }

    /// The monthly goodput sums, which may be a few seconds old.
    pub(crate) async fn recent_goodput(
        &self,
        view: &Arc<Cluster>,
    ) -> Result<Arc<[GoodputRow]>, Status> {
        let mut recent = self.goodput.lock().await;
        if let Some(rows) = recent.rows() {
            return Ok(rows);
        }
        let rows = self.scan(&Principal::own(SHARED), view, Cluster::goodput_rows).await?;
        Ok(recent.store(rows))
    }
}
