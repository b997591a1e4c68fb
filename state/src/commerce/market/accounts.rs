//! Manages buyer accounts: approvals of large purchases, the billing address, payments and the low-credit event.

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{Buyer, BuyerChange, Fact, check_account},
    },
    model::{
        BuyerId, Earlier, Principal, Standing,
        reasons::{Absent, NoSale, Refusal},
        rules::clip,
    },
};

impl Commerce {
    pub(crate) fn change_buyer(cluster: &mut Cluster, change: &BuyerChange) -> Result<(), Refusal> {
        let BuyerChange { spec, approved_micros, address, limits, low_micros } = change;
        change.validate()?;
        Self::set_buyer(cluster, spec)?;
        let id = cluster.commerce.buyer_named(&spec.tenant).expect("set above").id;
        let buyer = cluster.commerce.buyers.get_mut(id).expect("looked up above");
        *buyer.token_limits = limits.unwrap_or(*buyer.token_limits);
        *buyer.low_micros = low_micros.unwrap_or(*buyer.low_micros);
        cluster.commerce.set_account(&spec.tenant, *approved_micros, address.as_deref())
    }

    pub(crate) fn set_account(
        &mut self,
        tenant: &str,
        approved_micros: Option<u64>,
        address: Option<&str>,
    ) -> Result<(), Refusal> {
        check_account(approved_micros, address)?;
        let id = self.buyer_named(tenant).ok_or_else(|| Absent::Buyer(clip(tenant.into())))?.id;
        let buyer = self.buyers.get_mut(id).expect("looked up above");
        *buyer.approved_micros = approved_micros.unwrap_or(*buyer.approved_micros);
        if let Some(address) = address {
            address.clone_into(&mut buyer.address);
        }
        Ok(())
    }

    /// Checks a purchase of `amount_micros` after which the lease costs `total_micros`. Returns whether the purchase
    /// uses up the buyer's approval.
    pub(crate) fn check_approval(
        &self,
        buyer: &Buyer,
        (amount_micros, total_micros): (u64, u64),
        by: &Principal,
    ) -> Result<bool, NoSale> {
        match self.sale_rules().approval_micros {
            Some(above_micros)
                if total_micros > above_micros && by.standing != Standing::RunsIt =>
            {
                let is_approved = amount_micros <= *buyer.approved_micros;
                is_approved
                    .then_some(true)
                    .ok_or(NoSale::NeedsApproval { above_micros, amount_micros })
            }
            _ => Ok(false),
        }
    }

    /// Frees credit, and writes `fact` as the record of the payment.
    pub(crate) fn book_payment(cluster: &mut Cluster, id: BuyerId, micros: i64, fact: Fact) {
        let tracks_funds = cluster.has(Earlier::Prepayment);
        let buyer = cluster.commerce.buyers.get_mut(id).expect("the caller looked it up");
        buyer.owed_micros -= i128::from(micros);
        // A refund, or a payment that only reduces a debt, must not lower the threshold of the warning.
        if tracks_funds && micros > 0 && buyer.left_micros() > 0 {
            *buyer.funded_micros = buyer.left_micros();
        }
        Self::write_fact(cluster, id, None, cluster.meta.now_ms, fact);
    }

    pub(crate) fn book_correction(cluster: &mut Cluster, id: BuyerId, micros: i64, reason: String) {
        let buyer = cluster.commerce.buyers.get_mut(id).expect("the caller looked it up");
        buyer.owed_micros += i128::from(micros);
        buyer.ledger.corrected_micros += i128::from(micros);
        Self::write_fact(cluster, id, None, cluster.meta.now_ms, Fact::Correction(micros, reason));
    }

    /// At the upgrade to `Earlier::Prepayment`: counts each buyer's remaining credit as its latest payment.
    pub(crate) fn adopt_prepayments(&mut self) {
        for id in self.buyers.iter().map(|(id, _)| id).collect::<Vec<_>>() {
            let buyer = self.buyers.get_mut(id).expect("just listed");
            *buyer.funded_micros = buyer.left_micros();
        }
    }

    /// Writes a record for each buyer whose credit has become low in this entry.
    pub(crate) fn note_low_credit(cluster: &mut Cluster) {
        if cluster.commerce.buyers.is_empty() || !cluster.has(Earlier::LeaseEvents) {
            return;
        }
        for id in cluster.commerce.buyers.dirty() {
            let buyer = cluster.commerce.buyers.get_mut(id).expect("buyers are never removed");
            let left = buyer.left_micros().max(0);
            let is_low = left < buyer.low_below_micros();
            if !std::mem::replace(&mut *buyer.is_low, is_low) && is_low {
                Self::write_fact(
                    cluster,
                    id,
                    None,
                    cluster.meta.now_ms,
                    Fact::LowCredit { left_micros: left as u64 },
                );
            }
        }
    }
}
