//! Keeps private cached files off the node while a buyer leases the node or has a task on it.

use std::{collections::BTreeSet, time::Duration};

use rowen_api::{accounts::is_buyers, v1::DesiredTask};
use tokio::{task::JoinHandle, time::sleep};

use crate::{core::TaskKey, launch::cache::Cache, wire};

/// The pause after a failed deletion. Heartbeats keep reporting the files, so no buyer receives the node in the
/// meantime.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Privacy {
    for_buyer: bool,
    /// The buyers' tasks that are desired or are still stopping.
    buyers: BTreeSet<TaskKey>,
    deletion: Option<JoinHandle<()>>,
}

impl Privacy {
    /// Applies a new desired state. Call this before its tasks are launched.
    pub(super) fn want(&mut self, cache: &Cache, tasks: &[DesiredTask], for_buyer: bool) {
        self.for_buyer = for_buyer;
        self.buyers.extend(tasks.iter().filter(|task| is_buyers(task)).map(wire::key));
        cache.seal(self.has_buyer());
        tasks.iter().for_each(|task| cache.protect(&task.cache));
    }

    /// Applies a cache plan, which also arrives when a lease takes or returns an idle node.
    pub(super) fn plan(&mut self, cache: &Cache, for_buyer: bool) {
        self.want(cache, &[], for_buyer);
    }

    /// Starts a deletion if one is needed, and lifts the seal when the last buyer has left.
    pub(super) fn enforce(&mut self, cache: &Cache, is_present: impl Fn(&TaskKey) -> bool) {
        self.buyers.retain(is_present);
        cache.seal(self.has_buyer());
        let is_idle = self.deletion.as_ref().is_none_or(JoinHandle::is_finished);
        if self.has_buyer() && is_idle && cache.has_private_files() {
            let cache = cache.clone();
            self.deletion = Some(tokio::spawn(async move {
                if let Err(error) = cache.delete_private_files().await {
                    tracing::error!(error = format!("{error:#}"), "no buyer can use this node");
                    sleep(RETRY_PAUSE).await;
                }
            }));
        }
    }

    fn has_buyer(&self) -> bool {
        self.for_buyer || !self.buyers.is_empty()
    }
}
