//! Decides whose request a model serves next while tenants compete for it. This module reads no clock.
//!
//! A tenant that is alone may queue requests in the engines. While tenants compete, requests wait at the gateway
//! instead, and a free slot goes to the tenant that has been served the fewest tokens for its weight.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use tokio::sync::Notify;

use crate::routing::choice::Pass;

/// A tenant counts as a competitor for this long after its last request.
const ACTIVE_MS: u64 = 10_000;
/// Another gateway reuses its slots before this one learns that they are free, so a line that has stood still for this
/// long takes one.
const STARVED_MS: u64 = 2_000;
/// The most tokens by which a tenant that was idle can lag behind the others.
const MAX_LAG_TOKENS: f64 = 8_192.0;
/// The most tokens by which a tenant can be ahead of another, and still use its share of the slots at once.
const MAX_LEAD_TOKENS: f64 = 8_192.0;

/// A waiting request, which is notified when it may be next.
pub(crate) type Ticket = Arc<Notify>;

/// The tenants that use one model.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    tenants: BTreeMap<Arc<str>, Tenant>,
    /// The slots and the weight of each tenant that is active at other gateways.
    pub(crate) elsewhere: BTreeMap<String, (u64, u64)>,
    /// The number of live gateways.
    pub(crate) gateways: u32,
}

#[derive(Debug, Default)]
struct Tenant {
    weight: u64,
    /// Tokens divided by the weight.
    served: f64,
    /// The tokens in `served` that belong to requests in progress.
    running: u64,
    slots: u64,
    /// Each request, and whether it can use every instance.
    waiting: VecDeque<(Ticket, bool)>,
    seen_ms: u64,
    /// When the tenant last had a request in progress here, or none waiting.
    moved_ms: u64,
}

impl Tenant {
    fn is_busy(&self) -> bool {
        self.slots > 0 || !self.waiting.is_empty()
    }
}

/// A request that asks for its turn.
pub(crate) struct Claim<'a> {
    pub(crate) tenant: &'a Arc<str>,
    pub(crate) weight: u64,
    pub(crate) slots: u64,
    pub(crate) ticket: Option<&'a Ticket>,
    /// The slots of all instances.
    pub(crate) capacity: u64,
    /// Whether the engines' queues must stay short even for a tenant that is alone.
    pub(crate) has_reservations: bool,
}

impl Turns {
    pub(crate) fn pass(&mut self, claim: &Claim<'_>, now_ms: u64) -> Pass {
        let least = self.rivals(claim.tenant).map(|rival| rival.served).reduce(f64::min);
        let is_new = !self.tenants.contains_key(claim.tenant);
        let own = self.tenants.entry(claim.tenant.clone()).or_default();
        (own.weight, own.seen_ms) = (claim.weight.max(1), now_ms);
        if own.waiting.is_empty() {
            own.moved_ms = now_ms;
        }
        if let Some(least) = least.filter(|_| own.waiting.is_empty()) {
            own.served = own.served.max(if is_new { least } else { least - MAX_LAG_TOKENS });
        }
        let own = &self.tenants[claim.tenant];
        let is_own = |first: &Ticket| claim.ticket.is_some_and(|own| Arc::ptr_eq(own, first));
        if own.waiting.front().is_some_and(|(first, _)| !is_own(first)) {
            return Pass::Wait;
        }
        let remote = || self.elsewhere.iter().filter(|(name, _)| **name != **claim.tenant);
        if self.tenants.len() == 1 && remote().next().is_none() && !claim.has_reservations {
            return Pass::Alone;
        }
        let is_only_remote = |name: &str| !self.tenants.get(name).is_some_and(Tenant::is_busy);
        let remote = remote().filter(|(name, (slots, _))| *slots > 0 && is_only_remote(name));
        let weights = own.weight
            + self.rivals(claim.tenant).map(|rival| rival.weight).sum::<u64>()
            + remote.map(|(_, (_, weight))| weight).sum::<u64>();
        let used = own.slots + self.elsewhere.get(&**claim.tenant).map_or(0, |(slots, _)| *slots);
        let is_behind = least.is_none_or(|least| own.served <= least);
        let precedes = |rival: &Tenant| {
            rival.served < own.served && rival.waiting.front().is_some_and(|(_, is_free)| *is_free)
        };
        let is_only_request = used == 0 && claim.slots == 1 && own.waiting.is_empty();
        let share = claim.capacity * own.weight;
        // Each gateway may use its part of the tenant's share, whatever the others use.
        let lacks_part = (own.slots + 1) * u64::from(self.gateways.max(1)) * weights <= share;
        let is_starved =
            own.slots == 0 && !self.elsewhere.is_empty() && now_ms >= own.moved_ms + STARVED_MS;
        // The requests in progress do not count, or the first of a burst would hold back the others.
        let finished = own.served - own.running as f64 / own.weight as f64;
        let is_within_share = (used + claim.slots) * weights <= share
            && least.is_none_or(|least| finished <= least + MAX_LEAD_TOKENS);
        if is_only_request
            || is_within_share
            || (is_behind && (used * weights < share || lacks_part || is_starved))
        {
            Pass::Owed
        } else if self.rivals(claim.tenant).any(precedes) {
            Pass::Wait
        } else {
            Pass::FreeSlot
        }
    }

    /// Whether a line of a batch may take a free slot. Lines never queue in an engine, so they cannot use [`Pass::Owed`].
    pub(crate) fn is_next(&mut self, claim: &Claim<'_>, now_ms: u64) -> bool {
        let pass = self.pass(claim, now_ms);
        let served = self.tenants[claim.tenant].served;
        // A tenant that can use only some instances delays the others only for its first slot.
        let precedes = |rival: &Tenant| {
            rival.served < served
                && rival.waiting.front().is_some_and(|(_, is_free)| *is_free || rival.slots == 0)
        };
        if pass == Pass::Wait || self.rivals(claim.tenant).any(precedes) {
            return false;
        }
        // A tenant can use less than its share for hours, and must not take every slot afterward.
        for one in self.tenants.values_mut() {
            one.served = one.served.max(served - MAX_LAG_TOKENS);
        }
        true
    }

    pub(crate) fn has_waiting(&self) -> bool {
        self.tenants.values().any(|one| !one.waiting.is_empty())
    }

    /// Adds a request to its tenant's line, unless `most` are waiting there.
    pub(crate) fn join(
        &mut self,
        tenant: &str,
        uses_any_instance: bool,
        most: u64,
    ) -> Option<Ticket> {
        let waiting = &mut self.tenants.get_mut(tenant)?.waiting;
        let ticket = ((waiting.len() as u64) < most).then(Ticket::default)?;
        waiting.push_back((ticket.clone(), uses_any_instance));
        Some(ticket)
    }

    pub(crate) fn leave(&mut self, tenant: &str, ticket: &Ticket) {
        if let Some(own) = self.tenants.get_mut(tenant)
            && let Some(at) = own.waiting.iter().position(|(one, _)| Arc::ptr_eq(one, ticket))
        {
            own.waiting.remove(at);
        }
        self.wake();
    }

    /// Adds to the slots and the tokens of a tenant's requests in progress.
    pub(crate) fn record(&mut self, tenant: &str, slots: u64, tokens: u64) {
        if let Some(own) = self.tenants.get_mut(tenant) {
            (own.slots, own.running) = (own.slots + slots, own.running + tokens);
            own.served += tokens as f64 / own.weight as f64;
        }
    }

    /// Ends a request, and replaces its `recorded` tokens with those that it has `used`.
    pub(crate) fn finish(&mut self, tenant: &str, slots: u64, recorded: u64, used: u64) {
        if let Some(own) = self.tenants.get_mut(tenant) {
            own.slots = own.slots.saturating_sub(slots);
            own.running = own.running.saturating_sub(recorded);
            own.served += (used as f64 - recorded as f64) / own.weight as f64;
        }
        self.wake();
    }

    /// Forgets idle tenants, and returns the slots of the others.
    pub(crate) fn sweep(&mut self, now_ms: u64) -> impl Iterator<Item = (&str, u64)> {
        self.tenants.retain(|_, one| {
            if one.is_busy() {
                one.seen_ms = now_ms;
            }
            if one.slots > 0 {
                one.moved_ms = now_ms;
            }
            now_ms < one.seen_ms + ACTIVE_MS
        });
        self.wake();
        self.tenants.iter().map(|(name, one)| (&**name, one.slots))
    }

    /// The other tenants that have a request in progress or waiting.
    fn rivals(&self, tenant: &str) -> impl Iterator<Item = &Tenant> {
        self.tenants
            .iter()
            .filter(move |(name, one)| ***name != *tenant && one.is_busy())
            .map(|(_, one)| one)
    }

    fn wake(&self) {
        self.tenants
            .values()
            .filter_map(|one| one.waiting.front())
            .for_each(|(first, _)| first.notify_one());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: u64 = 8;

    /// Each tenant has a weight, the tokens per request, and a backlog without end. Every request takes ten steps in a
    /// slot. Returns the first tenant's percentage of the tokens.
    fn share(tenants: [(u64, u64); 2]) -> u64 {
        let names: [Arc<str>; 2] = ["a".into(), "b".into()];
        let (mut turns, mut tickets) = (Turns::default(), [None, None]);
        let (mut engine, mut served) = (VecDeque::<(usize, u64)>::new(), [0; 2]);
        for now in 0..5_000 {
            for at in [1, 0, 1, 0] {
                let claim = Claim {
                    tenant: &names[at],
                    weight: tenants[at].0,
                    slots: 1,
                    ticket: tickets[at].as_ref(),
                    capacity: CAPACITY,
                    has_reservations: false,
                };
                let room = match turns.pass(&claim, now) {
                    Pass::Alone => 8 * CAPACITY,
                    Pass::Owed => 16 * CAPACITY,
                    Pass::FreeSlot => CAPACITY,
                    Pass::Wait => 0,
                };
                if (engine.len() as u64) < room {
                    tickets[at].take().inspect(|ticket| turns.leave(&names[at], ticket));
                    turns.record(&names[at], 1, tenants[at].1);
                    engine.push_back((at, 10));
                }
                tickets[at] = tickets[at].take().or_else(|| turns.join(&names[at], true, 1));
            }
            engine.iter_mut().take(CAPACITY as usize).for_each(|(_, steps)| *steps -= 1);
            while let Some(&(at, 0)) = engine.front() {
                engine.pop_front();
                turns.finish(&names[at], 1, tenants[at].1, tenants[at].1);
                served[at] += tenants[at].1;
            }
        }
        served[0] * 100 / (served[0] + served[1])
    }

    #[test]
    fn tokens_are_shared_by_weight_whatever_the_size_of_the_requests() {
        for (tenants, expected) in
            [([(1, 100), (1, 100)], 50), ([(1, 100), (1, 400)], 50), ([(3, 100), (1, 100)], 75)]
        {
            assert!(share(tenants).abs_diff(expected) <= 2, "{tenants:?}: {}", share(tenants));
        }
    }

    fn claim<'a>(tenant: &'a Arc<str>, ticket: Option<&'a Ticket>, capacity: u64) -> Claim<'a> {
        Claim { tenant, weight: 1, slots: 1, ticket, capacity, has_reservations: false }
    }

    #[test]
    fn a_gateway_gets_its_part_of_the_slots_that_another_gateway_holds() {
        let (mut turns, tenant) = (Turns { gateways: 2, ..Turns::default() }, "a".into());
        turns.elsewhere = [("a".into(), (4, 1)), ("b".into(), (4, 1))].into();
        for expected in [Pass::Owed, Pass::Owed, Pass::FreeSlot] {
            assert_eq!(turns.pass(&claim(&tenant, None, 8), 0), expected);
            turns.record("a", 1, 0);
        }
        // With two slots, the part is less than one.
        turns.finish("a", 3, 0, 0);
        let ticket = turns.join("a", true, 1);
        for (now_ms, expected) in [(STARVED_MS - 1, Pass::FreeSlot), (STARVED_MS, Pass::Owed)] {
            assert_eq!(turns.pass(&claim(&tenant, ticket.as_ref(), 2), now_ms), expected);
        }
    }

    #[test]
    fn a_backlog_waits_for_its_turn_even_without_a_slot() {
        let (mut turns, [a, b]) = (Turns::default(), ["a".into(), "b".into()]);
        for tenant in [&a, &b] {
            turns.pass(&claim(tenant, None, 1), 0);
        }
        let tickets = ["a", "b"].map(|name| turns.join(name, true, 1));
        turns.record("a", 0, 100);
        assert_eq!(turns.pass(&claim(&a, tickets[0].as_ref(), 1), 0), Pass::Wait);
        assert_eq!(turns.pass(&claim(&b, tickets[1].as_ref(), 1), 0), Pass::Owed);
    }

    #[test]
    fn a_batch_for_some_instances_gets_a_slot_but_saves_up_no_turns() {
        let (mut turns, [a, b]) = (Turns::default(), ["a".into(), "b".into()]);
        assert!([&a, &b].iter().all(|tenant| turns.is_next(&claim(tenant, None, 8), 0)));
        let is_a_next = |turns: &mut Turns| turns.is_next(&claim(&a, None, 8), 0);
        let ticket = turns.join("b", false, 1).unwrap();
        turns.record("a", 1, 1_000_000);
        assert!(!is_a_next(&mut turns));
        turns.record("b", 1, 1);
        assert!(is_a_next(&mut turns));

        turns.leave("b", &ticket);
        turns.join("b", true, 1);
        assert!(!is_a_next(&mut turns));
        turns.record("b", 1, MAX_LAG_TOKENS as u64);
        assert!(is_a_next(&mut turns));
    }

    #[test]
    fn a_tenant_at_another_gateway_is_a_competitor() {
        let (mut turns, tenant) = (Turns::default(), "a".into());
        let claim = claim(&tenant, None, CAPACITY);
        assert_eq!(turns.pass(&claim, 0), Pass::Alone);
        turns.elsewhere.insert("b".into(), (1, 1));
        turns.record("a", 3, 0);
        assert_eq!(turns.pass(&claim, 0), Pass::Owed);
        turns.record("a", 1, 0);
        assert_eq!(turns.pass(&claim, 0), Pass::FreeSlot);
    }
}
