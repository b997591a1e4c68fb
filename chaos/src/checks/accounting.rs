//! Independent GPU time accounting. After each log entry, this module reads the GPU allocations from the state and
//! integrates them over time. The ledger must match the result for every tenant, class and GPU model.

use std::collections::BTreeMap;

use rowen_state::{Cluster, scheduler::accounting::UsageKey};

/// The expected GPU time for each ledger row.
#[derive(Debug, Default)]
pub(crate) struct Account {
    now_ms: u64,
    /// The thousandths of GPUs that each row has been allocated since the last entry.
    has_milli: BTreeMap<UsageKey, u64>,
    /// The GPU-microseconds that each row accumulated up to the last entry.
    had_us: BTreeMap<UsageKey, u128>,
}

impl Account {
    /// Starts from the ledger's current totals.
    pub(crate) fn of(cluster: &Cluster) -> Account {
        let had_us = cluster.usage();
        Account { now_ms: cluster.now_ms(), has_milli: has(cluster), had_us }
    }

    /// Accounts for an applied entry. The previous allocations are charged up to the entry's time.
    pub(crate) fn go_on(&mut self, cluster: &Cluster) {
        let for_ms = u128::from(cluster.now_ms() - self.now_ms);
        for (key, milli) in std::mem::replace(&mut self.has_milli, has(cluster)) {
            *self.had_us.entry(key).or_default() += for_ms * u128::from(milli);
        }
        self.now_ms = cluster.now_ms();
    }

    /// Describes the first ledger row that differs from the expected value.
    pub(crate) fn differs(&self, cluster: &Cluster) -> Option<String> {
        let billed = cluster.usage();
        let of = |lines: &BTreeMap<UsageKey, u128>, key| lines.get(key).copied().unwrap_or(0);
        let mut keys = self.had_us.keys().chain(billed.keys());
        let wrong = keys.find(|key| of(&self.had_us, key) != of(&billed, key))?;
        let (had_us, billed_us) = (of(&self.had_us, wrong), of(&billed, wrong));
        Some(format!("{wrong:?}: used {had_us} GPU-us, but was billed {billed_us}"))
    }
}

fn has(cluster: &Cluster) -> BTreeMap<UsageKey, u64> {
    let mut has = BTreeMap::new();
    for allocation in cluster.allocations().values() {
        for task in allocation.tasks.iter().filter(|task| !task.released) {
            let node = cluster.nodes().get(task.node).expect("the fabric never changes");
            let key = UsageKey {
                tenant: allocation.tenant.clone(),
                class: allocation.owner.class(),
                gpu_model: node.gpu_model.clone(),
            };
            let milli = u64::from(allocation.resources.taken_milli());
            *has.entry(key).or_default() += u64::from(task.gpus.count()) * milli;
        }
    }
    has
}
