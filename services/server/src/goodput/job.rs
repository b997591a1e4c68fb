//! Describes the goodput of one job, and recommends a checkpoint interval.

use rowen_api::v1;
use rowen_state::{
    Cluster,
    messages::{Reader, Words},
    scheduler::{
        goodput::{Culprit, GoodputRow, Interruption, JobGoodput},
        queries::gpu_ms,
    },
};

use super::wire::{cost_to_proto, sums_to_proto};
use crate::convert::node_name;

/// The failure rate is measured over the months that began within this time.
const WINDOW_MS: u64 = 92 * 86_400_000;
/// Fewer failures say too little about the rate.
const MIN_FAILURES: u64 = 3;
/// Jobs report only the end of a checkpoint, so its duration is an assumption.
pub const CHECKPOINT_WRITE_MS: u64 = 60_000;

/// `tenant` is the caller's tenant, if it has one.
pub(crate) fn describe(
    view: &Cluster,
    meter: &JobGoodput,
    rows: &[GoodputRow],
    tenant: Option<&str>,
) -> v1::JobGoodput {
    let words = Words::new(view, tenant.map_or(Reader::Everything, Reader::Tenant));
    let interruption = |one: &Interruption| v1::Interruption {
        attempt: one.attempt,
        at_ms: one.at_ms,
        cause: match one.culprit {
            Culprit::Node => "node",
            Culprit::Preemption => "preemption",
            Culprit::Job => "job",
            Culprit::Outage => "outage",
        }
        .to_owned(),
        node: one.node.map(|id| node_name(view, id)).unwrap_or_default(),
        cost: Some(cost_to_proto(one.cost)),
        reason: one.room_for.map(|room_for| words.room_for(room_for)).unwrap_or_default(),
    };
    v1::JobGoodput {
        sums: Some(sums_to_proto(&meter.sums)),
        unmeasured_gpu_ms: gpu_ms(meter.unmeasured_us),
        interruptions: meter.interruptions.iter().map(interruption).collect(),
        advice: advice(rows, tenant, meter.nodes, view.now_ms()),
    }
}

/// Applies Young's formula. Preemptions do not count, because a job can save its work during the grace period.
fn advice(
    rows: &[GoodputRow],
    tenant: Option<&str>,
    nodes: u32,
    now_ms: u64,
) -> Option<v1::CheckpointAdvice> {
    let (mut failures, mut node_ms) = (0, 0_u64);
    let rows = rows.iter().rev().take_while(|row| row.month_ms + WINDOW_MS >= now_ms);
    for row in rows.filter(|row| tenant.is_none_or(|own| own == row.tenant)) {
        failures += row.sums.setback(Culprit::Node).count;
        node_ms = node_ms.saturating_add(row.sums.node_ms);
    }
    let between_failures_ms = node_ms.checked_div(failures * u64::from(nodes))?;
    let minutes =
        (between_failures_ms.saturating_mul(2 * CHECKPOINT_WRITE_MS).isqrt() + 30_000) / 60_000;
    (failures >= MIN_FAILURES).then_some(v1::CheckpointAdvice {
        interval_ms: minutes.max(1) * 60_000,
        write_ms: CHECKPOINT_WRITE_MS,
        between_failures_ms,
        failures,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_follows_the_recent_failures_that_the_caller_may_see() {
        let row = |tenant: &str, failures| {
            let mut row = GoodputRow { tenant: tenant.into(), ..GoodputRow::default() };
            row.sums.node_ms = 1_000 * 86_400_000;
            row.sums.setbacks[Culprit::Node as usize].count = failures;
            row
        };
        let rows = [row("lab", 2), row("fab", 11)];
        let minutes = |tenant, nodes, now_ms| {
            advice(&rows, tenant, nodes, now_ms).map(|one| one.interval_ms / 60_000)
        };
        // At 6.5 failures per 1,000 node-days, 2,048 nodes fail every 108 minutes, and √(2 × 108) is 14.7.
        assert_eq!(minutes(None, 2_048, 0), Some(15));
        assert_eq!(minutes(None, 512, 0), Some(29));
        assert_eq!(minutes(Some("fab"), 2_048, 0), Some(11));
        assert_eq!(minutes(Some("lab"), 2_048, 0), None);
        assert_eq!(minutes(None, 2_048, WINDOW_MS + 1), None);
    }
}
