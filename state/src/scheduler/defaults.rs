//! The cluster's defaults for jobs and fillers. A change never affects an attempt that has started.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    cluster::Meta,
    model::{FieldError, rules::time},
    scheduler::jobs::{spec::MAX_DURATION_MS, tolerance::MAX_TOLERANCE_MS},
};

/// The defaults that an operator chooses. `None` means no default in an upgraded cluster whose operator has not chosen, and
/// "unchanged" in a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterDefaults {
    /// The tolerance of an attempt on several nodes, unless its job sets one.
    pub tolerance_ms: Option<u64>,
    /// The grace period after a failure. The server writes it into each new job that sets no grace period.
    pub failure_notice_ms: Option<u64>,
    /// Whether autoscaled fillers keep warm instances. See [`crate::scheduler::fillers::Filler::keeps_warm`].
    pub keep_warm: Option<bool>,
}

impl ClusterDefaults {
    /// The default tolerance of a new cluster with the usual heartbeat timeout.
    pub const TOLERANCE_MS: u64 = 45_000;
    /// The default grace period after a failure in a new cluster.
    pub const FAILURE_NOTICE_MS: u64 = 10_000;

    /// The defaults of a new cluster. A short heartbeat timeout asks for quick restarts, so it shortens the tolerance
    /// in proportion. A long one does not lengthen it, because the timeout itself then outlasts short faults.
    pub fn recommended(node_lease_ms: u64) -> ClusterDefaults {
        ClusterDefaults {
            tolerance_ms: Some(Self::TOLERANCE_MS.min(node_lease_ms.saturating_mul(9) / 2)),
            failure_notice_ms: Some(Self::FAILURE_NOTICE_MS),
            keep_warm: Some(true),
        }
    }

    /// Checks the durations, and returns the first error.
    pub fn validate(&self) -> Result<(), FieldError> {
        time("default_tolerance", self.tolerance_ms.unwrap_or(0), 0, MAX_TOLERANCE_MS)?;
        time("default_failure_notice", self.failure_notice_ms.unwrap_or(0), 0, MAX_DURATION_MS)
    }

    pub(crate) fn apply(self, meta: &mut Meta) -> Result<(), FieldError> {
        self.validate()?;
        let own = &mut *meta.defaults;
        own.tolerance_ms = self.tolerance_ms.or(own.tolerance_ms);
        own.failure_notice_ms = self.failure_notice_ms.or(own.failure_notice_ms);
        own.keep_warm = self.keep_warm.or(own.keep_warm);
        Ok(())
    }

    /// The text for the audit log.
    pub(crate) fn summary(self) -> String {
        let word = |ms: Option<u64>| ms.map_or("unchanged".to_owned(), |ms| format!("{ms} ms"));
        format!(
            "set default tolerance {}, default failure notice {}, default keep warm {}",
            word(self.tolerance_ms),
            word(self.failure_notice_ms),
            self.keep_warm.map_or("unchanged", |is_on| if is_on { "on" } else { "off" })
        )
    }
}

impl Meta {
    /// The tolerance of an attempt on several nodes whose job sets none. It is also the limit of a queue that sets none.
    pub fn default_tolerance_ms(&self) -> u64 {
        self.defaults.tolerance_ms.unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_short_heartbeat_timeout_changes_the_recommended_tolerance() {
        let tolerance_ms = |ms| ClusterDefaults::recommended(ms).tolerance_ms.unwrap();
        assert_eq!([2_000, 10_000, 60_000].map(tolerance_ms), [9_000, 45_000, 45_000]);
    }
}
