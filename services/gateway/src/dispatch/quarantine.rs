//! Refuses a request that has crashed two instances, because its client may send it again and again.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
};

use crate::{instances::instance::Instance, sync::lock};

/// A request that has failed on this many working instances may be what breaks them.
pub(super) const MAX_VICTIMS: usize = 2;
/// How long a request is refused at first. It may have met two unrelated failures.
const FIRST_MS: u64 = 10 * 60_000;
/// How long a request is remembered, and is refused after it has crashed instances again.
const KEPT_MS: u64 = 24 * 3_600_000;
const MAX_REQUESTS: usize = 1_024;

/// The suspected requests, by a hash of their tenant and body.
#[derive(Default)]
pub(crate) struct Quarantine(Mutex<BTreeMap<u64, Suspect>>);

struct Suspect {
    since_ms: u64,
    is_repeated: bool,
    /// Whether these have crashed can turn out later.
    victims: Vec<Arc<Instance>>,
}

impl Quarantine {
    pub(crate) fn add(&self, hash: u64, victims: Vec<Arc<Instance>>, now_ms: u64) {
        let mut all = lock(&self.0);
        all.retain(|_, one| now_ms < one.since_ms + KEPT_MS);
        let is_repeated = all.remove(&hash).is_some_and(|old| have_crashed(&old.victims));
        if all.len() >= MAX_REQUESTS
            && let Some((&oldest, _)) = all.iter().min_by_key(|(_, one)| one.since_ms)
        {
            all.remove(&oldest);
        }
        all.insert(hash, Suspect { since_ms: now_ms, is_repeated, victims });
    }

    /// Hashes the request only if any is suspected.
    pub(crate) fn refuses(&self, hash: impl FnOnce() -> u64, now_ms: u64) -> bool {
        if lock(&self.0).is_empty() {
            return false;
        }
        let (hash, mut all) = (hash(), lock(&self.0));
        all.first_entry()
            .filter(|one| now_ms >= one.get().since_ms + KEPT_MS)
            .map(|one| one.remove());
        all.get(&hash).is_some_and(|one| {
            now_ms < one.since_ms + if one.is_repeated { KEPT_MS } else { FIRST_MS }
                && have_crashed(&one.victims)
        })
    }
}

pub(super) fn is_down(instance: &Instance) -> bool {
    instance.is_gone.load(Relaxed)
        || instance.health.has_failed()
        || instance.health.is_unreachable.load(Relaxed)
}

/// Whether enough of a request's victims have stopped working, and not because of a preemption.
fn have_crashed(victims: &[Arc<Instance>]) -> bool {
    let crashed = victims.iter().filter(|it| is_down(it) && !it.health.is_preempted.load(Relaxed));
    crashed.count() >= MAX_VICTIMS
}
