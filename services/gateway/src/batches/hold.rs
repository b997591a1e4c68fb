//! Reserves the cost of a line from its key's budget and its tenant's credit, until the line's commit is in the catalog.

use std::sync::Arc;

use crate::{
    accounts::funds::Payer,
    billing::{Billing, admission::balances},
    catalog::Caller,
    sync::lock,
};

/// An amount in trillionths of a dollar, which is released when the hold is dropped.
pub(super) struct Hold {
    billing: Arc<Billing>,
    payers: [Payer; 2],
    picos: u128,
}

impl Hold {
    /// Returns `None` if other requests hold the amount. The error is the credit and the budget that the amount
    /// requires, in millionths of a dollar.
    pub(super) fn take(
        billing: &Arc<Billing>,
        caller: &Caller,
        picos: u128,
    ) -> Result<Option<Hold>, u64> {
        let payers = [Payer::Key(caller.key.id), Payer::Tenant(caller.key.tenant.as_str().into())];
        let has_leader = billing.contact.has_leader();
        let (catalog, mut ledger) = (billing.catalog.read(), lock(&billing.ledger));
        let balances = balances(billing, &catalog, caller, &payers);
        let room = ledger.funds.room(balances, has_leader);
        if picos > room.at_most && has_leader {
            return Err(ledger.funds.required_micros(picos));
        }
        // Beyond a first line, half of the funds stay available to the buyer's interactive requests.
        let kept = if room.free == room.at_most { 0 } else { room.at_most / 2 };
        if picos > room.free.saturating_sub(kept)
            || !ledger.funds.reserve(balances, picos, has_leader)
        {
            return Ok(None);
        }
        Ok(Some(Hold { billing: billing.clone(), payers, picos }))
    }

    pub(super) fn covers(&self, picos: u128) -> bool {
        picos <= self.picos
    }

    pub(super) fn resize(&mut self, picos: u128) {
        let funds = &mut lock(&self.billing.ledger).funds;
        for payer in &self.payers {
            let held = funds.held(payer);
            held.reserved = held.reserved - self.picos + picos;
        }
        self.picos = picos;
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.resize(0);
    }
}
