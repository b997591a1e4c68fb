//! Finish-time fairness, as defined by Themis (NSDI 2020): a gang's completion time in the shared cluster, divided by
//! its completion time in a private cluster with a fair share of the GPUs. The policy minimizes the worst ratio across
//! all gangs.
//!
//! Themis achieves this with an auction among applications. This implementation assigns time shares using the linear
//! program formulated by Gavel (OSDI 2020).

use super::live::Live;

/// Rounds of the search for the best worst value. More rounds do not change which gang goes first.
const ROUNDS: u32 = 40;

/// For each gang the part of its time for which it should have GPUs.
pub(super) fn shares(live: &[Live<'_>], now_ms: u64, gpus: u64) -> Vec<f64> {
    let each = gpus.div_ceil(live.len().max(1) as u64) as f64;
    let (mut fair, mut unfair) = (0.0, 1.0);
    let of = |fairness: f64| -> Option<Vec<f64>> {
        let shares = live.iter().map(|one| share(one, now_ms, fairness, each));
        let shares: Vec<f64> = shares.collect::<Option<_>>()?;
        let used = shares.iter().zip(live).map(|(share, one)| share * f64::from(one.job.gpus));
        (used.sum::<f64>() <= gpus as f64).then_some(shares)
    };
    while of(unfair).is_none() {
        (fair, unfair) = (unfair, unfair * 2.0);
    }
    for _ in 0..ROUNDS {
        let middle = (fair + unfair) / 2.0;
        match of(middle) {
            Some(_) => unfair = middle,
            None => fair = middle,
        }
    }
    of(unfair).expect("the search checked this")
}

/// The share with which a gang ends no later than `fairness` times as late as alone on `each` GPUs.
fn share(one: &Live<'_>, now_ms: u64, fairness: f64, each: f64) -> Option<f64> {
    let alone_ms = one.job.duration_ms as f64 / (each / f64::from(one.job.gpus)).min(1.0);
    let waited_ms = (now_ms - one.job.submitted_ms) as f64;
    let left_ms = fairness * alone_ms - waited_ms;
    let share = one.left_ms as f64 / left_ms;
    (left_ms > 0.0 && share <= 1.0).then_some(share)
}
