//! Claims the price of a lease from the gateways, so that a purchase and a request never spend the same money.

use std::{sync::Arc, time::Duration};

use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::market::Trade,
    messages::Words,
    model::RequestId,
};
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::{
    consensus::log::refusal_status, identity::principal::Principal, leader::leading::Leading,
    mutex::lock, server::Server, system_time::boot_ms,
};

const POLL: Duration = Duration::from_millis(50);
/// How long a purchase waits for requests to release their reservations.
const PATIENCE: Duration = Duration::from_secs(2);

/// A price that gateways leave untouched until this value is dropped.
pub(super) struct Claim {
    leading: Arc<Leading>,
    number: u64,
    /// The log index of the purchase, once it is applied.
    pub(super) index: u64,
}

impl Drop for Claim {
    fn drop(&mut self) {
        lock(&self.leading.gateways).release(self.number, self.index);
    }
}

/// Returns `None` if no gateway can hold the buyer's money, or if the trade is invalid, repeated or no purchase.
pub(super) async fn claim(
    server: &Server,
    principal: &Principal,
    (request, trade): (&Option<RequestId>, &Trade),
) -> Result<Option<Claim>, Status> {
    let view = server.log.view();
    let Some((tenant, micros)) = price(&view, principal, (request, trade)) else { return Ok(None) };
    let leading = server.leader.require_leading()?;
    let number = lock(&leading.gateways).claim(&tenant, micros);
    let (claim, mut refused_since) = (Claim { leading, number, index: 0 }, None);
    loop {
        let (leading, view) = (server.leader.require_leading()?, server.log.view());
        if !Arc::ptr_eq(&leading, &claim.leading) {
            return Err(Status::unavailable("the leader has changed; try again"));
        }
        let checked =
            lock(&leading.gateways).check_claim(&view, (number, &tenant, micros), boot_ms());
        match checked {
            Some(Ok(())) => return Ok(Some(claim)),
            Some(Err(why))
                if refused_since.get_or_insert_with(Instant::now).elapsed() >= PATIENCE =>
            {
                return Err(refusal_status(&why.into(), Words::new(&view, principal.reader())));
            }
            _ => sleep(POLL).await,
        }
    }
}

/// The buyer and the price, from a trial on a copy of the state.
fn price(
    view: &Cluster,
    principal: &Principal,
    (request, trade): (&Option<RequestId>, &Trade),
) -> Option<(String, u64)> {
    let buyer = match trade {
        Trade::Buy(order) => view.commerce().buyer_named(&order.tenant)?,
        Trade::Extend { lease, .. } => {
            view.commerce().buyers().get(view.commerce().leases().get(*lease)?.buyer)?
        }
        _ => return None,
    };
    view.commerce().keys_of(buyer.id).next()?;
    let (mut copy, command) = (view.clone(), Command::Trade(Box::new(trade.clone())));
    let (at_ms, principal) = (view.now_ms(), principal.in_log(view));
    copy.apply(view.applied() + 1, &Entry { at_ms, principal, request: request.clone(), command });
    let micros = buyer.left_micros() - copy.commerce().buyers().get(buyer.id)?.left_micros();
    Some((buyer.spec.tenant.clone(), u64::try_from(micros).ok().filter(|it| *it > 0)?))
}
