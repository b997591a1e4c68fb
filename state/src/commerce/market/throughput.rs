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

use crate::model::rate_limits::MAX_PER_MINUTE;
use crate::{
    Cluster,
    commerce::{
        Commerce,
        hosting::KeyState,
        market::{AccountEvent, Billed, Fact, Market, micros},
    },
    model::{
        BuyerId, Earlier, Feature, FieldError, Unit,
        reasons::{Absent, Counted, NoSale, Problem, Refusal},
        rules::{self, clip},
    },
    scheduler::{
        accounting::HOUR_MS,
        fillers::{Filler, FillerState},
        jobs::{
            FillerSpec,
            spec::{DAY_MS, MAX_VALUE_MICROS},
        },
        nodes::{Allocation, Liveness, Node},
        sites::{SiteTarget, SiteTargets},
    },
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

impl Market {
    /// How many of a filler's instances serve reserved throughput.
    pub fn reserved_instances(&self, filler: &Filler) -> u32 {
        self.throughput
            .iter()
            .filter(|one| one.filler == filler.spec.name)
            .map(|one| one.instances)
            .sum()
    }
}

impl Commerce {
    pub(crate) fn reserve_throughput(
        cluster: &mut Cluster,
        new: &Throughput,
    ) -> Result<(), Refusal> {
        let buyer = cluster
            .commerce
            .buyer_named(&new.tenant)
            .ok_or_else(|| Absent::Buyer(clip(new.tenant.clone())))?;
        let id = buyer.id;
        let is_replaced = |old: &Throughput| old.tenant == new.tenant && old.model == new.model;
        let others = || cluster.commerce.market.throughput.iter().filter(|old| !is_replaced(old));
        if new.tokens_per_minute > 0 {
            rules::range("tokens_per_minute", new.tokens_per_minute, 1, MAX_PER_MINUTE)?;
            rules::range("instances", new.instances.into(), 1, u32::MAX.into())?;
            rules::bounds("per_hour", Unit::MicroDollar, new.hour_micros, 0, MAX_VALUE_MICROS)?;
            if others().count() >= MAX_RESERVATIONS {
                return Err(Refusal::too_many(Counted::Prices, MAX_RESERVATIONS));
            }
            let filler = cluster.filler_named(&new.filler).filter(|filler| {
                filler.state == FillerState::Active && new.is_served_by(filler.settings())
            });
            let filler = filler.ok_or(FieldError::invalid("filler", Problem::DoesNotServeBuyer))?;
            let mut nodes = cluster.instances_of(filler).flat_map(Allocation::nodes);
            if !cluster.rooms().guests().is_empty()
                && (cluster.rooms().own_nodes() == 0
                    || nodes.any(|id| cluster.nodes.get(id).is_some_and(Node::is_guest)))
            {
                return Err(FieldError::invalid("filler", Problem::RunsOnGuests).into());
            }
            // A revision on trial can replace the working one, or be rolled back to it.
            check_minimum(filler.settings(), &mut others().chain([new]))?;
            check_minimum(&filler.spec, &mut others().chain([new]))?;
            buyer.check_active()?;
            if new.hour_micros > 0 && buyer.left_micros() <= 0 && cluster.has(Earlier::OneBalance) {
                return Err(NoSale::CreditUsed.into());
            }
        } else if others().count() == cluster.commerce.market.throughput.len() {
            return Err(FieldError::invalid("model", Problem::NoThroughputReserved).into());
        }
        let billed_ms = cluster.meta.now_ms;
        Self::bill_throughput(cluster, billed_ms, is_replaced);
        let all = &mut Arc::make_mut(&mut cluster.commerce.market).throughput;
        all.retain(|old| !is_replaced(old));
        all.extend((new.tokens_per_minute > 0).then(|| Throughput { billed_ms, ..new.clone() }));
        cluster.commerce.market_hash = cluster.commerce.market.hash(cluster.meta.version);
        Self::accrue_fees(cluster, [id].into());
        Ok(())
    }

    /// Counts the fees until now, and ends the reservations of buyers whose credit is used up.
    pub(crate) fn tick_fees(cluster: &mut Cluster) {
        if !cluster.has(Earlier::OneBalance) {
            return;
        }
        let paid = cluster.commerce.market.throughput.iter().filter(|one| one.hour_micros > 0);
        let before: BTreeMap<BuyerId, i128> = paid
            .filter_map(|one| cluster.commerce.buyer_named(&one.tenant))
            .map(|buyer| (buyer.id, buyer.left_micros()))
            .collect();
        Self::accrue_fees(cluster, before.keys().copied().collect());
        for (id, before_micros) in before {
            let buyer = cluster.commerce.buyers.get(id).expect("buyers are never removed");
            let (left_micros, hour_micros) = (buyer.left_micros(), buyer.spending.fee_hour_micros);
            if left_micros <= 0 && hour_micros > 0 {
                // The last tick can be long ago, as after an outage.
                let unpaid_micros = (before_micros.min(0) - left_micros).max(0) as u128;
                let unpaid_ms = (unpaid_micros * u128::from(HOUR_MS)).div_ceil(hour_micros.into());
                Self::end_unpaid_throughput(
                    cluster,
                    id,
                    cluster.meta.now_ms.saturating_sub(unpaid_ms as u64),
                );
            }
        }
    }

    /// Ends a buyer's reservations that have a fee, and bills them until `until_ms`.
    pub(crate) fn end_unpaid_throughput(cluster: &mut Cluster, id: BuyerId, until_ms: u64) {
        for model in Self::end_throughput(cluster, id, until_ms, |one| one.hour_micros > 0) {
            let fact = Fact::Account(AccountEvent::ThroughputEnded(model));
            Self::write_fact(cluster, id, None, cluster.meta.now_ms, fact);
        }
    }

    /// Ends the selected reservations of a buyer, and returns their models.
    pub(crate) fn end_throughput(
        cluster: &mut Cluster,
        id: BuyerId,
        until_ms: u64,
        selects: impl Fn(&Throughput) -> bool,
    ) -> Vec<String> {
        let tenant =
            cluster.commerce.buyers.get(id).expect("buyers are never removed").spec.tenant.clone();
        let ends = |one: &Throughput| one.tenant == tenant && selects(one);
        Self::bill_throughput(cluster, until_ms, ends);
        let all = &mut Arc::make_mut(&mut cluster.commerce.market).throughput;
        let models = all.extract_if(.., |one| ends(one)).map(|one| one.model).collect();
        cluster.commerce.market_hash = cluster.commerce.market.hash(cluster.meta.version);
        Self::accrue_fees(cluster, [id].into());
        models
    }

    /// Updates the fees in the [`crate::commerce::market::Spending`] of these buyers.
    pub(crate) fn accrue_fees(cluster: &mut Cluster, buyers: BTreeSet<BuyerId>) {
        if !cluster.has(Earlier::OneBalance) {
            return;
        }
        let mut sums: BTreeMap<BuyerId, (u64, u64)> =
            buyers.into_iter().map(|id| (id, (0, 0))).collect();
        for one in cluster.commerce.market.throughput.iter() {
            let sum =
                cluster.commerce.buyer_named(&one.tenant).and_then(|buyer| sums.get_mut(&buyer.id));
            if let Some((hour_micros, accrued)) =
                sum.filter(|_| !cluster.commerce.is_fee_waived(&one.tenant))
            {
                let ms = cluster.meta.now_ms.saturating_sub(one.billed_ms);
                *hour_micros += one.hour_micros;
                *accrued += micros(u128::from(ms) * u128::from(one.hour_micros)) as u64;
            }
        }
        for (id, new) in sums {
            let old = *cluster.commerce.buyers.get(id).expect("buyers are never removed").spending;
            if (old.fee_hour_micros, old.accrued_micros) != new {
                let spending =
                    &mut cluster.commerce.buyers.get_mut(id).expect("looked up above").spending;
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
        cluster: &mut Cluster,
        until_ms: u64,
        selects: impl Fn(&Throughput) -> bool,
    ) {
        Self::bill_throughput(cluster, cluster.meta.now_ms, &selects);
        for one in Arc::make_mut(&mut cluster.commerce.market)
            .throughput
            .iter_mut()
            .filter(|one| selects(one))
        {
            one.billed_ms = one.billed_ms.max(until_ms);
        }
        cluster.commerce.market_hash = cluster.commerce.market.hash(cluster.meta.version);
    }

    /// Waives the fees of the reservations whose filler has fewer ready instances than they need together. Call it before
    /// the clock moves to `at_ms`. It decides for whole seconds, so that most entries do not visit the reservations.
    pub(crate) fn waive_missing_instances(cluster: &mut Cluster, at_ms: u64) {
        let until_ms = at_ms.next_multiple_of(1_000);
        if until_ms <= cluster.meta.now_ms.next_multiple_of(1_000)
            || !cluster.has(Feature::UnservedThroughput)
        {
            return;
        }
        let mut needed: BTreeMap<&str, usize> = BTreeMap::new();
        for one in cluster.commerce.market.throughput.iter() {
            *needed.entry(&one.filler).or_default() += one.instances as usize;
        }
        let lacking: BTreeSet<String> = needed
            .into_iter()
            .filter(|(name, count)| !Self::has_serving_instances(cluster, name, *count))
            .map(|(name, _)| name.to_owned())
            .collect();
        if !lacking.is_empty() {
            Self::skip_throughput_until(cluster, until_ms, |one| lacking.contains(&one.filler));
        }
    }

    /// Whether gateways can send requests to at least `count` instances of a filler.
    fn has_serving_instances(view: &Cluster, name: &str, count: usize) -> bool {
        let Some(filler) = view.filler_named(name) else { return false };
        let may_answer = |node: &Node| node.liveness == Liveness::Up || node.witnessing.is_awaited;
        let serving = view.instances_of(filler).filter(|one| {
            filler.lists(one, view.meta.now_ms)
                && one.nodes().filter_map(|id| view.nodes.get(id)).all(may_answer)
        });
        serving.take(count).count() == count
    }

    /// Bills the reservations of buyers with suspended keys until now. Call it before a change to the keys of `buyer`
    /// (`None`: of any buyer), because the keys determine whether the time so far is free.
    pub(crate) fn settle_suspended_throughput(cluster: &mut Cluster, buyer: Option<&str>) {
        let tenants = cluster.commerce.market.throughput.iter().map(|one| &one.tenant);
        let affected: BTreeSet<String> = tenants
            .filter(|tenant| buyer.is_none_or(|buyer| buyer == *tenant))
            .filter(|tenant| {
                cluster.commerce.key_suspensions(tenant).any(|is_suspended| is_suspended)
            })
            .cloned()
            .collect();
        Self::bill_throughput(cluster, cluster.meta.now_ms, |one| affected.contains(&one.tenant));
    }

    /// For each of the tenant's keys that is not revoked, whether a restore has suspended it.
    fn key_suspensions(&self, tenant: &str) -> impl Iterator<Item = bool> {
        let buyer = self.buyer_named(tenant).map(|buyer| buyer.id);
        let keys = buyer.into_iter().flat_map(|id| self.keys_of(id));
        keys.filter(|key| key.revoked_ms.is_none()).map(|key| key.is_suspended)
    }

    /// Writes the records of the selected reservations up to `until_ms`. No record spans midnight.
    pub(crate) fn bill_throughput(
        cluster: &mut Cluster,
        until_ms: u64,
        selects: impl Fn(&Throughput) -> bool,
    ) {
        let mut changed = BTreeSet::new();
        for at in 0..cluster.commerce.market.throughput.len() {
            while let one = &cluster.commerce.market.throughput[at]
                && one.billed_ms < until_ms
                && selects(one)
            {
                let id =
                    cluster.commerce.buyer_named(&one.tenant).expect("buyers are never removed").id;
                changed.insert(id);
                if cluster.commerce.is_fee_waived(&one.tenant) {
                    Arc::make_mut(&mut cluster.commerce.market).throughput[at].billed_ms = until_ms;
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
                let buyer = cluster.commerce.buyers.get_mut(id).expect("looked up above");
                buyer.owed_micros += charge.micros();
                buyer.ledger.priced_ms[Billed::Usage as usize] +=
                    u128::from(charge.duration_ms) * u128::from(charge.hour_micros);
                Self::write_fact(cluster, id, None, to_ms, Fact::Throughput(Box::new(charge)));
                Arc::make_mut(&mut cluster.commerce.market).throughput[at].billed_ms = to_ms;
            }
        }
        if !changed.is_empty() {
            cluster.commerce.market_hash = cluster.commerce.market.hash(cluster.meta.version);
            Self::accrue_fees(cluster, changed);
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

impl Commerce {
    /// Where the buyers of a filler's reserved throughput need it: in a site that all their limited keys allow, or else
    /// in one that any of them allows.
    pub fn reserved_sites(view: &Cluster, filler: &Filler) -> SiteTargets {
        let mut all = BTreeMap::<Vec<String>, u32>::new();
        for one in
            view.commerce.market.throughput.iter().filter(|one| one.filler == filler.spec.name)
        {
            let keys = view
                .commerce
                .buyer_named(&one.tenant)
                .into_iter()
                .flat_map(|buyer| view.commerce.keys_of(buyer.id));
            let keys: Vec<_> = keys
                .filter(|key| {
                    !key.sites.is_empty()
                        && key.state(view.now_ms()) == KeyState::Active
                        && (key.models.is_empty() || key.models.contains(&one.model))
                })
                .collect();
            let any: BTreeSet<&String> = keys.iter().flat_map(|key| &key.sites).collect();
            let (common, others): (Vec<_>, Vec<_>) = any
                .into_iter()
                .cloned()
                .partition(|site| keys.iter().all(|key| key.sites.contains(site)));
            if !keys.is_empty() {
                *all.entry(if common.is_empty() { others } else { common }).or_default() +=
                    one.instances;
            }
        }
        let all = all.into_iter().map(|(sites, instances)| SiteTarget {
            sites,
            is_required: true,
            instances,
        });
        SiteTargets { all: all.collect(), anywhere: 0 }
    }
}
