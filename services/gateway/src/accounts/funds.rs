//! Tracks what requests hold of each budget, credit and concurrency limit. This module reads no clock.
//!
//! With N gateways, each can hold 1/(2N - 1) of the amount that the others do not hold, without waiting. A gateway learns
//! of the others' holdings within half a second, and its own share is renewed at most once in that time, by a usage
//! report. Even then, the shares of all gateways add up to no more than the whole amount.
//!
//! A request that needs more makes a *claim*. The gateway lists the claim with its holdings, and can reserve from it once
//! the leader confirms that all other gateways know it.

use std::{collections::BTreeMap, sync::Arc};

use rowen_api::v1::{Holding, SyncGatewayResponse};

const PICOS_PER_MICRO: u128 = 1_000_000;
/// A new leader does not know all gateways at first, so a lower number of gateways counts only after this time.
const FEWER_GATEWAYS_MS: u64 = 3_000;
/// The longest wait for the catalog to reach a log index. A restore lowers the index.
const CATALOG_MS: u64 = 5_000;
/// The exchanges after which a claim lapses, so that two gateways cannot block each other.
const CLAIM_EXCHANGES: u64 = 25;

/// The owner of a budget or of a credit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Payer {
    /// An API key.
    Key(u64),
    /// A buyer.
    Tenant(Arc<str>),
}

/// The payers of a request, each with the millionths of a dollar that the catalog leaves it. `None` means no limit.
pub type Balances<'a> = [(&'a Payer, Option<u64>); 2];

/// The amount and the requests that the other gateways hold.
type Others = BTreeMap<Payer, (u128, u64)>;

/// The holdings of this gateway and of the others. Amounts are in trillionths of a dollar.
#[derive(Debug, Default)]
pub struct Funds {
    own: BTreeMap<Payer, Held>,
    /// An amount stays here until the catalog includes its spending.
    others: Others,
    /// What replaces `others` when the catalog has reached a log index, and the time when it was received.
    next_others: Option<(Others, u64, u64)>,
    pub(crate) gateways: u32,
    fewer_since_ms: Option<u64>,
    /// The number of responses that the leader has sent.
    responses: u64,
    /// Whether the leader confirms claims, and the latest exchange that it has confirmed.
    known_exchange: Option<u64>,
}

/// What this gateway holds for one payer.
#[derive(Clone, Copy, Debug, Default)]
pub struct Held {
    /// Spent, but not yet included in the catalog.
    pub spent: u128,
    /// Reserved by requests in progress.
    pub reserved: u128,
    pub(crate) requests: u64,
    /// The requests at the last two exchanges with the leader. Another gateway may not know of the later number yet.
    reported_requests: [u64; 2],
    claim: Option<Claim>,
}

/// An amount that waiting requests need beyond the gateway's share.
#[derive(Clone, Copy, Debug)]
struct Claim {
    picos: u128,
    /// The exchange that first listed it.
    listed: Option<u64>,
    /// Whether it has been compared with the claims that were listed before it.
    is_checked: bool,
    /// The latest exchange during which a request has waited for it.
    wanted: u64,
}

/// How much a request can reserve.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    pub(crate) now: u128,
    /// After a claim.
    pub(crate) free: u128,
    /// When all other requests have released their reservations.
    pub(crate) at_most: u128,
    /// Whether the key's budget sets `at_most`, and not the tenant's credit.
    pub(crate) is_budget: bool,
}

/// The amount that a request wants to add to its reservation.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ask {
    /// It fails with less.
    pub least: u128,
    /// It waits for this much, unless that can never become available.
    pub enough: u128,
    /// It takes this much if it can.
    pub most: u128,
    /// Whether `most` is worth a claim, because the client has asked for it.
    pub insists: bool,
    /// What it has reserved already.
    pub own: u128,
}

/// The answer to an [`Ask`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grant {
    /// This amount is reserved.
    Now(u128),
    /// Other requests hold the amount, or a claim is not confirmed yet.
    Later,
    /// The amount exceeds a balance.
    Never {
        /// Whether that is the key's budget, and not the tenant's credit.
        is_budget: bool,
    },
}

/// Whether a concurrency limit admits another request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Vacancy {
    Now,
    /// After the next exchange, when the other gateways know of this gateway's requests.
    Soon,
    /// Only if a request at another gateway has ended.
    Elsewhere,
    None,
}

impl Funds {
    /// What this gateway holds for a payer.
    pub fn held(&mut self, payer: &Payer) -> &mut Held {
        self.own.entry(payer.clone()).or_default()
    }

    /// Reserves `most`. If that is not available, it reserves half of the room, which leaves some for other requests.
    pub fn ask(&mut self, balances: Balances<'_>, ask: Ask, has_leader: bool) -> Grant {
        let room = self.room(balances, has_leader);
        // Waiting does not release this request's own reservation.
        let at_most = room.at_most.saturating_sub(ask.own);
        if at_most < ask.least.max(1) {
            return Grant::Never { is_budget: room.is_budget };
        }
        let needed = match ask.insists && ask.most <= room.free {
            true => ask.most,
            false => ask.enough.min(at_most).max(ask.least),
        };
        let amount = if ask.most <= room.now { ask.most } else { needed.max(room.now / 2) };
        match self.reserve(balances, amount, has_leader) {
            true => Grant::Now(amount),
            false => Grant::Later,
        }
    }

    /// Reserves an amount if there is room. Otherwise, claims it for a later call.
    pub(crate) fn reserve(
        &mut self,
        balances: Balances<'_>,
        picos: u128,
        has_leader: bool,
    ) -> bool {
        let rooms = balances.map(|(payer, left)| self.room_of(payer, left, has_leader));
        let fits = rooms.iter().all(|room| picos <= room.now);
        for ((payer, _), room) in balances.into_iter().zip(rooms) {
            let (exchange, known) = (self.exchange(), self.known_exchange);
            let held = self.held(payer);
            if fits {
                held.reserved += picos;
                if let Some(claim) = held.claim.as_mut().filter(|claim| claim.is_known(known)) {
                    claim.picos = claim.picos.saturating_sub(picos);
                }
            } else if held.claim.is_some() || picos > room.now {
                held.claim = Claim::renewed(held.claim, (picos, room.free), exchange, known);
            }
        }
        fits
    }

    /// The room that all balances leave.
    pub(crate) fn room(&self, balances: Balances<'_>, has_leader: bool) -> Room {
        let [key, tenant] = balances.map(|(payer, left)| self.room_of(payer, left, has_leader));
        Room {
            now: key.now.min(tenant.now),
            free: key.free.min(tenant.free),
            at_most: key.at_most.min(tenant.at_most),
            is_budget: key.at_most <= tenant.at_most,
        }
    }

    fn room_of(&self, payer: &Payer, left_micros: Option<u64>, has_leader: bool) -> Room {
        let room = |now, free, at_most| Room { now, free, at_most, is_budget: false };
        let Some(left_micros) = left_micros else { return room(u128::MAX, u128::MAX, u128::MAX) };
        let left = u128::from(left_micros) * PICOS_PER_MICRO;
        let own = self.own.get(payer).copied().unwrap_or_default();
        let unheld = left.saturating_sub(self.others.get(payer).map_or(0, |others| others.0));
        let unspent = (unheld / self.shares()).saturating_sub(own.spent);
        let (now, rest) = (unspent.saturating_sub(own.reserved), left.saturating_sub(own.spent));
        match self.known_exchange {
            // Without a leader, no report renews the share.
            _ if !has_leader => room(now, now, unspent),
            None => room(now, now, rest / self.shares()),
            known => {
                let free = unheld.saturating_sub(own.spent + own.reserved);
                let claim = own.claim.filter(|claim| claim.is_known(known));
                room(now.max(claim.map_or(0, |claim| claim.picos.min(free))), free, rest)
            }
        }
    }

    /// The budget or credit from which this gateway can reserve `picos`.
    pub(crate) fn required_micros(&self, picos: u128) -> u64 {
        let shares = if self.known_exchange.is_some() { 1 } else { self.shares() };
        (picos * shares).div_ceil(PICOS_PER_MICRO).try_into().unwrap_or(u64::MAX)
    }

    /// The number of the current exchange.
    pub fn exchange(&self) -> u64 {
        self.responses + 1
    }

    fn shares(&self) -> u128 {
        u128::from(self.gateways.max(1)) * 2 - 1
    }

    pub(crate) fn vacancy(&self, payer: &Payer, limit: u64) -> Vacancy {
        let own = self.own.get(payer).copied().unwrap_or_default();
        let free = limit.saturating_sub(self.others.get(payer).map_or(0, |others| others.1));
        let known = own.reported_requests[0].min(own.reported_requests[1]);
        let step = free.saturating_sub(known).div_ceil(self.gateways.max(1).into());
        match own.requests {
            requests if requests >= limit => Vacancy::None,
            requests if requests >= free => Vacancy::Elsewhere,
            requests if requests >= known + step => Vacancy::Soon,
            _ => Vacancy::Now,
        }
    }

    /// The rows for the leader. `has_budget` selects the keys that need one.
    pub fn holdings(&mut self, has_budget: impl Fn(u64) -> bool) -> Vec<Holding> {
        let exchange = self.exchange();
        self.own.retain(|_, held| {
            held.claim.take_if(|claim| {
                let listed = *claim.listed.get_or_insert(exchange);
                exchange > (claim.wanted + 1).min(listed + CLAIM_EXCHANGES)
            });
            held.spent + held.reserved > 0 || held.requests > 0 || held.claim.is_some()
        });
        let row = |(payer, held): (&Payer, &mut Held)| {
            held.reported_requests = [held.reported_requests[1], held.requests];
            let (key, tenant) = match payer {
                Payer::Key(key) => (Some(*key).filter(|key| has_budget(*key))?, String::new()),
                Payer::Tenant(name) => (0, name.to_string()),
            };
            let claimed = held.claim.map_or(0, |claim| claim.picos);
            let micros = (held.spent + held.reserved + claimed).div_ceil(PICOS_PER_MICRO);
            let (micros, requests) = (micros.try_into().unwrap_or(u64::MAX), held.requests as u32);
            Some(Holding { key, tenant, micros, requests, ..Holding::default() })
        };
        self.own.iter_mut().filter_map(row).collect()
    }

    /// Applies the leader's response to [`Self::holdings`]. `index` is the log index of the catalog.
    pub fn synced(&mut self, response: &SyncGatewayResponse, index: u64, now_ms: u64) {
        self.responses += 1;
        let rows = response.other_holdings.iter().filter(|row| row.model.is_empty());
        let rows = Others::from_iter(rows.map(|row| {
            let payer = if row.key > 0 {
                Payer::Key(row.key)
            } else {
                Payer::Tenant(row.tenant.as_str().into())
            };
            (payer, (u128::from(row.micros) * PICOS_PER_MICRO, row.requests.into()))
        }));
        let is_partial = response.gateways < self.gateways
            && now_ms < *self.fewer_since_ms.get_or_insert(now_ms) + FEWER_GATEWAYS_MS;
        if !is_partial {
            (self.gateways, self.fewer_since_ms) = (response.gateways, None);
            let known = response.known_exchange.max(self.known_exchange.unwrap_or(0));
            self.known_exchange = (response.index > 0).then_some(known);
            self.catch_up(index, now_ms);
            // Requests need no catalog, so their number falls at once.
            self.others.values_mut().for_each(|others| others.1 = 0);
            self.next_others.get_or_insert_with(|| (Others::new(), response.index, now_ms));
        }
        for others in self.next_others.iter_mut().map(|next| &mut next.0).chain([&mut self.others])
        {
            for (payer, (picos, requests)) in &rows {
                let known = others.entry(payer.clone()).or_default();
                *known = (known.0.max(*picos), known.1.max(*requests));
            }
        }
        self.catch_up(index, now_ms);
    }

    fn catch_up(&mut self, index: u64, now_ms: u64) {
        let is_due =
            |next: &mut (Others, u64, u64)| next.1 <= index || now_ms >= next.2 + CATALOG_MS;
        if let Some((others, ..)) = self.next_others.take_if(is_due) {
            self.others = others;
        }
    }
}

impl Claim {
    fn is_known(&self, known_exchange: Option<u64>) -> bool {
        self.listed.zip(known_exchange).is_some_and(|(listed, known)| listed <= known)
    }

    /// The claim while a request waits for `picos`, of which the gateway finds `free` unreserved.
    fn renewed(
        old: Option<Claim>,
        (picos, free): (u128, u128),
        exchange: u64,
        known_exchange: Option<u64>,
    ) -> Option<Claim> {
        match old {
            // Of two claims that do not both fit, the one that was listed later yields.
            Some(mut claim) if claim.picos >= picos => {
                if !claim.is_checked && claim.listed.is_some_and(|listed| listed < exchange) {
                    (claim.picos, claim.is_checked) = (claim.picos.min(free), true);
                }
                (claim.picos >= picos).then_some(Claim { wanted: exchange, ..claim })
            }
            Some(claim) if free < picos || !claim.is_known(known_exchange) => Some(claim),
            // Half of the rest lets further requests use the same claim.
            _ => (free >= picos).then_some(Claim {
                picos: picos.max(free / 2),
                listed: None,
                is_checked: false,
                wanted: exchange,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    const CREDIT_MICROS: u64 = 1_000_000;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        /// Gateways reserve all that they can, and spend it at random times. A step is 100 ms.
        #[test]
        fn greedy_gateways_never_spend_more_than_the_credit(
            gateways in 1..5_usize,
            phases in any::<[(u8, u8); 4]>(),
            steps in prop::collection::vec(any::<[(bool, bool); 4]>(), 100),
        ) {
            let (payer, mut left) = (Payer::Tenant("a".into()), CREDIT_MICROS);
            let new = || Funds { gateways: gateways as u32, ..Funds::default() };
            let (mut all, mut listed) = ([new(), new(), new(), new()], [0; 4]);
            for (now, step) in steps.into_iter().enumerate() {
                for (at, funds) in all.iter_mut().enumerate().take(gateways) {
                    let room = funds.room_of(&payer, Some(left), true).now / PICOS_PER_MICRO * PICOS_PER_MICRO;
                    let held = funds.held(&payer);
                    held.reserved += if step[at].0 { room } else { 0 };
                    held.spent += if step[at].1 { std::mem::take(&mut held.reserved) } else { 0 };
                    if (now + usize::from(phases[at].0)) % 10 == 0 {
                        let micros = (std::mem::take(&mut held.spent) / PICOS_PER_MICRO) as u64;
                        prop_assert!(micros <= left);
                        left -= micros;
                    }
                    if (now + usize::from(phases[at].1)) % 2 == 0 {
                        listed[at] = funds.holdings(|_| true).iter().map(|row| row.micros).sum();
                        let micros = listed.iter().sum::<u64>() - listed[at];
                        let other_holdings = vec![Holding { tenant: "a".into(), micros, ..Default::default() }];
                        let gateways = gateways as u32;
                        funds.synced(&SyncGatewayResponse { gateways, other_holdings, ..Default::default() }, 0, 0);
                    }
                }
            }
            prop_assert!(left < CREDIT_MICROS / 2);
        }
    }

    #[test]
    fn a_burst_exceeds_a_concurrency_limit_by_less_than_one_request_for_each_gateway() {
        let payer = Payer::Tenant("a".into());
        for limit in 1..40 {
            let mut all = [0; 3].map(|_| Funds { gateways: 3, ..Funds::default() });
            let mut listed = [0; 3];
            for at in (0..3).cycle().take(90) {
                for funds in &mut all {
                    while funds.vacancy(&payer, limit) == Vacancy::Now {
                        funds.held(&payer).requests += 1;
                    }
                }
                listed[at] = all[at].holdings(|_| true).iter().map(|row| row.requests).sum();
                let others = listed.iter().sum::<u32>() - listed[at];
                all[at].others = [(payer.clone(), (0, others.into()))].into();
            }
            let total = u64::from(listed.iter().sum::<u32>());
            assert!((limit..limit + 3).contains(&total), "{total} of {limit}");
            all[0].held(&payer).requests = 0;
            all[0].others = [(payer.clone(), (0, limit))].into();
            assert_eq!(all[0].vacancy(&payer, limit), Vacancy::Elsewhere);
        }
    }

    #[test]
    fn a_new_leader_does_not_enlarge_the_share_at_once() {
        let mut funds = Funds { gateways: 3, ..Funds::default() };
        for (now_ms, expected) in [(60_000, 3), (62_999, 3), (63_000, 1)] {
            funds.synced(&SyncGatewayResponse { gateways: 1, ..Default::default() }, 0, now_ms);
            assert_eq!(funds.gateways, expected);
        }
    }
}
