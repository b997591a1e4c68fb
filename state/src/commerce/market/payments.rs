//! Payments that have a reference, and their refunds. The reference makes a repeated payment count once.
//!
//! The billing records are the only stored data, so a reference is remembered for as long as its record is kept.

use imbl::{OrdMap, OrdSet};
use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{Adjustment, BillingRecord, Buyer, Fact, line},
    },
    model::{
        BuyerId, FieldError, Reply,
        reasons::{Absent, Problem, Refusal},
        rules::{self, clip},
    },
    scheduler::jobs::spec::DAY_MS,
};

const REFERENCE_BYTES: usize = 128;
/// The most refunds of one buyer that wait for an operator, and how long each waits.
const REFERRED: usize = 16;
const REFERRED_MS: u64 = 30 * DAY_MS;

/// A payment or a refund with a reference.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remittance {
    /// The amount, which is negative for a refund.
    pub micros: i64,
    /// The text on the invoice.
    pub reason: String,
    /// The payment processor's ID, which is unique among the buyer's payments and refunds.
    pub reference: String,
    /// The reference of the payment that it refunds. With a positive amount: of the failed refund that it reverses.
    pub refunds: Option<String>,
    /// The name and the daily cap of the token that records it. `None`: an operator does.
    pub cap: Option<(String, u64)>,
}

impl Remittance {
    /// Records it for a buyer. The reply is 1, or 0 if it was recorded before.
    pub(crate) fn apply(&self, tenant: &str, cluster: &mut Cluster) -> Result<Reply, Refusal> {
        self.validate()?;
        let buyer =
            cluster.commerce.buyer_named(tenant).ok_or(Absent::Buyer(clip(tenant.into())))?.id;
        let index = &cluster.commerce.listed.billing.payments;
        let find = |reference: &str| Remittance::find(cluster, buyer, reference);
        if let Some(old) = find(&self.reference) {
            return match (old.micros, &old.refunds) == (self.micros, &self.refunds) {
                true => Ok(Reply::Count(0)),
                false => Err(Refusal::ReferenceUsed { micros: old.micros }),
            };
        }
        if let Some(reference) = &self.refunds {
            let old = find(reference);
            if self.micros > 0 && old.is_some_and(|old| old.micros > 0) {
                return Err(FieldError::invalid("amount", Problem::PositiveRefund).into());
            }
            let old = old.filter(|old| self.can_undo(old));
            let old = old.ok_or_else(|| Absent::Payment(reference.clone()))?;
            let left_micros = old.net_micros(buyer, cluster);
            if self.micros.unsigned_abs() > left_micros {
                return Err(Refusal::RefundTooLarge { left_micros });
            }
        } else if let Some((token, cap_micros)) = &self.cap {
            let taken = index.taken.get(&(token.clone(), cluster.now_ms() / DAY_MS)).unwrap_or(&0);
            let left_micros = cap_micros.saturating_sub(*taken);
            if self.micros.unsigned_abs() > left_micros {
                return Err(Refusal::DailyCap { left_micros });
            }
        }
        Commerce::book_payment(
            cluster,
            buyer,
            self.micros,
            Fact::Remittance(Box::new(self.clone())),
        );
        Ok(Reply::Count(1))
    }

    /// Whether it is a new and valid refund that its token may not record, but an operator may.
    pub fn needs_operator(&self, tenant: &str, cluster: &Cluster) -> bool {
        let Some(buyer) = cluster.commerce.buyer_named(tenant).map(|buyer| buyer.id) else {
            return false;
        };
        let old = self.refunds.as_ref().and_then(|old| Remittance::find(cluster, buyer, old));
        self.validate().is_ok()
            && Remittance::find(cluster, buyer, &self.reference).is_none()
            && old.is_some_and(|old| {
                !self.can_undo(old)
                    && Remittance { cap: None, ..self.clone() }.can_undo(old)
                    && self.micros.unsigned_abs() <= old.net_micros(buyer, cluster)
            })
    }

    /// Keeps it for an operator, if it needs one.
    pub(crate) fn refer(&self, tenant: &str, cluster: &mut Cluster) {
        let Some(buyer) = cluster.commerce.buyer_named(tenant) else { return };
        let mut waiting: Vec<_> = buyer.open_referrals(cluster).cloned().collect();
        let is_new = waiting.iter().all(|(_, one)| one.reference != self.reference);
        if is_new && waiting.len() < REFERRED && self.needs_operator(tenant, cluster) {
            waiting.push((cluster.now_ms(), self.clone()));
            let id = buyer.id;
            *cluster.commerce.buyers.get_mut(id).expect("looked up above").referred = waiting;
        }
    }

    /// An earlier reference of the buyer that differs from this one only in letter case.
    pub fn similar_reference<'c>(&self, tenant: &str, cluster: &'c Cluster) -> Option<&'c str> {
        let buyer = cluster.commerce.buyer_named(tenant)?.id;
        let all = cluster.commerce.listed.billing.payments.numbers.range((buyer, String::new())..);
        let mut own = all.take_while(|(key, _)| key.0 == buyer).map(|(key, _)| key.1.as_str());
        own.find(|old| *old != self.reference && old.eq_ignore_ascii_case(&self.reference))
    }

    fn find<'c>(cluster: &'c Cluster, buyer: BuyerId, reference: &str) -> Option<&'c Remittance> {
        let index = &cluster.commerce.listed.billing.payments;
        cluster
            .commerce
            .billing
            .get(*index.numbers.get(&(buyer, reference.to_owned()))?)?
            .fact
            .remittance()
    }

    /// A refund undoes a payment, and a reversal undoes a refund. A token cannot undo what an operator has recorded.
    fn can_undo(&self, old: &Remittance) -> bool {
        let is_payment = old.micros > 0 && old.refunds.is_none();
        let fits = if self.micros < 0 { is_payment } else { old.micros < 0 };
        fits && (self.cap.is_none() || old.cap.is_some())
    }

    /// The size of the part that has not been undone.
    fn net_micros(&self, buyer: BuyerId, cluster: &Cluster) -> u64 {
        let key = |number: u64| (buyer, self.reference.clone(), number);
        let numbers = cluster.commerce.listed.billing.payments.undone.range(key(0)..=key(u64::MAX));
        // A reference is forgotten with its record, and can then be used again, so older records are not its own.
        let own =
            cluster.commerce.listed.billing.payments.numbers.get(&(buyer, self.reference.clone()));
        numbers
            .filter(|(_, _, number)| Some(number) > own)
            .filter_map(|(_, _, number)| cluster.commerce.billing.get(*number)?.fact.remittance())
            .fold(self.micros.unsigned_abs(), |left, one| {
                left.saturating_sub(one.net_micros(buyer, cluster))
            })
    }

    fn validate(&self) -> Result<(), FieldError> {
        Adjustment::check(self.micros, &self.reason)?;
        for (field, text) in
            [("reference", Some(&self.reference)), ("refunds", self.refunds.as_ref())]
        {
            let Some(text) = text else { continue };
            line(field, text, REFERENCE_BYTES)?;
            rules::range(field, text.len() as u64, 1, REFERENCE_BYTES as u64)?;
        }
        if self.micros < 0 && self.refunds.is_none() && self.cap.is_some() {
            return Err(FieldError::invalid("refunds", Problem::RefundWithoutPayment));
        }
        Ok(())
    }
}

impl Buyer {
    /// The entries of [`Buyer::referred`] that are neither recorded nor expired.
    pub fn open_referrals(&self, cluster: &Cluster) -> impl Iterator<Item = &(u64, Remittance)> {
        self.referred.iter().filter(|(at_ms, one)| {
            cluster.now_ms() < at_ms + REFERRED_MS && one.needs_operator(&self.spec.tenant, cluster)
        })
    }
}

impl Fact {
    fn remittance(&self) -> Option<&Remittance> {
        if let Fact::Remittance(remittance) = self { Some(remittance) } else { None }
    }
}

/// The index of the records with a [`Remittance`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PaymentIndex {
    /// The number of the record that has a buyer's reference.
    numbers: OrdMap<(BuyerId, String), u64>,
    /// The numbers of the records that refund or reverse a reference.
    undone: OrdSet<(BuyerId, String, u64)>,
    /// The sum of the payments that a token has recorded on a day. Refunds do not lower it.
    taken: OrdMap<(String, u64), u64>,
}

impl PaymentIndex {
    pub(super) fn add(&mut self, record: &BillingRecord) {
        let Some(one) = record.fact.remittance() else { return };
        self.numbers.insert((record.buyer, one.reference.clone()), record.number);
        match &one.refunds {
            Some(old) => _ = self.undone.insert((record.buyer, old.clone(), record.number)),
            None => self.sum(record, one, u64::wrapping_add),
        }
    }

    pub(super) fn remove(&mut self, record: &BillingRecord) {
        let Some(one) = record.fact.remittance() else { return };
        self.numbers.remove(&(record.buyer, one.reference.clone()));
        match &one.refunds {
            Some(old) => _ = self.undone.remove(&(record.buyer, old.clone(), record.number)),
            None => self.sum(record, one, u64::wrapping_sub),
        }
    }

    fn sum(&mut self, record: &BillingRecord, one: &Remittance, change: fn(u64, u64) -> u64) {
        let Some((token, _)) = &one.cap else { return };
        let key = (token.clone(), record.at_ms / DAY_MS);
        match change(self.taken.get(&key).copied().unwrap_or(0), one.micros.unsigned_abs()) {
            0 => self.taken.remove(&key),
            sum => self.taken.insert(key, sum),
        };
    }
}
