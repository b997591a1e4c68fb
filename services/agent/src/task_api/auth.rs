//! Tracks the tasks that may send requests to this agent.
//!
//! Each task authenticates with a secret that is embedded in its `ROWEN_NOTICE_URL`. This module maps secrets to tasks;
//! it does not answer requests.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::http::StatusCode;
use tokio::{
    sync::{Semaphore, mpsc::WeakUnboundedSender},
    time::Instant,
};

use crate::{core::TaskKey, spec::Order, tasks::Stops};

/// The maximum number of pending requests per task, which allows one for each of its processes.
const WAITS: usize = 64;
/// A task may be the client of this many sessions. Further steps wait for their turn.
const SESSIONS: usize = 512;
/// The minimum interval between a task's checkpoint reports to the leader.
const SAVED_MIN: Duration = Duration::from_secs(10);

/// The running tasks, by secret.
#[derive(Clone, Default)]
pub(crate) struct Askers(Arc<Mutex<BTreeMap<String, Asker>>>);

/// A task that may send requests.
#[derive(Clone)]
pub(crate) struct Asker {
    pub(crate) key: TaskKey,
    /// The task's directory.
    pub(crate) dir: PathBuf,
    /// The channel to the task's shim. It can no longer be upgraded once the task has ended.
    stops: WeakUnboundedSender<Order>,
    /// Permits for pending requests.
    pub(crate) waits: Arc<Semaphore>,
    pub(crate) sessions: Arc<Semaphore>,
    /// Held while a heartbeat call is being recorded.
    pub(crate) progress: Arc<Semaphore>,
    /// When a checkpoint of the task was last reported to the leader.
    saved: Option<Instant>,
}

impl Asker {
    /// The value that identifies the task to the leader.
    pub(crate) fn identity(&self) -> String {
        format!("{}.{}.{}", self.key.allocation, self.key.epoch.incarnation, self.key.epoch.index)
    }
}

/// The status and body of an error response.
pub(crate) type Refused = (StatusCode, &'static str);

const UNKNOWN: Refused =
    (StatusCode::NOT_FOUND, "this URL does not belong to a task running on this node\n");

impl Askers {
    /// Allows a task to send requests.
    pub(crate) fn add(&self, secret: &str, key: TaskKey, dir: &Path, stops: &Stops) {
        let asker = Asker {
            key,
            dir: dir.to_path_buf(),
            stops: stops.downgrade(),
            waits: Arc::new(Semaphore::new(WAITS)),
            sessions: Arc::new(Semaphore::new(SESSIONS)),
            progress: Arc::new(Semaphore::new(1)),
            saved: None,
        };
        let mut askers = self.lock();
        askers.retain(|_, asker| asker.stops.upgrade().is_some());
        askers.insert(secret.to_owned(), asker);
    }

    pub(crate) fn contains(&self, key: &TaskKey) -> bool {
        self.lock().values().any(|asker| asker.key == *key)
    }

    /// The task with this secret, and the channel to its shim.
    pub(crate) fn find(&self, secret: &str) -> Result<(Asker, Stops), Refused> {
        let askers = self.lock();
        let asker = askers.get(secret);
        asker.and_then(|asker| Some((asker.clone(), asker.stops.upgrade()?))).ok_or(UNKNOWN)
    }

    /// Records that a task has saved a checkpoint, and returns its key if the leader must be informed. This happens at
    /// most once per [`SAVED_MIN`], regardless of the number of requests and connections.
    pub(crate) fn has_saved(&self, secret: &str) -> Result<Option<TaskKey>, Refused> {
        let mut askers = self.lock();
        let asker = askers.get_mut(secret).filter(|asker| asker.stops.upgrade().is_some());
        let asker = asker.ok_or(UNKNOWN)?;
        let is_news = asker.saved.is_none_or(|at| at.elapsed() >= SAVED_MIN);
        if is_news {
            asker.saved = Some(Instant::now());
        }
        Ok(is_news.then_some(asker.key))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Asker>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;
    use crate::core::Epoch;

    #[test]
    fn a_task_cannot_flood_the_leader_with_checkpoints() {
        let askers = Askers::default();
        let (stops, _orders) = mpsc::unbounded_channel();
        let key = TaskKey { allocation: 3, rank: 0, epoch: Epoch::default() };
        askers.add("secret", key, Path::new("/"), &stops);
        assert_eq!(askers.has_saved("secret"), Ok(Some(key)));
        assert!((0..1000).all(|_| askers.has_saved("secret") == Ok(None)));
        assert_eq!(askers.has_saved("another"), Err(UNKNOWN));
        drop(stops);
        assert_eq!(askers.has_saved("secret"), Err(UNKNOWN), "the task has ended");
    }
}
