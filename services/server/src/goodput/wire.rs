//! Converts goodput sums to protocol types.

use rowen_api::v1;
use rowen_state::scheduler::{
    goodput::{Culprit, Goodput, Setback},
    queries::gpu_ms,
};

pub(super) fn sums_to_proto(sums: &Goodput) -> v1::Goodput {
    let cost = |culprit| Some(cost_to_proto(sums.setback(culprit)));
    v1::Goodput {
        productive_gpu_ms: gpu_ms(sums.productive_us),
        starting_gpu_ms: gpu_ms(sums.starting_us),
        node: cost(Culprit::Node),
        preemption: cost(Culprit::Preemption),
        job: cost(Culprit::Job),
        outage: cost(Culprit::Outage),
        estimated_lost_gpu_ms: gpu_ms(sums.estimated_us),
    }
}

pub(super) fn cost_to_proto(cost: Setback) -> v1::InterruptionCost {
    v1::InterruptionCost {
        interruptions: cost.count,
        lost_gpu_ms: gpu_ms(cost.lost_us),
        waiting_gpu_ms: gpu_ms(cost.waiting_us),
    }
}
