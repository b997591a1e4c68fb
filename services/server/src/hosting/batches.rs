//! Assigns batches to gateways, and answers questions about batches. This module performs no I/O.
//!
//! One gateway runs all batches of a model, so that it alone divides the model's spare slots. The assignment is not
//! logged and only avoids wasted work: the state fences a gateway that has been replaced.

pub(crate) mod convert;
pub(crate) mod files;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rowen_api::v1;
use rowen_state::{Batch, BatchForecast, Cluster};
use tonic::Status;

use self::convert::{batch_id, batch_to_proto, not_found};

/// A gateway loses its models when it has not polled for this long. A shorter time moves batches whenever the
/// leader is slow, and each move discards the running lines.
const LIVE_MS: u64 = 10_000;
/// The number of batches that one gateway runs at once. It bounds the gateway's memory.
const RUNNERS: usize = 32;
/// It runs more, up to this number, if that gives each buyer one batch for each model.
const MAX_RUNNERS: usize = 256;
/// The most batches in a page, which keeps it below the limit on messages.
const PAGE: usize = 200;

/// The process that runs the batches of each model, and the time of its last poll.
#[derive(Debug, Default)]
pub(crate) struct Runners(BTreeMap<String, (u64, u64)>);

impl Runners {
    /// Whether any gateway is running batches.
    pub(crate) fn is_polled(&self, now_ms: u64) -> bool {
        self.0.values().any(|(_, seen_ms)| now_ms < seen_ms + LIVE_MS)
    }

    pub(crate) fn poll(
        &mut self,
        view: &Cluster,
        process: u64,
        now_ms: u64,
    ) -> BTreeMap<String, String> {
        self.0.retain(|_, (_, seen_ms)| now_ms < *seen_ms + LIVE_MS);
        let due: Vec<_> = view
            .batches()
            .active
            .values()
            .filter(|batch| batch.wait_reason(view).is_none())
            .collect();
        let pairs: BTreeSet<_> = due.iter().map(|one| (&one.tenant, &one.input.model)).collect();
        let ranked = rank(due, &served_models(view));
        let own = ranked.into_iter().filter(|batch| {
            let owner = self.0.entry(batch.input.model.clone()).or_insert((process, now_ms));
            if owner.0 == process {
                owner.1 = now_ms;
            }
            owner.0 == process
        });
        let rows = own
            .take(pairs.len().clamp(RUNNERS, MAX_RUNNERS))
            .map(|batch| batch_to_proto(view, batch));
        rows.map(|row| (row.id, row.stop_reason.unwrap_or_default())).collect()
    }
}

/// The models that have an instance.
pub(crate) fn served_models(view: &Cluster) -> BTreeSet<&str> {
    let running =
        view.fillers().values().filter(|filler| view.instances_of(filler).next().is_some());
    running.filter_map(|filler| Some(filler.serve()?.model.as_str())).collect()
}

/// Orders batches by their claim to a runner. Models take turns, and so do the tenants of a model.
fn rank<'a>(mut batches: Vec<&'a Batch>, served: &BTreeSet<&str>) -> Vec<&'a Batch> {
    batches.sort_by_key(|batch| (batch.created_ms, batch.id));
    batches = interleave(batches, |batch| (&batch.tenant, &batch.input.model));
    batches = interleave(batches, |batch| &batch.input.model);
    batches = interleave(batches, |batch| (&batch.tenant, &batch.input.model));
    // A stopped batch needs no instance, and soon returns its runner.
    batches.sort_by_key(|batch| (batch.stop.is_none(), !served.contains(&*batch.input.model)));
    batches
}

/// Moves the first batch of every group before any second batch, and so on.
fn interleave<'a, G: Ord>(
    batches: Vec<&'a Batch>,
    group: impl Fn(&'a Batch) -> G,
) -> Vec<&'a Batch> {
    let mut counts = BTreeMap::new();
    let ranked = batches.into_iter().enumerate().map(|(at, batch)| {
        let count = counts.entry(group(batch)).or_insert(0);
        *count += 1;
        ((*count, at), batch)
    });
    ranked.collect::<BTreeMap<_, _>>().into_values().collect()
}

/// Another tenant's batch is reported as not found. An empty `tenant` matches all.
pub(crate) fn find<'v>(view: &'v Cluster, tenant: &str, id: &str) -> Result<&'v Batch, Status> {
    let batch = view.batches().get(batch_id(id)?);
    batch.filter(|batch| tenant.is_empty() || batch.tenant == tenant).ok_or_else(|| not_found(id))
}

pub(crate) fn list(
    view: &Cluster,
    request: &v1::ListBatchesRequest,
) -> Result<v1::ListBatchesResponse, Status> {
    let v1::ListBatchesRequest { tenant, id, all, after, limit } = request;
    let order = |batch: &Batch| Reverse((batch.created_ms, batch.id));
    let after = (!after.is_empty()).then(|| find(view, tenant, after)).transpose()?.map(order);
    let mut batches: Vec<&Batch> = match id.is_empty() {
        false => vec![find(view, tenant, id)?],
        true => (view.batches().all())
            .filter(|batch| tenant.is_empty() || batch.tenant == *tenant)
            .filter(|batch| (*all || batch.ended_ms.is_none()) && Some(order(batch)) > after)
            .collect(),
    };
    batches.sort_by_key(|batch| order(batch));
    let limit = if *limit == 0 { PAGE } else { PAGE.min(*limit as usize) };
    let mut forecasts = BTreeMap::new();
    let rows = batches.iter().take(limit).map(|batch| {
        let (model, tenant) = (&batch.input.model, &batch.tenant);
        let mut row = batch_to_proto(view, batch);
        if batch.ended_ms.is_none() {
            row.expected_unix_ms = (forecasts.entry((model, tenant)))
                .or_insert_with(|| BatchForecast::new(view, model, tenant))
                .completion_ms(view, batch);
        }
        row
    });
    Ok(v1::ListBatchesResponse { batches: rows.collect(), has_more: batches.len() > limit })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn models_and_tenants_take_turns_and_models_without_instances_come_last() {
        let rows = [("absent", "a"), ("busy", "a"), ("busy", "a"), ("busy", "b"), ("idle", "a")];
        let mut batches = vec![Batch::default(); rows.len()];
        for (id, (batch, (model, tenant))) in (0..).zip(batches.iter_mut().zip(rows)) {
            (batch.id, batch.input.model, batch.tenant) = (id, model.into(), tenant.into());
        }
        let ranked = rank(batches.iter().collect(), &["busy", "idle"].into());
        assert_eq!(Vec::from_iter(ranked.iter().map(|batch| batch.id)), [1, 4, 3, 2, 0]);
    }
}
