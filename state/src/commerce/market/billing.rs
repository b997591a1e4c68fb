//! Billing records: the events of each lease, and the billed GPU time and tokens. Records start as rows in the state,
//! and `store.rs` later moves the token records to the billing store. Retention is based on time.

use std::ops::Range;

use rowen_derive::Deserialize;
use rowen_planted::{Bug, planted};
use serde::Serialize;
use serde_json::json;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{
            BuyerStatus, Labels, LeasePhase, Remittance, ThroughputCharge, TokenSum, micros,
            tier_name, tokens::PICOS_PER_MICRO,
        },
    },
    model::{
        BuyerId, LeaseId, LeaseKind, Since,
        months::{month_end_ms, time},
    },
};

/// The billing category of GPU time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Billed {
    /// Time in a window of a lease.
    Usage,
    /// Time in a window of a reserved lease that the buyer has given up.
    Shortfall,
    /// The part of the usage in which GPUs were not in service. It is taken off the invoice.
    Credit,
}

impl Billed {
    /// The word used on invoices and in exports.
    pub fn as_str(self) -> &'static str {
        match self {
            Billed::Usage => "usage",
            Billed::Shortfall => "shortfall",
            Billed::Credit => "credit",
        }
    }
}

/// Exact sums of billing records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    /// GPU-milliseconds times their prices, in the order of [`Billed`].
    pub priced_ms: [u128; 3],
    /// All corrections.
    pub corrected_micros: i128,
    /// The cost of tokens, in trillionths of a dollar.
    pub token_picos: Since<4, u128>,
}

impl Ledger {
    /// All that was billed. An invoice rounds each of its rows, so the invoices may differ by a micro-dollar a row.
    pub fn micros(&self) -> i128 {
        let [usage, shortfall, credit] = self.priced_ms.map(|priced_ms| micros(priced_ms) as i128);
        usage + shortfall - credit
            + self.corrected_micros
            + (*self.token_picos / PICOS_PER_MICRO) as i128
    }
}

/// The content of a billing record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fact {
    /// A lease was bought, or made longer.
    Bought {
        /// The kind of the lease.
        kind: LeaseKind,
        /// The GPU model.
        model: String,
        /// How many GPUs.
        gpus: u32,
        /// The price of the purchased time.
        amount_micros: u64,
        /// The buyer's texts.
        labels: Box<Labels>,
    },
    /// A window has opened.
    Start,
    /// A window has closed, or the lease was ended.
    End,
    /// The number of promised GPUs that are out of service from now on. 0 ends the breach.
    Breach(u32),
    /// Billed GPU time, all within one month.
    Time {
        /// The billing category.
        billed: Billed,
        /// When it begins. It ends at the time of the record.
        from_ms: u64,
        /// The GPU-milliseconds in that span that have this price.
        gpu_ms: u64,
        /// The price of a GPU-hour in the price book.
        list_micros: u64,
        /// The price after the discount.
        price_micros: u64,
    },
    /// The GPU time of jobs that are billed by the GPU-hour, all within one day.
    JobTime {
        /// The GPU model.
        model: String,
        /// When it begins. It ends at the time of the record.
        from_ms: u64,
        /// The GPU-milliseconds in that span that have this price.
        gpu_ms: u64,
        /// The price of a GPU-hour.
        price_micros: u64,
    },
    /// An operator's correction of the invoice, with its reason.
    Correction(i64, String),
    /// A payment from the buyer.
    Payment(i64, String),
    /// A job has reclaimed nodes of a spot lease.
    Reclaim {
        /// The GPUs that the buyer loses.
        gpus: u32,
        /// When the buyer loses them.
        end_ms: u64,
        /// If the lease shrinks: the new lease that has these nodes until then.
        part: Option<LeaseId>,
    },
    /// The buyer's credit has become low.
    LowCredit {
        /// The remaining credit.
        left_micros: u64,
    },
    /// An API key has used a hosted model.
    Tokens(Box<TokenSum>),
    /// Throughput was reserved until the time of the record. All of the time lies in one day.
    Throughput(Box<ThroughputCharge>),
    /// A payment or a refund that has a reference.
    Remittance(Box<Remittance>),
    /// The buyer's account has changed.
    Account(AccountEvent),
}

/// A change of a buyer's account that the buyer has not requested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountEvent {
    /// An operator has changed the status.
    Status(BuyerStatus),
    /// The reserved throughput of this model has ended with the credit.
    ThroughputEnded(String),
}

impl Fact {
    /// Whether the operator's hook receives it.
    pub fn is_lease_event(&self) -> bool {
        matches!(
            self,
            Fact::Start
                | Fact::End
                | Fact::Breach(_)
                | Fact::Reclaim { .. }
                | Fact::LowCredit { .. }
                | Fact::Account(_)
        )
    }
}

/// A billing record. It never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BillingRecord {
    /// Its number among all records, from 1.
    pub number: u64,
    /// The incarnation of the cluster that wrote it.
    pub incarnation: u64,
    /// When it happened, unix time.
    pub at_ms: u64,
    /// The buyer.
    pub buyer: BuyerId,
    /// The lease. `None` for corrections, payments, tokens and the time of jobs.
    pub lease: Option<LeaseId>,
    /// The content.
    pub fact: Fact,
}

impl BillingRecord {
    /// The time that decides on which invoice it is.
    pub fn counts_ms(&self) -> u64 {
        match &self.fact {
            Fact::Time { from_ms, .. } | Fact::JobTime { from_ms, .. } => *from_ms,
            Fact::Tokens(sum) => sum.from_ms,
            Fact::Throughput(charge) => self.at_ms.saturating_sub(charge.duration_ms),
            _ => self.at_ms,
        }
    }

    /// The record as one line of JSON in the format of CloudEvents 1.0.
    pub fn event(&self, tenant: &str) -> String {
        let (kind, mut data) = match &self.fact {
            Fact::Bought { kind, model, gpus, amount_micros, labels } => {
                let data = json!({
                    "kind": kind.as_str(), "gpu_model": model, "gpus": gpus, "amount_micros": amount_micros,
                    "name": labels.name, "tags": labels.tags,
                });
                ("bought", data)
            }
            Fact::Reclaim { gpus, end_ms, part } => (
                "reclaim",
                json!({ "gpus": gpus, "ends": time(*end_ms).to_string(), "part": part.map(|id| id.0) }),
            ),
            Fact::LowCredit { left_micros } => {
                ("low_credit", json!({ "left_micros": left_micros }))
            }
            Fact::Account(AccountEvent::Status(status)) => {
                ("status", json!({ "status": status.as_str() }))
            }
            Fact::Account(AccountEvent::ThroughputEnded(model)) => {
                ("throughput_ended", json!({ "model": model }))
            }
            Fact::Start => ("start", json!({})),
            Fact::End => ("end", json!({})),
            Fact::Breach(gpus) => ("breach", json!({ "missing_gpus": gpus })),
            Fact::Time { billed, from_ms, gpu_ms, list_micros, price_micros } => {
                let data = json!({
                    "from": time(*from_ms).to_string(), "to": time(self.at_ms).to_string(), "gpu_ms": gpu_ms,
                    "list_micros": list_micros, "price_micros": price_micros,
                });
                (billed.as_str(), data)
            }
            Fact::JobTime { model, from_ms, gpu_ms, price_micros } => {
                let data = json!({
                    "from": time(*from_ms).to_string(), "to": time(self.at_ms).to_string(), "gpu_ms": gpu_ms,
                    "list_micros": price_micros, "price_micros": price_micros, "gpu_model": model,
                });
                (Billed::Usage.as_str(), data)
            }
            Fact::Tokens(sum) => {
                let TokenSum {
                    from_ms,
                    model,
                    key,
                    key_name,
                    is_flex,
                    counts,
                    list,
                    price,
                    is_batch,
                } = &**sum;
                let data = json!({
                    "from": time(*from_ms).to_string(), "to": time(self.at_ms).to_string(), "model": model,
                    "key": key, "key_name": key_name, "tier": tier_name(*is_flex, **is_batch),
                    "requests": counts.requests,
                    "input_tokens": counts.input_tokens, "cached_tokens": counts.cached_tokens,
                    "output_tokens": counts.output_tokens, "list_input_micros": list.input_micros,
                    "list_cached_micros": list.cached_micros, "list_output_micros": list.output_micros,
                    "input_micros": price.input_micros, "cached_micros": price.cached_micros,
                    "output_micros": price.output_micros,
                });
                ("tokens", data)
            }
            Fact::Throughput(charge) => {
                let data = json!({
                    "from": time(self.counts_ms()).to_string(), "to": time(self.at_ms).to_string(),
                    "model": charge.model, "tokens_per_minute": charge.tokens_per_minute,
                    "hour_micros": charge.hour_micros, "duration_ms": charge.duration_ms,
                });
                ("throughput", data)
            }
            Fact::Correction(micros, reason) => {
                ("correction", json!({ "amount_micros": micros, "reason": reason }))
            }
            Fact::Payment(micros, reason) => {
                ("payment", json!({ "amount_micros": micros, "reason": reason }))
            }
            Fact::Remittance(one) => {
                let data = json!({
                    "amount_micros": one.micros, "reason": one.reason, "reference": one.reference, "refunds": one.refunds,
                });
                ("payment", data)
            }
        };
        data["record"] = self.number.into();
        data["lease"] = self.lease.map(|id| id.0).into();
        let event = json!({
            "specversion": "1.0",
            "id": format!("{}-{}", self.incarnation, self.number),
            "source": "/rowen/billing",
            "type": format!("rowen.billing.{kind}"),
            "subject": tenant,
            "time": time(self.counts_ms()).to_string(),
            "datacontenttype": "application/json",
            "data": data,
        });
        event.to_string()
    }
}

impl Commerce {
    /// The billing records in the state with numbers above `after`, in that order: those of one buyer, or all.
    ///
    /// Token records that have moved to the billing store are not included. See [`Cluster::billing_page`].
    pub fn billing(
        &self,
        buyer: Option<BuyerId>,
        after: u64,
    ) -> Box<dyn Iterator<Item = &BillingRecord> + '_> {
        let first = after.saturating_add(1);
        let Some(buyer) = buyer else { return Box::new(self.billing.values_from(first)) };
        let numbers = self.listed.billing.by_buyer.range((buyer, first)..=(buyer, u64::MAX));
        Box::new(numbers.filter_map(|(_, number)| self.billing.get(*number)))
    }

    /// A buyer's records in the state whose [`BillingRecord::counts_ms`] is in `span`, ordered by number.
    pub(super) fn billing_during(&self, buyer: BuyerId, span: Range<u64>) -> Vec<&BillingRecord> {
        let index = &self.listed.billing.by_time;
        let found = index.range((buyer, span.start, 0)..(buyer, span.end, 0));
        let mut records: Vec<_> = found.filter_map(|(.., at)| self.billing.get(*at)).collect();
        records.sort_unstable_by_key(|record| record.number);
        records
    }

    /// The last purchase or extension of a record's lease before that record.
    pub(super) fn purchase_before(&self, record: &BillingRecord) -> Option<&Fact> {
        let index = &self.listed.billing.purchases;
        let (lease, number) = index.get_prev(&(record.lease, record.number))?;
        self.billing.get(*number).filter(|_| *lease == record.lease).map(|bought| &bought.fact)
    }

    pub(crate) fn write_fact(
        cluster: &mut Cluster,
        buyer: BuyerId,
        lease: Option<LeaseId>,
        at_ms: u64,
        fact: Fact,
    ) {
        cluster.meta.last_billing += 1;
        let (number, incarnation) = (cluster.meta.last_billing, cluster.meta.incarnation);
        let record = BillingRecord { number, incarnation, at_ms, buyer, lease, fact };
        cluster.commerce.listed.billing.add(&record);
        cluster.commerce.billing.insert(number, record);
    }

    pub(super) fn remove_record(&mut self, number: u64) -> BillingRecord {
        let record = self.billing.remove(number).expect("the caller looked it up");
        self.listed.billing.remove(&record);
        record
    }

    /// Writes a record about a lease that is true from now on.
    pub(crate) fn note_lease(cluster: &mut Cluster, id: LeaseId, fact: Fact) {
        let buyer = cluster.commerce.leases.get(id).expect("the caller looked it up").buyer;
        Self::write_fact(cluster, buyer, Some(id), cluster.meta.now_ms, fact);
    }

    /// Bills the time of a lease until now. This has to be done before its phase or its sound GPUs change.
    pub(crate) fn bill(cluster: &mut Cluster, id: LeaseId) {
        let now_ms = cluster.meta.now_ms;
        loop {
            let lease = cluster.commerce.leases.get(id).expect("the caller looked it up");
            let from_ms = lease.billed_ms;
            if from_ms >= now_ms || lease.phase == LeasePhase::Over {
                return;
            }
            let at = lease.tariffs.partition_point(|(since_ms, _)| *since_ms <= from_ms);
            let changes_ms = lease.tariffs.get(at).map_or(u64::MAX, |(since_ms, _)| *since_ms);
            let to_ms = now_ms.min(month_end_ms(from_ms)).min(changes_ms);
            let again_ms = if planted(Bug::MinuteBilledTwice) { 60_000 } else { 0 };
            let spans = || lease.windows.within(from_ms.saturating_sub(again_ms), to_ms);
            let split = lease.tariffs[at - 1].1.split(spans());
            let span = spans()
                .reduce(|(first_ms, _), (_, last_ms)| (first_ms, last_ms))
                .unwrap_or_default();
            // A window that passes before the lease is open, as when the control plane is away, is credited whole.
            let served = if lease.phase.serves() || lease.opens_in_time(now_ms) {
                lease.sound_gpus
            } else {
                0
            };
            let parts = match lease.phase {
                LeasePhase::Owed => [(Billed::Shortfall, lease.gpus), (Billed::Credit, 0)],
                _ => [(Billed::Usage, lease.gpus), (Billed::Credit, lease.gpus - served)],
            };
            for (billed, gpus) in parts.into_iter().filter(|(_, gpus)| *gpus > 0) {
                for (prices, ms) in &split {
                    Self::bill_time(cluster, id, billed, span, u64::from(gpus) * ms, *prices);
                }
            }
            cluster.commerce.leases.get_mut(id).expect("looked up above").billed_ms = to_ms;
        }
    }

    fn bill_time(
        cluster: &mut Cluster,
        id: LeaseId,
        billed: Billed,
        (from_ms, to_ms): (u64, u64),
        gpu_ms: u64,
        (list_micros, price_micros): (u64, u64),
    ) {
        let priced_ms = u128::from(gpu_ms) * u128::from(price_micros);
        let lease = cluster.commerce.leases.get_mut(id).expect("the caller looked it up");
        lease.ledger.priced_ms[billed as usize] += priced_ms;
        let buyer = lease.buyer;
        cluster
            .commerce
            .buyers
            .get_mut(buyer)
            .expect("buyers are never removed")
            .ledger
            .priced_ms[billed as usize] += priced_ms;
        Self::write_fact(
            cluster,
            buyer,
            Some(id),
            to_ms,
            Fact::Time { billed, from_ms, gpu_ms, list_micros, price_micros },
        );
    }

    /// Removes the billing records that are older than the rules keep them.
    pub(crate) fn forget_billing(cluster: &mut Cluster) {
        let old = cluster
            .commerce
            .billing
            .values()
            .take_while(|record| Self::is_expired(cluster, record.at_ms));
        for number in old.map(|record| record.number).collect::<Vec<_>>() {
            cluster.commerce.remove_record(number);
        }
        Self::forget_segments(cluster);
    }

    /// Whether a record that was written at `at_ms` is older than the retention period.
    pub(super) fn is_expired(view: &Cluster, at_ms: u64) -> bool {
        at_ms + view.commerce.market.rules.keep_ms < view.meta.now_ms
    }
}
