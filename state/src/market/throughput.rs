//! Reserved throughput: tokens per minute that gateways serve first, for an hourly fee. The fee counts against
//! the credit at each tick, and is written to a billing record once a day.
//!
//! A reservation does not start instances. It prevents changes that would lower its filler's minimum too far, and it
//! is free while the instances are missing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rowen_derive::Deserialize;
use serde::Serialize;

use super::{AccountEvent, Billed, DAY_MS, Fact, micros, tokens::MAX_PER_MINUTE};
use crate::{
    Absent, BuyerId, Cluster, Counted, Feature, FieldError, FillerSpec, FillerState, HOUR_MS,
    Liveness, NoSale, Node, Problem, Refusal,
    cluster::clip,
    jobs::spec::MAX_VALUE_MICROS,
    rules::{self, Unit},
};

const MAX_RESERVATIONS: usize = 4_096;

/// The throughput of one model that one buyer has reserved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throughput {
    /// The buyer.
    pub tenant: String,
    /// The model.
    pub model: String,
    /// The name of the filler that keeps the instances.
    pub filler: String,
    /// How many of the filler's minimum instances the reservation needs.
    pub instances: u32,
    /// The number of input and output tokens per minute.
    pub tokens_per_minute: u64,
    /// The fee per hour.
    pub hour_micros: u64,
    /// The end of the time that billing records cover. Apply sets it, and ignores what a command contains.
    pub billed_ms: u64,
}

/// The time for which throughput was reserved at one price.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ThroughputCharge {
    /// The model.
    pub model: String,
    /// The number of tokens per minute.
    pub tokens_per_minute: u64,
    /// The fee per hour.
    pub hour_micros: u64,
    /// The billed time.
    pub duration_ms: u64,
}

impl ThroughputCharge {
    /// The fee, rounded down.
    pub(super) fn micros(&self) -> i128 {
        micros(u128::from(self.duration_ms) * u128::from(self.hour_micros)) as i128
    }
}

impl Throughput {
    /// Whether instances with this spec can serve the reservation.
    pub fn is_served_by(&self, spec: &FillerSpec) -> bool {
        spec.serving.serve.as_ref().is_some_and(|serve| {
            serve.model == self.model && serve.tenant.as_ref().is_none_or(|own| *own == self.tenant)
        })
    }
}

impl super::Market {
    /// How many of a filler's instances serve reserved throughput.
    pub fn reserved_instances(&self, filler: &crate::Filler) -> u32 {
        self.throughput
            .iter()
            .filter(|one| one.filler == filler.spec.name)
            .map(|one| one.instances)
            .sum()
    }
}

impl Cluster {
    pub(crate) fn reserve_throughput(&mut self, new: &Throughput) -> Result<(), Refusal> {
        let buyer =
            self.buyer_named(&new.tenant).ok_or_else(|| Absent::Buyer(clip(new.tenant.clone())))?;
        let id = buyer.id;
        let is_replaced = |old: &Throughput| old.tenant == new.tenant && old.model == new.model;
        let others = || self.market.throughput.iter().filter(|old| !is_replaced(old));
        if new.tokens_per_minute > 0 {
            rules::range("tokens_per_minute", new.tokens_per_minute, 1, MAX_PER_MINUTE)?;
            rules::range("instances", new.instances.into(), 1, u32::MAX.into())?;
            rules::bounds("per_hour", Unit::MicroDollar, new.hour_micros, 0, MAX_VALUE_MICROS)?;
            if others().count() >= MAX_RESERVATIONS {
                return Err(Refusal::too_many(Counted::Prices, MAX_RESERVATIONS));
            }
            let filler = self.filler_named(&new.filler).filter(|filler| {
                filler.state == FillerState::Active && new.is_served_by(filler.settings())
            });
            let filler = filler.ok_or(FieldError::invalid("filler", Problem::DoesNotServeBuyer))?;
            let mut nodes = self.instances_of(filler).flat_map(crate::Allocation::nodes);
            if !self.rooms().guests().is_empty()
                && (self.rooms().own_nodes() == 0
                    || nodes.any(|id| self.nodes.get(id).is_some_and(Node::is_guest)))
            {
                return Err(FieldError::invalid("filler", Problem::RunsOnGuests).into());
            }
            // A revision on trial can replace the working one, or be rolled back to it.
            check_minimum(filler.settings(), &mut others().chain([new]))?;
            check_minimum(&filler.spec, &mut others().chain([new]))?;
            buyer.check_active()?;
            if new.hour_micros > 0 && buyer.left_micros() <= 0 && self.has(Feature::OneBalance) {
                return Err(NoSale::CreditUsed.into());
            }
        } else if others().count() == self.market.throughput.len() {
            return Err(FieldError::invalid("model", Problem::NoThroughputReserved).into());
        }
        let billed_ms = self.meta.now_ms;
        self.bill_throughput(billed_ms, is_replaced);
        let all = &mut Arc::make_mut(&mut self.market).throughput;
        all.retain(|old| !is_replaced(old));
        all.extend((new.tokens_per_minute > 0).then(|| Throughput { billed_ms, ..new.clone() }));
        self.derived.market_hash = self.market.hash(self.meta.version);
        self.accrue_fees([id].into());
        Ok(())
    }

    /// Counts the fees until now, and ends the reservations of buyers whose credit is used up.
    pub(crate) fn tick_fees(&mut self) {
        if !self.has(Feature::OneBalance) {
            return;
        }
        let paid = self.market.throughput.iter().filter(|one| one.hour_micros > 0);
        let before: BTreeMap<BuyerId, i128> = paid
            .filter_map(|one| self.buyer_named(&one.tenant))
            .map(|buyer| (buyer.id, buyer.left_micros()))
            .collect();
        self.accrue_fees(before.keys().copied().collect());
        for (id, before_micros) in before {
            let buyer = self.buyers.get(id).expect("buyers are never removed");
            let (left_micros, hour_micros) = (buyer.left_micros(), buyer.spending.fee_hour_micros);
            if left_micros <= 0 && hour_micros > 0 {
                // The last tick can be long ago, as after an outage.
                let unpaid_micros = (before_micros.min(0) - left_micros).max(0) as u128;
                let unpaid_ms = (unpaid_micros * u128::from(HOUR_MS)).div_ceil(hour_micros.into());
                self.end_unpaid_throughput(id, self.meta.now_ms.saturating_sub(unpaid_ms as u64));
            }
        }
    }

    /// Ends a buyer's reservations that have a fee, and bills them until `until_ms`.
    pub(crate) fn end_unpaid_throughput(&mut self, id: BuyerId, until_ms: u64) {
        for model in self.end_throughput(id, until_ms, |one| one.hour_micros > 0) {
            let fact = Fact::Account(AccountEvent::ThroughputEnded(model));
            self.write_fact(id, None, self.meta.now_ms, fact);
        }
    }

    /// Ends the selected reservations of a buyer, and returns their models.
    pub(crate) fn end_throughput(
        &mut self,
        id: BuyerId,
        until_ms: u64,
        selects: impl Fn(&Throughput) -> bool,
    ) -> Vec<String> {
        let tenant = self.buyers.get(id).expect("buyers are never removed").spec.tenant.clone();
        let ends = |one: &Throughput| one.tenant == tenant && selects(one);
        self.bill_throughput(until_ms, ends);
        let all = &mut Arc::make_mut(&mut self.market).throughput;
        let models = all.extract_if(.., |one| ends(one)).map(|one| one.model).collect();
        self.derived.market_hash = self.market.hash(self.meta.version);
        self.accrue_fees([id].into());
        models
    }

    /// Updates the fees in the [`super::Spending`] of these buyers.
    pub(crate) fn accrue_fees(&mut self, buyers: BTreeSet<BuyerId>) {
        if !self.has(Feature::OneBalance) {
            return;
        }
        let mut sums: BTreeMap<BuyerId, (u64, u64)> =
            buyers.into_iter().map(|id| (id, (0, 0))).collect();
        for one in self.market.throughput.iter() {
            let sum = self.buyer_named(&one.tenant).and_then(|buyer| sums.get_mut(&buyer.id));
            if let Some((hour_micros, accrued)) = sum.filter(|_| !self.is_fee_waived(&one.tenant)) {
                let ms = self.meta.now_ms.saturating_sub(one.billed_ms);
                *hour_micros += one.hour_micros;
                *accrued += micros(u128::from(ms) * u128::from(one.hour_micros)) as u64;
            }
        }
        for (id, new) in sums {
            let old = *self.buyers.get(id).expect("buyers are never removed").spending;
            if (old.fee_hour_micros, old.accrued_micros) != new {
                let spending = &mut self.buyers.get_mut(id).expect("looked up above").spending;
                (spending.fee_hour_micros, spending.accrued_micros) = new;
            }
        }
    }

    /// A reservation is free while its buyer, or all keys of its buyer, are suspended.
    fn is_fee_waived(&self, tenant: &str) -> bool {
        let mut keys = self.key_suspensions(tenant).peekable();
        self.check_buyer(tenant).is_err() || (keys.peek().is_some() && keys.all(|it| it))
    }

    /// Checks that a filler with this spec keeps the instances of its reservations.
    pub(crate) fn check_throughput(&self, spec: &FillerSpec) -> Result<(), FieldError> {
        check_minimum(spec, &mut self.market.throughput.iter())
    }

    /// Bills the selected reservations until now, and waives their fees from now until `until_ms`.
    pub(crate) fn skip_throughput_until(
        &mut self,
        until_ms: u64,
        selects: impl Fn(&Throughput) -> bool,
    ) {
        self.bill_throughput(self.meta.now_ms, &selects);
        for one in Arc::make_mut(&mut self.market).throughput.iter_mut().filter(|one| selects(one))
        {
            one.billed_ms = one.billed_ms.max(until_ms);
        }
        self.derived.market_hash = self.market.hash(self.meta.version);
    }

    /// Waives the fees of the reservations whose filler has fewer ready instances than they need together. Call it before
    /// the clock moves to `at_ms`. It decides for whole seconds, so that most entries do not visit the reservations.
    pub(crate) fn waive_missing_instances(&mut self, at_ms: u64) {
        let until_ms = at_ms.next_multiple_of(1_000);
        if until_ms <= self.meta.now_ms.next_multiple_of(1_000)
            || !self.has(Feature::UnservedThroughput)
        {
            return;
        }
        let mut needed: BTreeMap<&str, usize> = BTreeMap::new();
        for one in self.market.throughput.iter() {
            *needed.entry(&one.filler).or_default() += one.instances as usize;
        }
        let lacking: BTreeSet<String> = needed
            .into_iter()
            .filter(|(name, count)| !self.has_serving_instances(name, *count))
            .map(|(name, _)| name.to_owned())
            .collect();
        if !lacking.is_empty() {
            self.skip_throughput_until(until_ms, |one| lacking.contains(&one.filler));
        }
    }

    /// Whether gateways can send requests to at least `count` instances of a filler.
    fn has_serving_instances(&self, name: &str, count: usize) -> bool {
        let Some(filler) = self.filler_named(name) else { return false };
        let may_answer = |node: &Node| node.liveness == Liveness::Up || node.witnessing.is_awaited;
        let serving = self.instances_of(filler).filter(|one| {
            filler.lists(one, self.meta.now_ms)
                && one.nodes().filter_map(|id| self.nodes.get(id)).all(may_answer)
        });
        serving.take(count).count() == count
    }

    /// Bills the reservations of buyers with suspended keys until now. Call it before a change to the keys of `buyer`
    /// (`None`: of any buyer), because the keys determine whether the time so far is free.
    pub(crate) fn settle_suspended_throughput(&mut self, buyer: Option<&str>) {
        let tenants = self.market.throughput.iter().map(|one| &one.tenant);
        let affected: BTreeSet<String> = tenants
            .filter(|tenant| buyer.is_none_or(|buyer| buyer == *tenant))
            .filter(|tenant| self.key_suspensions(tenant).any(|is_suspended| is_suspended))
            .cloned()
            .collect();
        self.bill_throughput(self.meta.now_ms, |one| affected.contains(&one.tenant));
    }

    /// For each of the tenant's keys that is not revoked, whether a restore has suspended it.
    fn key_suspensions(&self, tenant: &str) -> impl Iterator<Item = bool> {
        let buyer = self.buyer_named(tenant).map(|buyer| buyer.id);
        let keys = buyer.into_iter().flat_map(|id| self.keys_of(id));
        keys.filter(|key| key.revoked_ms.is_none()).map(|key| key.is_suspended)
    }

    /// Writes the records of the selected reservations up to `until_ms`. No record spans midnight.
    pub(crate) fn bill_throughput(&mut self, until_ms: u64, selects: impl Fn(&Throughput) -> bool) {
        let mut changed = BTreeSet::new();
        for at in 0..self.market.throughput.len() {
            while let one = &self.market.throughput[at]
                && one.billed_ms < until_ms
                && selects(one)
            {
                let id = self.buyer_named(&one.tenant).expect("buyers are never removed").id;
                changed.insert(id);
                if self.is_fee_waived(&one.tenant) {
                    Arc::make_mut(&mut self.market).throughput[at].billed_ms = until_ms;
                    break;
                }
                let (from_ms, to_ms) =
                    (one.billed_ms, until_ms.min((one.billed_ms / DAY_MS + 1) * DAY_MS));
                let charge = ThroughputCharge {
                    model: one.model.clone(),
                    tokens_per_minute: one.tokens_per_minute,
                    hour_micros: one.hour_micros,
                    duration_ms: to_ms - from_ms,
                };
                let buyer = self.buyers.get_mut(id).expect("looked up above");
                buyer.owed_micros += charge.micros();
                buyer.ledger.priced_ms[Billed::Usage as usize] +=
                    u128::from(charge.duration_ms) * u128::from(charge.hour_micros);
                self.write_fact(id, None, to_ms, Fact::Throughput(Box::new(charge)));
                Arc::make_mut(&mut self.market).throughput[at].billed_ms = to_ms;
            }
        }
        if !changed.is_empty() {
            self.derived.market_hash = self.market.hash(self.meta.version);
            self.accrue_fees(changed);
        }
    }
}

fn check_minimum(
    spec: &FillerSpec,
    all: &mut dyn Iterator<Item = &Throughput>,
) -> Result<(), FieldError> {
    let own: Vec<&Throughput> = all.filter(|one| one.filler == spec.name).collect();
    let instances = own.iter().map(|one| u64::from(one.instances)).sum();
    if u64::from(spec.min_instances) >= instances && own.iter().all(|one| one.is_served_by(spec)) {
        return Ok(());
    }
    Err(FieldError::invalid("instances.min", Problem::ThroughputReserved { instances }))
}
