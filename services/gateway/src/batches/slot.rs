//! Finds a spare slot for a line, and takes slots back when other gateways report interactive requests.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{sleep, timeout};

use crate::{
    billing::bill::USUAL_OUTPUT_TOKENS,
    catalog::{
        Caller, Model,
        live::LiveCatalog,
        place::{Class, Place},
        survey::Survey,
    },
    clock::Clock,
    dispatch::{Dispatcher, attempts::Attempts},
    instances::instance::Instance,
    request::Request,
    routing::{choice::Candidate, spare::Loan, turns::Claim},
    sync::lock,
};

/// How often a waiting line looks again, and how often the load of other gateways is checked.
pub(super) const POLL: Duration = Duration::from_millis(50);
/// How often a line looks again if it cannot run or is not its tenant's first.
const SLOW_POLL: Duration = Duration::from_millis(250);

/// The slots of one line, which are returned when the value is dropped.
pub(super) struct Slot {
    pub(super) caller: Caller,
    pub(super) model: Arc<Model>,
    pub(super) instance: Arc<Instance>,
    pub(super) loan: Loan,
    /// The line's slots and its part of those that batches cannot use, in thousandths.
    pub(super) weight_milli: u64,
    /// The tokens that count toward the tenant's share. Until the caller knows better, this is `estimate`.
    pub(super) tokens: u64,
    estimate: u64,
    slots: u32,
    is_suspect: bool,
}

/// A line that waits for a slot.
pub(super) struct Waiter<'a> {
    pub(super) dispatcher: &'a Dispatcher,
    pub(super) key: u64,
    pub(super) request: &'a Request,
    /// The line returns to an instance that has failed it only if there is no other.
    pub(super) attempts: &'a Attempts,
}

enum Lack {
    Turn,
    /// The line could not run even if it were alone, so it must not delay other lines.
    Instance,
}

impl Waiter<'_> {
    /// Also waits while the key or the model is unusable, because the cluster decides whether the batch stops.
    pub(super) async fn wait(&self) -> Slot {
        let mut place = None;
        loop {
            match self.take(&mut place) {
                Ok(slot) => return slot,
                Err(Lack::Instance) => place = None,
                Err(Lack::Turn) => {}
            }
            match &place {
                Some(place) => _ = timeout(SLOW_POLL, place.ticket.notified()).await,
                None => sleep(SLOW_POLL).await,
            }
        }
    }

    fn take(&self, place: &mut Option<Place>) -> Result<Slot, Lack> {
        let Waiter { dispatcher, request, .. } = *self;
        let (catalog, now_ms) = (dispatcher.catalog.read(), dispatcher.clock.uptime_ms());
        let key = catalog.key(self.key).filter(|key| !key.is_suspended).ok_or(Lack::Instance)?;
        let tenant = catalog.tenants.get(&key.tenant).ok_or(Lack::Instance)?.clone();
        let model = catalog
            .models
            .get(&request.model)
            .filter(|model| model.is_offered_to(key, request.name()));
        let (model, caller) = (model.ok_or(Lack::Instance)?, Caller { key: key.clone(), tenant });
        let survey = Survey::new(&catalog, key, request, now_ms, |it| !it.health.has_failed());
        let traffic = &mut *lock(&model.traffic);
        let (spare, capacity) = (&mut traffic.spare, survey.capacity());
        spare.percent = dispatcher.config.batch_fill_percent;
        let mut usable = self.candidates(survey, traffic.times.p95_ms());
        let instance =
            |id| &catalog.instances.get(id).expect("candidates are in the catalog").instance;
        // After a crash, all lines of an instance are suspects. Together, they would all fail again with the guilty one.
        let is_suspect = self.attempts.is_suspect;
        usable.retain_mut(|it| {
            it.load = instance(it.id).occupied();
            spare.allowed(it, now_ms) > 0
                && !(is_suspect && instance(it.id).has_suspect.load(Relaxed))
        });
        if usable.is_empty() {
            return Err(Lack::Instance);
        }
        let tenant: Arc<str> = key.tenant.as_str().into();
        let slots = request.size.sequences().clamp(1, u32::MAX.into()) as u32;
        let claim = Claim {
            tenant: &tenant,
            weight: caller.limits().weight.into(),
            slots: slots.into(),
            ticket: place.as_ref().map(|place| &place.ticket),
            capacity,
            has_reservations: false,
        };
        let is_next = spare.turns.is_next(&claim, now_ms);
        let usable = usable.iter().filter(|it| is_next || it.has_one_tenant);
        let Some((chosen, loan)) = spare.lend(usable, slots, now_ms) else {
            if place.is_none()
                && let Some(ticket) =
                    spare.turns.join(&tenant, key.sites.is_empty() && !is_suspect, u64::MAX)
            {
                *place = Some(Place {
                    traffic: model.traffic.clone(),
                    class: Class::Batch,
                    tenant,
                    ticket,
                });
            }
            return Err(Lack::Turn);
        };
        let milli =
            u64::from(slots.min(chosen.concurrency)) * u64::from(chosen.concurrency) * 1_000;
        let weight_milli = milli / u64::from(spare.allowed(&chosen, now_ms).max(1));
        let (model, instance) = (model.clone(), instance(chosen.id).clone());
        dispatcher.metrics.remote_attempts.inc_by(chosen.is_remote.into());
        instance.has_suspect.fetch_or(is_suspect, Relaxed);
        let output = request.size.output_bound(instance.engine, None).min(USUAL_OUTPUT_TOKENS);
        let estimate = request.size.prompt_estimate().min(32_768) + output * u64::from(slots);
        spare.turns.record(&tenant, slots.into(), estimate);
        Ok(Slot {
            caller,
            model,
            instance,
            loan,
            weight_milli,
            tokens: estimate,
            estimate,
            slots,
            is_suspect,
        })
    }

    /// The instances that are likely to complete the line.
    fn candidates(&self, survey: Survey, expected_ms: u64) -> Vec<Candidate> {
        let (mut all, done_ms) = (survey.preferred, self.dispatcher.clock.unix_ms() + expected_ms);
        all.retain(|it| it.outlasts(done_ms));
        let is_untried = |it: &Candidate| !self.attempts.failed.contains(&it.id);
        if all.iter().any(is_untried) {
            all.retain(is_untried);
        }
        all
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let spare = &mut lock(&self.model.traffic).spare;
        self.instance.has_suspect.fetch_and(!self.is_suspect, Relaxed);
        spare.give_back(self.instance.id, &self.loan);
        spare.turns.finish(&self.caller.key.tenant, self.slots.into(), self.estimate, self.tokens);
    }
}

/// Stops the lines whose slots other gateways need, and never returns.
pub(super) async fn keep_reclaiming(catalog: &LiveCatalog, clock: &Clock) {
    loop {
        sleep(POLL).await;
        let (catalog, now_ms) = (catalog.read(), clock.uptime_ms());
        for model in catalog.models.values() {
            let traffic = &mut *lock(&model.traffic);
            for id in traffic.spare.sweep(now_ms) {
                let Some(it) = catalog.instances.get(id) else { continue };
                let load = it.instance.occupied();
                let instance =
                    Candidate { id, load, concurrency: it.row.concurrency, ..Default::default() };
                traffic.spare.reclaim(&instance, now_ms);
            }
        }
    }
}
