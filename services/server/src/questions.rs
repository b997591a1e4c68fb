//! The state that a replica shares between expensive read-only requests, which are called questions: the threads that
//! answer them, and the results that later questions reuse. Nothing here changes the cluster state.

pub(crate) mod ask;
pub(crate) mod job_index;
mod last_plan;
pub(crate) mod pool;

use std::sync::{Arc, Mutex};

use self::{job_index::JobIndex, last_plan::LastPlan, pool::Pool};
use crate::{consensus::log::Log, goodput::recent::RecentGoodput};

/// A log index, when its check began if the cluster is large, and the violated invariants of its state.
type Verified = (u64, Option<std::time::Instant>, Vec<String>);

pub(crate) struct Questions {
    log: Arc<Log>,
    pub(crate) pool: Pool,
    pub(crate) last_plan: LastPlan,
    /// Only the pool's threads lock it.
    pub(crate) jobs: Mutex<JobIndex>,
    /// Locked during a verification, so that concurrent callers share the next one.
    pub(crate) verified: Arc<tokio::sync::Mutex<Option<Verified>>>,
    goodput: tokio::sync::Mutex<RecentGoodput>,
}

impl Questions {
    pub(crate) fn new(log: Arc<Log>) -> Questions {
        Questions {
            log,
            pool: Pool::default(),
            last_plan: LastPlan::default(),
            jobs: Mutex::default(),
            verified: Arc::default(),
            goodput: tokio::sync::Mutex::default(),
        }
    }
}
