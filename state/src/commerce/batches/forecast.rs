//! Estimates when a batch completes, from the slots that its model can have during the next day.
//!
//! A model can use its own GPUs, free GPUs, and GPUs that a time limit or the end of a lease releases, except during
//! reservations and sold leases. The estimate ignores waiting jobs and the batches of other models.

use std::collections::BTreeMap;

use crate::{
    Cluster,
    commerce::{Commerce, batches::Batch},
    scheduler::{
        fillers::{Filler, FillerState},
        jobs::spec::DAY_MS,
        nodes::{Node, WHOLE_MILLI},
    },
};

/// The change of a count at each time.
type Steps = BTreeMap<u64, i64>;

/// The expected slots of one model for one tenant.
#[derive(Clone, Debug, Default)]
pub struct BatchForecast(Steps);

impl BatchForecast {
    /// Visits every node for each filler of the model.
    pub fn new(view: &Cluster, model: &str, tenant: &str) -> Self {
        let mut slots = Steps::new();
        for filler in view.fillers().values().filter(|one| one.state == FillerState::Active) {
            let Some(serve) = filler.serve().filter(|serve| {
                serve.model == model && serve.tenant.as_ref().is_none_or(|own| own == tenant)
            }) else {
                continue;
            };
            let mut places = Steps::new();
            view.nodes.values().for_each(|node| add_places(view, filler, node, &mut places));
            let most = i64::from(filler.settings().max_instances);
            let workers = i64::from(filler.settings().workers());
            add_mapped(places, &mut slots, |count| {
                (count / workers).min(most) * i64::from(serve.concurrency)
            });
        }
        BatchForecast(slots)
    }

    /// When a batch is expected to complete. `None` if it is not running, or is expected to expire first.
    pub fn completion_ms(&self, view: &Cluster, batch: &Batch) -> Option<u64> {
        Commerce::runnable_batches(view).find(|one| one.id == batch.id)?;
        let mut left_ms = shared_work_ms(view, batch);
        let (mut from_ms, mut slots) = (view.now_ms(), 0_u64);
        for (at_ms, change) in self.0.range(..batch.expires_ms()) {
            let Some(rest_ms @ 1..) = left_ms.checked_sub(slots * (at_ms - from_ms)) else { break };
            (left_ms, from_ms, slots) = (rest_ms, *at_ms, slots.saturating_add_signed(*change));
        }
        let done_ms = from_ms + left_ms.checked_div(slots)?.max(line_ms(batch));
        (done_ms <= batch.expires_ms()).then_some(done_ms)
    }
}

/// The work that a model does until a batch completes. Buyers share slots by weight, and a buyer's batches equally.
pub(super) fn shared_work_ms(view: &Cluster, batch: &Batch) -> u64 {
    let mut buyers = BTreeMap::<&str, u64>::new();
    for one in Commerce::runnable_batches(view).filter(|one| one.input.model == batch.input.model) {
        let most_ms = if one.tenant == batch.tenant { work_ms(batch) } else { u64::MAX };
        *buyers.entry(&one.tenant).or_default() += work_ms(one).min(most_ms);
    }
    let weight = |tenant: &str| {
        view.commerce.buyer_named(tenant).map_or(1, |it| u64::from(it.token_limits.weight))
    };
    let (own_ms, own_weight) = (buyers[batch.tenant.as_str()], weight(&batch.tenant));
    buyers.into_iter().map(|(tenant, ms)| ms.min(own_ms * weight(tenant) / own_weight)).sum()
}

fn line_ms(batch: &Batch) -> u64 {
    let measured_ms = batch.busy_ms.checked_div(batch.counts[0].into());
    measured_ms.unwrap_or(batch.input.line_ms.into()).clamp(1, DAY_MS)
}

fn work_ms(batch: &Batch) -> u64 {
    line_ms(batch) * u64::from(batch.remaining())
}

/// Adds the number of a filler's workers that can serve on a node.
fn add_places(view: &Cluster, filler: &Filler, node: &Node, places: &mut Steps) {
    let (resources, now_ms) = (&filler.settings().resources, view.now_ms());
    let fits = resources.gpu_model.as_ref().is_none_or(|model| *model == node.gpu_model);
    let Some(pos) = view.pos_of(node.id).filter(|_| fits) else { return };
    let place_milli = i64::from(resources.place_gpus() * resources.taken_milli()).max(1);
    let (whole, warm_up_ms) = (i64::from(WHOLE_MILLI), filler.warm_up_ms());
    let mut milli = Steps::new();
    let mut add = |at_ms: u64, change| *milli.entry(at_ms.max(now_ms)).or_default() += change;
    add(now_ms + warm_up_ms, whole * i64::from(view.rooms().room(pos).free.count()));
    for one in node.owners().into_iter().filter_map(|id| view.allocations.get(id)) {
        if one.owner.filler() == Some(filler.id) && one.stays() {
            add(if filler.is_ready(one) { now_ms } else { one.bound_ms + warm_up_ms }, place_milli);
        } else if view.instance_with_filler(one.id).is_some_and(|(_, its)| its.is_kept_warm(one)) {
            let milli = one.resources.place_gpus() * one.resources.taken_milli();
            add(now_ms + one.notice_ms + warm_up_ms, milli.into());
        }
    }
    for end in view.rooms().ends(pos) {
        add(end.at_ms(now_ms).saturating_add(warm_up_ms), whole * i64::from(end.gpus.count()));
    }
    let all = whole * node.gpus.len() as i64;
    // A node in maintenance lists no free GPUs.
    if view.reserved(node.id).any(|one| one.is_open() && one.spec.queue.is_none()) {
        add(now_ms, all);
    }
    let reserved = view.reserved(node.id).map(|one| one.spec.windows());
    for windows in reserved.chain(view.promises_of(node.id).iter().map(|promise| promise.span)) {
        for (from_ms, to_ms) in windows.within(now_ms, now_ms + DAY_MS) {
            add(from_ms, -all);
            add(to_ms + warm_up_ms, all);
        }
    }
    add_mapped(milli, places, |milli| milli.clamp(0, all) / place_milli);
}

/// Adds `map` of the count that `steps` describes to `sum`.
fn add_mapped(steps: Steps, sum: &mut Steps, map: impl Fn(i64) -> i64) {
    let mut count = 0;
    for (at_ms, change) in steps {
        *sum.entry(at_ms).or_default() += map(count + change) - map(count);
        count += change;
    }
}
