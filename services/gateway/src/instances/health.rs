//! What a gateway has observed of one instance's answers, and its verdict. `inspector` reaches that verdict.

use std::sync::{
    Mutex,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

#[derive(Default)]
pub(crate) struct Health {
    /// Increases whenever the engine generates something. Headers do not count, because a stalled engine still sends them.
    pub(crate) outputs: AtomicU64,
    /// The value of `outputs` at the last inspection, and the number of inspections at which requests waited in vain.
    pub(crate) quiet: Mutex<(u64, u32)>,
    /// The sequences in progress, including the lines of batches.
    pub(crate) sequences: AtomicU64,
    /// The output tokens that the engine may generate for them without sending anything.
    pub(crate) silent_tokens: AtomicU64,
    pub(crate) is_testing: AtomicBool,
    /// Whether the instance has failed any request since it last passed a test.
    pub(crate) has_erred: AtomicBool,
    /// Whether the latest test could not connect.
    pub(crate) is_unreachable: AtomicBool,
    pub(crate) has_failed: AtomicBool,
    /// Whether the instance gets no traffic. The limit on removals can keep a failed instance in service.
    pub(crate) is_removed: AtomicBool,
    /// Whether the failure has lasted, so that requests in progress move and the leader replaces the instance.
    pub(crate) is_abandoned: AtomicBool,
    /// Whether the control plane has stopped the instance for a reason other than its health.
    pub(crate) is_preempted: AtomicBool,
    /// Whether a rolling update has stopped the instance.
    pub(crate) is_replaced: AtomicBool,
    /// How the latest test has failed.
    pub(crate) report: Mutex<Option<String>>,
}

impl Health {
    pub(crate) fn note_output(&self) {
        self.outputs.fetch_add(1, Relaxed);
    }

    /// Whether the instance has failed its latest test.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Relaxed)
    }
}
