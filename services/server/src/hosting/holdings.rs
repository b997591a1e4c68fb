//! The money and the requests that gateways hold, and the prices of the leases that are being bought.
//!
//! A gateway reserves a small share of a balance without asking. Anything larger is first *claimed*: it is listed here,
//! and used only when every other gateway has learned of it and has listed its own holdings since. This module reads no
//! clock.

use std::collections::{BTreeMap, VecDeque};

use rowen_api::v1::Holding;

/// The most exchanges of one gateway that are remembered while another gateway is silent.
const PENDING: usize = 64;

/// The holdings of the live gateways, by session.
#[derive(Debug, Default)]
pub(super) struct Holdings {
    /// Numbers all exchanges and purchases in order.
    step: u64,
    gateways: BTreeMap<u64, Listing>,
    /// The buyer and the price of each purchase, by its step.
    purchases: BTreeMap<u64, (String, u64)>,
}

#[derive(Debug, Default)]
struct Listing {
    rows: Vec<Holding>,
    /// The gateway's own number of its latest exchange, and the step of that exchange.
    latest: (u64, u64),
    /// The step of the last response that the gateway had applied when it sent `rows`.
    heard: u64,
    /// The exchanges that some other gateway may not know yet.
    pending: VecDeque<(u64, u64)>,
    known: u64,
}

impl Holdings {
    /// Records a gateway's rows. Returns the latest of its exchanges that all other gateways know.
    pub(super) fn list(&mut self, session: u64, exchange: u64, rows: Vec<Holding>) -> u64 {
        self.step += 1;
        let others = self.gateways.iter().filter(|(other, _)| **other != session);
        let heard = others.map(|(_, other)| other.heard).min().unwrap_or(u64::MAX);
        let own = self.gateways.entry(session).or_default();
        // A gateway repeats its number if it has lost the response.
        if exchange > own.latest.0 {
            own.heard = own.latest.1;
        }
        (own.rows, own.latest) = (rows, (exchange, self.step));
        own.pending.retain(|(number, _)| *number < exchange);
        own.pending.truncate(PENDING - 1);
        own.pending.push_back(own.latest);
        let count = own.pending.partition_point(|(_, step)| *step <= heard);
        own.known = own.pending.drain(..count).next_back().map_or(own.known, |(number, _)| number);
        own.known
    }

    pub(super) fn retain(&mut self, is_live: impl Fn(u64) -> bool) {
        self.gateways.retain(|session, _| is_live(*session));
    }

    /// The sums of the purchases and of the other gateways' rows.
    pub(super) fn except(&self, session: u64) -> Vec<Holding> {
        let purchases = Vec::from_iter(self.purchases.values().map(|(tenant, micros)| Holding {
            tenant: tenant.clone(),
            micros: *micros,
            ..Holding::default()
        }));
        let others = self.gateways.iter().filter(|(other, _)| **other != session);
        let mut sums = BTreeMap::new();
        for row in others.flat_map(|(_, other)| &other.rows).chain(&purchases) {
            let add = |sum: &mut Holding| {
                sum.micros = sum.micros.saturating_add(row.micros);
                sum.requests = sum.requests.saturating_add(row.requests);
                sum.needs_no_room &= row.needs_no_room;
            };
            sums.entry((row.key, &row.tenant, &row.model))
                .and_modify(add)
                .or_insert_with(|| row.clone());
        }
        sums.into_values().collect()
    }

    /// The amount that the gateways hold of each tenant's credit.
    pub(super) fn by_tenant(&self) -> BTreeMap<&str, u64> {
        let mut sums = BTreeMap::new();
        let rows = self.gateways.values().flat_map(|listing| &listing.rows);
        for row in rows.filter(|row| row.key == 0 && row.micros > 0) {
            let sum: &mut u64 = sums.entry(row.tenant.as_str()).or_default();
            *sum = sum.saturating_add(row.micros);
        }
        sums
    }

    /// Claims the price of a purchase, and returns the claim's number.
    pub(super) fn claim(&mut self, tenant: &str, micros: u64) -> u64 {
        self.step += 1;
        self.purchases.insert(self.step, (tenant.to_owned(), micros));
        self.step
    }

    /// What the gateways and the earlier purchases hold of a claim's credit. `None` until all gateways know the claim.
    pub(super) fn held_before(&self, claim: u64) -> Option<u64> {
        let (tenant, _) = self.purchases.get(&claim)?;
        let earlier = self.purchases.range(..claim).filter(|(_, (other, _))| other == tenant);
        let held = self.by_tenant().get(tenant.as_str()).copied().unwrap_or(0);
        let is_known = self.gateways.values().all(|listing| listing.heard > claim);
        is_known.then(|| earlier.fold(held, |sum, (_, (_, micros))| sum.saturating_add(*micros)))
    }

    pub(super) fn release(&mut self, claim: u64) {
        self.purchases.remove(&claim);
    }
}
