//! Tracks the cache entries that a node was told to fetch. The node receives tickets for no other entries.

use std::collections::BTreeSet;

use rowen_api::v1::{CachePlan, Desired};

#[derive(Default)]
pub(super) struct CacheKeys {
    of_tasks: BTreeSet<String>,
    prefetched: BTreeSet<String>,
}

impl CacheKeys {
    pub(super) fn desire(&mut self, desired: &Desired) {
        let files = desired.tasks.iter().flat_map(|task| &task.cache).map(|file| &file.key);
        let kernels = desired.tasks.iter().map(|task| &task.kernel_key);
        self.of_tasks = files.chain(kernels).filter(|key| !key.is_empty()).cloned().collect();
    }

    pub(super) fn plan(&mut self, plan: &CachePlan) {
        self.prefetched = plan.prefetch.iter().map(|file| file.key.clone()).collect();
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.of_tasks.contains(key) || self.prefetched.contains(key)
    }
}
