//! Assigns batches to gateways, and answers questions about batches. This module performs no I/O.
//!
//! One gateway runs all batches of a model, so that it alone divides the model's spare slots. Further gateways run
//! only the batches whose keys exclude that gateway's site. The assignment is not logged: the state fences a gateway that
//! has been replaced.

pub(crate) mod convert;
pub(crate) mod files;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rowen_api::v1;
use rowen_state::{
    Cluster,
    commerce::{
        Commerce,
        batches::{Batch, BatchForecast},
    },
};
use tonic::Status;

use self::convert::{batch_id, batch_to_proto, not_found};
use super::sites;

/// A gateway loses its models when it has not polled for this long. A shorter time moves batches whenever the
/// leader is slow, and each move discards the running lines.
const LIVE_MS: u64 = 10_000;
/// The number of batches that one gateway runs at once. It bounds the gateway's memory.
const RUNNERS: usize = 32;
/// It runs more, up to this number, if that gives each buyer one batch for each model.
const MAX_RUNNERS: usize = 256;
/// The most batches in a page, which keeps it below the limit on messages.
const PAGE: usize = 200;

/// The gateways that poll for batches, and the models that each of them runs.
#[derive(Debug, Default)]
pub(crate) struct Runners {
    /// The site of each process, and the time of its last poll. The site is empty if the gateway has none, or has not
    /// reported it yet.
    pollers: BTreeMap<u64, (String, u64)>,
    /// The processes that run the batches of each model, oldest first, and the time when each last had a batch.
    owners: BTreeMap<String, Vec<(u64, u64)>>,
}

impl Runners {
    /// Whether any gateway can run batches.
    pub(crate) fn is_polled(&self, now_ms: u64) -> bool {
        self.sites(now_ms).next().is_some()
    }

    /// The batches of site-limited keys that wait only because no gateway may run them.
    pub(crate) fn stranded(&self, view: &Cluster, now_ms: u64) -> BTreeSet<u128> {
        let sites: BTreeSet<&str> = self.sites(now_ms).collect();
        let is_stranded = |batch: &&Batch| {
            !may_run(view, batch, "") && !sites.iter().any(|site| may_run(view, batch, site))
        };
        Commerce::runnable_batches(view).filter(is_stranded).map(|batch| batch.id).collect()
    }

    /// Returns the batches that a process must run. `site` is `None` while the gateway's exchanges are interrupted.
    pub(super) fn poll(
        &mut self,
        view: &Cluster,
        (process, site): (u64, Option<&str>),
        now_ms: u64,
    ) -> v1::PollBatchesResponse {
        self.expire(now_ms);
        let poller = self.pollers.entry(process).or_default();
        *poller = (site.unwrap_or(&poller.0).to_owned(), now_ms);
        let due: Vec<_> = view
            .commerce()
            .batches()
            .active
            .values()
            .filter(|batch| batch.wait_reason(view).is_none())
            .collect();
        let pairs: BTreeSet<_> = due.iter().map(|one| (&one.tenant, &one.input.model)).collect();
        let ranked = rank(due, &served_models(view));
        let own = ranked.into_iter().filter(|batch| self.assign(view, batch, process, now_ms));
        let rows = own
            .take(pairs.len().clamp(RUNNERS, MAX_RUNNERS))
            .map(|batch| batch_to_proto(view, batch));
        let batches = rows.map(|row| (row.id, row.stop_reason.unwrap_or_default())).collect();
        let shared = self.owners.iter().filter(|(_, owners)| owners.len() > 1);
        let runners = shared.map(|(model, owners)| (model.clone(), owners.len() as u32)).collect();
        v1::PollBatchesResponse { batches, runners, ..Default::default() }
    }

    /// Whether a batch belongs to `process`, which becomes a further owner of the model only if no owner may run it.
    fn assign(&mut self, view: &Cluster, batch: &Batch, process: u64, now_ms: u64) -> bool {
        let is_allowed = |process| {
            self.pollers.get(&process).is_some_and(|(site, _)| may_run(view, batch, site))
        };
        if !is_allowed(process) {
            return false;
        }
        let owners = self.owners.entry(batch.input.model.clone()).or_default();
        match owners.iter_mut().find(|(owner, _)| is_allowed(*owner)) {
            Some((owner, _)) if *owner != process => return false,
            Some((_, seen_ms)) => *seen_ms = now_ms,
            None => owners.push((process, now_ms)),
        }
        true
    }

    fn sites(&self, now_ms: u64) -> impl Iterator<Item = &str> {
        let live = self.pollers.values().filter(move |(_, seen_ms)| now_ms < seen_ms + LIVE_MS);
        live.map(|(site, _)| site.as_str())
    }

    fn expire(&mut self, now_ms: u64) {
        self.pollers.retain(|_, (_, seen_ms)| now_ms < *seen_ms + LIVE_MS);
        self.owners.retain(|_, owners| {
            owners.retain(|(_, seen_ms)| now_ms < seen_ms + LIVE_MS);
            !owners.is_empty()
        });
    }
}

/// Whether a gateway in `site` may run a batch. This also applies to a stopped batch, such as that of a revoked key,
/// because its runner reads the input to list the unfinished lines.
fn may_run(view: &Cluster, batch: &Batch, site: &str) -> bool {
    view.commerce().keys().get(batch.key).is_some_and(|key| sites::allows(key, site))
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
    let batch = view.commerce().batches().get(batch_id(id)?);
    batch.filter(|batch| tenant.is_empty() || batch.tenant == tenant).ok_or_else(|| not_found(id))
}

/// `stranded` is the result of [`Runners::stranded`], which only the leader has.
pub(crate) fn list(
    view: &Cluster,
    request: &v1::ListBatchesRequest,
    stranded: Option<&BTreeSet<u128>>,
) -> Result<v1::ListBatchesResponse, Status> {
    let v1::ListBatchesRequest { tenant, id, all, after, limit, key } = request;
    let order = |batch: &Batch| Reverse((batch.created_ms, batch.id));
    let after = (!after.is_empty()).then(|| find(view, tenant, after)).transpose()?.map(order);
    let mut batches: Vec<&Batch> = match id.is_empty() {
        false => vec![find(view, tenant, id)?],
        true => (view.commerce().batches().all())
            .filter(|batch| tenant.is_empty() || batch.tenant == *tenant)
            .filter(|batch| (*all || batch.ended_ms.is_none()) && Some(order(batch)) > after)
            .collect(),
    };
    batches.retain(|batch| *key == 0 || batch.key.0 == *key);
    if batches.is_empty() && !id.is_empty() {
        return Err(not_found(id));
    }
    batches.sort_by_key(|batch| order(batch));
    let limit = if *limit == 0 { PAGE } else { PAGE.min(*limit as usize) };
    let mut forecasts = BTreeMap::new();
    let rows = batches.iter().take(limit).map(|batch| {
        let (model, tenant) = (&batch.input.model, &batch.tenant);
        let mut row = batch_to_proto(view, batch);
        let has_sites =
            || view.commerce().keys().get(batch.key).is_some_and(|key| !key.sites.is_empty());
        if stranded.is_some_and(|all| all.contains(&batch.id)) {
            row.wait_reason = Some("no_gateway".into());
        } else if batch.ended_ms.is_none() && (stranded.is_some() || !has_sites()) {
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
