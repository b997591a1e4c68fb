//! Manages buyer accounts: approvals of large purchases, the billing address, and the low-credit event.

use crate::{
    Absent, Buyer, BuyerChange, Cluster, Fact, Feature, NoSale, Principal, Refusal, Standing,
    cluster::clip, market::check_account,
};

/// Credit is low when less than this fraction of the limit is left.
const LOW_DIVISOR: i128 = 10;

impl Cluster {
    pub(super) fn change_buyer(&mut self, change: &BuyerChange) -> Result<(), Refusal> {
        let BuyerChange { spec, approved_micros, address, limits } = change;
        change.validate()?;
        self.set_buyer(spec)?;
        let id = self.buyer_named(&spec.tenant).expect("set above").id;
        let own = &mut *self.buyers.get_mut(id).expect("looked up above").token_limits;
        *own = limits.unwrap_or(*own);
        self.set_account(&spec.tenant, *approved_micros, address.as_deref())
    }

    pub(super) fn set_account(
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
    pub(super) fn check_approval(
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

    /// Writes a record for each buyer whose credit has become low in this entry.
    pub(super) fn note_low_credit(&mut self) {
        if self.buyers.is_empty() || !self.has(Feature::LeaseEvents) {
            return;
        }
        for id in self.buyers.dirty() {
            let buyer = self.buyers.get_mut(id).expect("buyers are never removed");
            let limit = i128::from(buyer.spec.credit_micros);
            let left = (limit - buyer.owes_micros()).max(0);
            let is_low = left * LOW_DIVISOR < limit;
            if !std::mem::replace(&mut *buyer.is_low, is_low) && is_low {
                self.write_fact(
                    id,
                    None,
                    self.meta.now_ms,
                    Fact::LowCredit { left_micros: left as u64 },
                );
            }
        }
    }
}
