//! The limit on removing failed instances, which gateways and the leader both apply. This module reads no clock.

/// How long a removed instance counts if nothing replaces it.
const MEMORY_MS: u64 = 600_000;

/// Keeps a buyer whose requests break engines from emptying a model.
#[derive(Clone, Copy, Debug, Default)]
pub struct RemovalLimit {
    /// The number of instances before the recent removals.
    size: u32,
    until_ms: u64,
}

impl RemovalLimit {
    /// Whether the earlier removals still count. If not, the caller drops the limit, because the model may shrink later.
    pub fn applies(&self, serving: u32, now_ms: u64) -> bool {
        serving < self.size && now_ms < self.until_ms
    }

    /// Whether one more instance may leave, when `serving` of `all` are in service. If so, the removal is counted.
    ///
    /// At most a third are out of service at once, or one of two.
    pub fn admit(&mut self, serving: u32, all: u32, now_ms: u64) -> bool {
        let size = if now_ms < self.until_ms { self.size.max(all) } else { all };
        let is_allowed = serving > 1 && size - serving < (size / 3).max(1);
        if is_allowed {
            *self = RemovalLimit { size, until_ms: now_ms + MEMORY_MS };
        }
        is_allowed
    }
}
