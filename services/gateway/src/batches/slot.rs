//! Finds a spare slot for a line, and takes slots back when other gateways report interactive requests.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use crate::{
    billing::admission::Caller,
    catalog::Model,
    request::Request,
    routing::{choice::Candidate, instance::Instance, spare::Loan, survey::Survey},
    shared::Shared,
    sync::lock,
};

/// How often a waiting line looks again, and how often the load of other gateways is checked.
pub(super) const POLL: Duration = Duration::from_millis(50);

/// The slots of one line, which are returned when the value is dropped.
pub(super) struct Slot {
    pub(super) caller: Caller,
    pub(super) model: Arc<Model>,
    pub(super) instance: Arc<Instance>,
    pub(super) loan: Loan,
    /// The line's slots and its part of those that batches cannot use, in thousandths.
    pub(super) weight_milli: u64,
}

impl Slot {
    /// Also waits while the key or the model is unusable, because the cluster decides whether the batch stops.
    pub(super) async fn wait(shared: &Shared, key: u64, request: &Request) -> Slot {
        loop {
            let mut returned = Arc::default();
            if let Some(slot) = Slot::take(shared, key, request, &mut returned) {
                return slot;
            }
            _ = timeout(POLL, returned.notified()).await;
        }
    }

    fn take(
        shared: &Shared,
        key: u64,
        request: &Request,
        returned: &mut Arc<Notify>,
    ) -> Option<Slot> {
        let (catalog, now_ms) = (shared.catalog(), shared.uptime_ms());
        let key = catalog.key(key).filter(|key| !key.is_suspended)?;
        let caller = Caller { key: key.clone(), tenant: catalog.tenants.get(&key.tenant)?.clone() };
        let model = catalog.models.get(&request.model).filter(|model| model.is_offered_to(key))?;
        let survey = Survey::new(&catalog, key, request, now_ms, |_| true);
        let traffic = &mut *lock(&model.traffic);
        traffic.spare.percent = shared.config.batch_fill_percent;
        returned.clone_from(&traffic.spare.returned);
        let done_ms = shared.unix_ms() + traffic.times.p95_ms();
        let stays = |it: &&Candidate| !it.is_leaving && it.sigterm_ms.is_none_or(|at| at > done_ms);
        let slots = request.size.sequences().clamp(1, u32::MAX.into()) as u32;
        let (chosen, loan) =
            traffic.spare.lend(survey.preferred.iter().filter(stays), slots, now_ms)?;
        let milli =
            u64::from(slots.min(chosen.concurrency)) * u64::from(chosen.concurrency) * 1_000;
        let weight_milli = milli / u64::from(traffic.spare.allowed(&chosen, now_ms).max(1));
        let listing = catalog.instances.get(chosen.id).expect("candidates are in the catalog");
        Some(Slot {
            caller,
            model: model.clone(),
            instance: listing.instance.clone(),
            loan,
            weight_milli,
        })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        lock(&self.model.traffic).spare.give_back(self.instance.id, &self.loan);
    }
}

/// Stops the lines whose slots other gateways need, and never returns.
pub(super) async fn keep_reclaiming(shared: &Shared) {
    loop {
        sleep(POLL).await;
        let (catalog, now_ms) = (shared.catalog(), shared.uptime_ms());
        for model in catalog.models.values() {
            let traffic = &mut *lock(&model.traffic);
            if !traffic.turns.elsewhere.is_empty() {
                traffic.spare.note_busy(now_ms);
            }
            for id in traffic.spare.sweep(now_ms) {
                let Some(it) = catalog.instances.get(id) else { continue };
                let load = it
                    .instance
                    .load
                    .load(Relaxed)
                    .saturating_add(it.instance.other_load.load(Relaxed));
                let instance =
                    Candidate { id, load, concurrency: it.row.concurrency, ..Default::default() };
                traffic.spare.reclaim(&instance, now_ms);
            }
        }
    }
}
