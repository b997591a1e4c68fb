//! Names the command with which an upgraded cluster adopts the defaults of a new cluster.

use rowen_api::v1::ClusterStatus;
use rowen_spec::duration_text;
use rowen_state::scheduler::defaults::ClusterDefaults;

use super::finding::{Check, Finding};

const CHECK: Check = Check("defaults");

/// Warns if the operator has not chosen the defaults.
pub(crate) fn findings(status: &ClusterStatus) -> Vec<Finding> {
    let Some(own) = status.defaults else { return Vec::new() };
    let new = ClusterDefaults::recommended(status.timing.unwrap_or_default().node_lease_ms);
    let (mut flags, mut effects) = (String::new(), Vec::new());
    for (own_ms, new_ms, flag, effect) in [
        (own.tolerance_ms, new.tolerance_ms, "tolerance", "a short network fault restarts a job"),
        (
            own.failure_notice_ms,
            new.failure_notice_ms,
            "failure-notice",
            "a failed job waits for its whole grace period before it restarts",
        ),
    ] {
        if let (None, Some(ms)) = (own_ms, new_ms) {
            flags += &format!(" --default-{flag} {}", duration_text(ms));
            effects.push(effect);
        }
    }
    if own.keep_warm.is_none() {
        flags += " --default-keep-warm on";
        effects.push("autoscaling stops warm instances on GPUs that no other work wants");
    }
    if effects.is_empty() {
        return Vec::new();
    }
    vec![CHECK.warning(
        format!("by default, {}", effects.join(", and ")),
        format!("Run `rowen cluster set-timing{flags}` to adopt the defaults of a new cluster."),
    )]
}

#[cfg(test)]
mod tests {
    use rowen_api::v1;

    use super::*;

    #[test]
    fn only_an_open_choice_has_advice() {
        let text = |tolerance_ms, failure_notice_ms, keep_warm| {
            let status = ClusterStatus {
                timing: Some(v1::Timing { node_lease_ms: 10_000, ..Default::default() }),
                defaults: Some(v1::ClusterDefaults { tolerance_ms, failure_notice_ms, keep_warm }),
                ..Default::default()
            };
            format!("{:?}", findings(&status))
        };
        let flags = "--default-tolerance 45s --default-failure-notice 10s --default-keep-warm on";
        assert!(text(None, None, None).contains(&format!("set-timing {flags}`")));
        let only_notice = text(Some(0), None, Some(true));
        assert!(only_notice.contains("set-timing --default-failure-notice 10s`"));
        assert!(text(Some(0), Some(0), None).contains("set-timing --default-keep-warm on`"));
        assert_eq!(text(Some(0), Some(120_000), Some(false)), "[]");
    }
}
