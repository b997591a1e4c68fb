//! Payments that have a reference, and their refunds. The reference makes a repeated payment count once.
//!
//! The billing records are the only stored data, so a reference is remembered for as long as its record is kept.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{Adjustment, BillingRecord, Fact, line};
use crate::{
    Absent, BuyerId, Cluster, FieldError, Problem, Refusal, Reply, cluster::clip,
    jobs::spec::DAY_MS, rules,
};

const REFERENCE_BYTES: usize = 128;

/// A payment or a refund with a reference.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remittance {
    /// The amount, which is negative for a refund.
    pub micros: i64,
    /// The text on the invoice.
    pub reason: String,
    /// The payment processor's ID, which is unique among the buyer's payments and refunds.
    pub reference: String,
    /// The reference of the payment that it refunds.
    pub refunds: Option<String>,
    /// The name and the daily cap of the token that records it. `None`: an operator does.
    pub cap: Option<(String, u64)>,
}

impl Remittance {
    /// Records it for a buyer. The reply is 1, or 0 if it was recorded before.
    pub(crate) fn apply(&self, tenant: &str, cluster: &mut Cluster) -> Result<Reply, Refusal> {
        self.validate()?;
        let buyer = cluster.buyer_named(tenant).ok_or(Absent::Buyer(clip(tenant.into())))?.id;
        let index = &cluster.derived.market.billing.payments;
        let find = |reference: &str| {
            let number = index.numbers.get(&(buyer, reference.to_owned()))?;
            cluster.billing.get(*number)?.fact.remittance()
        };
        if let Some(old) = find(&self.reference) {
            return match (old.micros, &old.refunds) == (self.micros, &self.refunds) {
                true => Ok(Reply::Count(0)),
                false => Err(Refusal::ReferenceUsed { micros: old.micros }),
            };
        }
        if let Some(reference) = &self.refunds {
            let paid = find(reference).and_then(|old| u64::try_from(old.micros).ok());
            let paid = paid.ok_or_else(|| Absent::Payment(reference.clone()))?;
            let refunded = index.refunded.get(&(buyer, reference.clone())).unwrap_or(&0);
            let left_micros = paid.saturating_sub(*refunded);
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
        cluster.book_payment(buyer, self.micros, Fact::Remittance(Box::new(self.clone())));
        Ok(Reply::Count(1))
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
        match (self.micros < 0, self.refunds.is_some()) {
            (false, true) => Err(FieldError::invalid("amount", Problem::PositiveRefund)),
            (true, false) if self.cap.is_some() => {
                Err(FieldError::invalid("refunds", Problem::RefundWithoutPayment))
            }
            _ => Ok(()),
        }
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
    /// The sum of the refunds of each payment.
    refunded: OrdMap<(BuyerId, String), u64>,
    /// The sum of the payments that a token has recorded on a day. Refunds do not lower it.
    taken: OrdMap<(String, u64), u64>,
}

impl PaymentIndex {
    pub(super) fn add(&mut self, record: &BillingRecord) {
        let Some(one) = record.fact.remittance() else { return };
        self.numbers.insert((record.buyer, one.reference.clone()), record.number);
        self.sum(record, one, u64::wrapping_add);
    }

    pub(super) fn remove(&mut self, record: &BillingRecord) {
        let Some(one) = record.fact.remittance() else { return };
        self.numbers.remove(&(record.buyer, one.reference.clone()));
        self.sum(record, one, u64::wrapping_sub);
    }

    fn sum(&mut self, record: &BillingRecord, one: &Remittance, change: fn(u64, u64) -> u64) {
        fn update<K: Ord + Clone>(sums: &mut OrdMap<K, u64>, key: K, new: impl Fn(u64) -> u64) {
            match new(sums.get(&key).copied().unwrap_or(0)) {
                0 => sums.remove(&key),
                sum => sums.insert(key, sum),
            };
        }
        let new = |old| change(old, one.micros.unsigned_abs());
        if let Some(payment) = &one.refunds {
            update(&mut self.refunded, (record.buyer, payment.clone()), new);
        } else if let Some((token, _)) = &one.cap {
            update(&mut self.taken, (token.clone(), record.at_ms / DAY_MS), new);
        }
    }
}
