//! Handles the market commands, which set prices, rules and buyers, and which buy, extend and end leases.

mod accounts;
mod credit;
mod lifecycle;
mod outage;
mod recall;
mod replace;
mod restore;
mod secrets;
mod shrink;
mod ssh;
mod status;
mod tenure;
mod waivers;

use std::sync::Arc;

use super::Answer;
use crate::{
    Absent, Adjustment, Buyer, BuyerId, BuyerSpec, Cluster, Counted, Fact, Feature, FieldError,
    Lease, LeaseId, LeaseKind, LeasePhase, Ledger, NoSale, NodeId, Order, Outcome, PowerBudget,
    Price, Principal, Problem, QUOTE_MS, Refusal, Reply, Since, SiteRules, Standing, Tariff, Trade,
    Windows, Wish, cluster::clip, market::MAX_MICROS, rules,
};

const PRICES: usize = 16_384;
const BUYERS: usize = 65_536;
const LEASES: usize = 262_144;
/// How often the price of one lease may change by extensions.
const TARIFFS: u64 = 256;
/// The notice before a non-spot lease ends. For a short lease, it is a tenth of the window.
const FIRM_NOTICE_MS: u64 = 120_000;
/// How much a later start may add to a quoted amount. With none, a lease whose last hour costs more than its first
/// could never be bought.
const ABOVE_QUOTE_PERCENT: u64 = 5;

/// The tariffs of a lease, each with the time from which it applies; its cost; and its highest price per GPU-hour.
type Priced = (Vec<(u64, Tariff)>, u64, u64);

impl Cluster {
    pub(super) fn trade(&mut self, trade: &Trade, by: &Principal, outcome: &mut Outcome) -> Answer {
        match trade {
            Trade::SetPrice(price) => self.set_price(price)?,
            Trade::SetRules(rules) => {
                rules.validate()?;
                // A node that has left the fabric may stay in the list.
                let is_new = |name: &&String| {
                    self.sale_rules().nodes.as_ref().is_none_or(|old| !old.contains(*name))
                };
                let mut named = rules.sales.nodes.iter().flatten().filter(is_new);
                if let Some(name) = named.find(|name| self.node_named(name).is_none()) {
                    return Err(Absent::NodeNamed(clip(name.clone())).into());
                }
                if rules.queue != self.market.rules.queue {
                    self.hold_unbilled(crate::HeldBy::Operator, |_| true);
                }
                Arc::make_mut(&mut self.market).rules = rules.clone();
                self.release_lease_hooks();
                self.derived.market_hash = self.market.hash(self.meta.version);
            }
            Trade::SetBuyer(spec) => self.set_buyer(spec)?,
            Trade::ChangeBuyer(change) => self.change_buyer(change)?,
            Trade::Adjust(adjustment) => self.adjust(adjustment)?,
            Trade::Remit(tenant, remittance) => return remittance.apply(tenant, self),
            Trade::Refer(tenant, remittance) => remittance.refer(tenant, self),
            Trade::SetStatus { tenant, status, ends_leases } => {
                self.set_status(tenant, (*status, *ends_leases), by, outcome)?
            }
            Trade::Exhaust(tenant) => self.exhaust(tenant, outcome),
            Trade::Buy(order) => return self.buy(order, by).map(Reply::Lease),
            Trade::Extend { lease, more_ms, max_micros } => {
                self.extend_lease(*lease, *more_ms, *max_micros, by)?
            }
            Trade::End { lease, waive } => self.end_lease(*lease, *waive, by)?,
            Trade::Handed { lease, step, done, error } => {
                self.handed(*lease, *step, done, error.as_deref(), outcome)
            }
            Trade::SetAccount { tenant, approved_micros, address } => {
                self.set_account(tenant, *approved_micros, address.as_deref())?
            }
            Trade::ChangeKeys { lease, add, revoke } => {
                self.change_keys(*lease, (add, revoke), by, outcome)?
            }
            Trade::SetSecret(secret) => {
                Arc::make_mut(&mut self.market).secret.get_or_insert(*secret);
                self.derived.market_hash = self.market.hash(self.meta.version);
            }
            Trade::ReplaceSecret(secret) => self.replace_secret(*secret, outcome),
            Trade::EventsDelivered(number) => {
                *self.meta.events_delivered =
                    (*number).clamp(*self.meta.events_delivered, self.meta.last_billing)
            }
        }
        Ok(Reply::Done)
    }

    fn set_price(&mut self, price: &Price) -> Result<(), Refusal> {
        price.validate()?;
        let Some(model) =
            self.index().model_spelled(&price.model).filter(|model| !model.is_empty())
        else {
            return Err(FieldError::invalid(
                "model",
                Problem::UnknownGpuModel { model: price.model.clone() },
            )
            .into());
        };
        if !price.site.is_empty() && self.fabric.nodes.iter().all(|node| node.site != *price.site) {
            return Err(FieldError::invalid(
                "site",
                Problem::UnknownSite { site: clip(price.site.0.clone()) },
            )
            .into());
        }
        if self.market.prices.len() >= PRICES {
            return Err(Refusal::too_many(Counted::Prices, PRICES));
        }
        // A price that began in the past would change quotes that were given already.
        let from_ms = price.from_ms.max(self.meta.now_ms);
        let set_ms = Since(if self.has(Feature::AnnouncedPrices) { self.meta.now_ms } else { 0 });
        let price = Price { model: model.to_owned(), from_ms, set_ms, ..price.clone() };
        Arc::make_mut(&mut self.market).prices.push(price);
        self.derived.market_hash = self.market.hash(self.meta.version);
        Ok(())
    }

    fn set_buyer(&mut self, spec: &BuyerSpec) -> Result<(), Refusal> {
        rules::name("tenant", &spec.tenant)?;
        rules::range("credit", spec.credit_micros, 0, MAX_MICROS)?;
        rules::range("kinds", spec.kinds.len() as u64, 0, LeaseKind::ALL.len() as u64)?;
        if let Some(id) = self.buyer_named(&spec.tenant).map(|buyer| buyer.id) {
            if self.check_buyer(&spec.tenant) == Err(NoSale::BuyerClosed) {
                return Err(NoSale::BuyerClosed.into());
            }
            self.buyers.get_mut(id).expect("looked up above").spec = spec.clone();
            return Ok(());
        }
        if self.buyers.len() >= BUYERS {
            return Err(Refusal::too_many(Counted::Buyers, BUYERS));
        }
        let id = BuyerId(self.buyers.len() as u32 + 1); // buyers are never removed
        self.buyers.insert(
            id,
            Buyer {
                id,
                spec: spec.clone(),
                owed_micros: 0,
                ledger: Ledger::default(),
                job_time: Default::default(),
                approved_micros: Since(0),
                address: Since::default(),
                is_low: Since(false),
                open_token_picos: Since(0),
                token_limits: Since::default(),
                low_micros: Since(None),
                funded_micros: Since(0),
                stores_no_responses: Since(false),
                responses_epoch: Since(0),
                spending: Since::default(),
                status: Since::default(),
                referred: Since::default(),
            },
        );
        self.derived.market.buyers.insert(spec.tenant.clone(), id);
        Ok(())
    }

    fn adjust(&mut self, adjustment: &Adjustment) -> Result<(), Refusal> {
        let Adjustment { tenant, micros, is_payment, reason } = adjustment.clone();
        Adjustment::check(micros, &reason)?;
        let id = self.buyer_named(&tenant).ok_or(Absent::Buyer(clip(tenant)))?.id;
        if is_payment {
            self.book_payment(id, micros, Fact::Payment(micros, reason));
        } else {
            self.book_correction(id, micros, reason);
        }
        Ok(())
    }

    fn buy(&mut self, order: &Order, by: &Principal) -> Result<LeaseId, Refusal> {
        let mut lease = self.lease_for(order, by)?;
        lease.set_keys(order.keys.clone(), self.key_owner(by)?.as_deref());
        let (id, amount_micros) = (lease.id, lease.amount_micros);
        let buyer = self.buyers.get(lease.buyer).expect("buyers are never removed");
        let checked_micros =
            if self.has(Feature::ApprovedAmounts) { amount_micros } else { order.amount_micros };
        let uses_approval = self.check_approval(buyer, (checked_micros, checked_micros), by)?;
        self.meta.last_lease = id.0;
        self.leases.insert(id, lease);
        self.list_lease(id);
        self.commit_to(id, amount_micros, uses_approval);
        Ok(id)
    }

    /// The time that a new lease needs to clear and provision these nodes before it begins.
    pub fn lease_lead_ms(&self, kind: LeaseKind, nodes: &[NodeId]) -> u64 {
        let clear_ms = match kind {
            LeaseKind::Reserved => 0,
            LeaseKind::OnDemand => self.clear_ms(nodes),
            LeaseKind::Spot => self.clear_ms(nodes).max(super::power::spot_wait_ms(self, nodes)),
        };
        clear_ms + self.market.rules.hand_over_ms
    }

    /// The lease that an order would buy now. Only the order's nodes are examined.
    fn lease_for(&self, order: &Order, by: &Principal) -> Result<Lease, Refusal> {
        order.validate()?;
        let (now_ms, rules) = (self.meta.now_ms, &self.market.rules);
        let buyer = self.buyer_named(&order.tenant).filter(|_| may_see(by, &order.tenant));
        let buyer = buyer.ok_or_else(|| Absent::Buyer(order.tenant.clone()))?;
        buyer.check_active()?;
        if !buyer.spec.kinds.contains(&order.kind) {
            return Err(NoSale::Kind(order.kind).into());
        }
        if self.leases.len() >= LEASES {
            return Err(Refusal::too_many(Counted::Leases, LEASES));
        }
        if order.windows.duration_ms <= order.notice_ms {
            return Err(NoSale::AllNotice.into());
        }
        let is_reserved = order.kind == LeaseKind::Reserved;
        let lead_ms = self.lease_lead_ms(order.kind, &order.nodes);
        let first_ms = if is_reserved { order.windows.first_ms } else { now_ms + lead_ms };
        let windows = Windows { first_ms, ..order.windows };
        if !(now_ms.saturating_sub(QUOTE_MS)..=now_ms).contains(&order.quoted_ms)
            || first_ms < now_ms + lead_ms
        {
            return Err(NoSale::Expired.into());
        }
        self.check_term(order.kind, &windows)?;
        let span = windows.padded(lead_ms, rules.hand_back_ms);
        if let Some(every_ms) = span.every_ms {
            rules::time("every", every_ms, span.duration_ms, u64::MAX)?;
        }
        let wish = Wish { span, take_ms: span.first_ms, is_punctual: is_reserved };
        let model = self.nodes.get(order.nodes[0]).map_or("", |node| &node.gpu_model);
        let mut gpus = 0;
        for id in &order.nodes {
            let node = self
                .nodes
                .get(*id)
                .filter(|node| node.gpu_model == model && self.is_for_sale(node, &wish));
            gpus += node.ok_or(NoSale::Taken)?.gpus.len() as u32;
        }
        if self.market.is_voided((model, order.kind), order.quoted_ms) {
            return Err(NoSale::Voided.into());
        }
        if u64::from(gpus) > self.gpus_under_limits(order.kind) {
            return Err(NoSale::SoldOut.into());
        }
        self.check_room((model, order.kind), (&order.nodes, gpus), &span)?;
        if order.kind == LeaseKind::Spot {
            PowerBudget::for_spot(self)
                .check_spot(&order.nodes, windows.end_ms().min(order.windows.end_ms()))?;
        }
        let what = (model, order.kind, order.notice_ms);
        let site = SiteRules::common_site(self, order.nodes.iter().copied()).unwrap_or_default();
        let (_, amount_micros, quoted_highest_micros) =
            self.priced(what, site, gpus, order.windows, order.quoted_ms)?;
        if amount_micros != order.amount_micros {
            return Err(NoSale::OtherPrice.into());
        }
        // A lease that begins later than it was quoted may reach into hours with other prices.
        let (tariffs, amount_micros, highest_micros) =
            self.priced(what, site, gpus, windows, order.quoted_ms)?;
        let most_micros = order.amount_micros + order.amount_micros / 100 * ABOVE_QUOTE_PERCENT;
        if self.has(Feature::ApprovedAmounts)
            && (highest_micros > quoted_highest_micros || amount_micros > most_micros)
        {
            return Err(NoSale::OtherPrice.into());
        }
        check_credit(buyer, amount_micros)?;
        let firm_notice_ms = FIRM_NOTICE_MS.min(windows.duration_ms / 10);
        Ok(Lease {
            id: LeaseId(self.meta.last_lease + 1),
            buyer: buyer.id,
            tenant: order.tenant.clone(),
            user: clip(match by.standing {
                Standing::Tenant(_) => by.user.clone(),
                _ => order.tenant.clone(),
            }),
            kind: order.kind,
            model: model.to_owned(),
            gpus,
            nodes: order.nodes.clone(),
            level: order.level,
            replaces: order.replaces,
            labels: order.labels.clone(),
            keys: Vec::new(),
            key_owners: Since::default(),
            secrets: Since(crate::LeaseSecrets::new(&self.market)),
            windows,
            lead_ms,
            notice_ms: if order.kind == LeaseKind::Spot { order.notice_ms } else { firm_notice_ms },
            hand_back_ms: rules.hand_back_ms,
            removes_agent: rules.removes_agent,
            tariffs,
            amount_micros,
            phase: LeasePhase::Planned,
            start_ms: first_ms,
            sound_gpus: 0,
            breach_gpus: 0,
            breaches: 0,
            tenures: 0,
            is_recalled: false,
            failures: 0,
            last_failure: String::new(),
            billed_ms: now_ms,
            ledger: Ledger::default(),
            shrinks: order.shrinks,
            part_of: Since(None),
            split_priced_ms: Since(0),
        })
    }

    /// The tariffs of GPUs of a model, kind and notice for some windows, by the price book as it was at `at_ms`. Also
    /// what the windows cost, and the highest price of a GPU-hour in them.
    pub fn priced(
        &self,
        what: (&str, LeaseKind, u64),
        site: &str,
        gpus: u32,
        windows: Windows,
        at_ms: u64,
    ) -> Result<Priced, NoSale> {
        let term_ms = windows.within(0, u64::MAX).map(|(from_ms, to_ms)| to_ms - from_ms).sum();
        let tariffs = match self.has(Feature::AnnouncedPrices) {
            true => self.market.tariffs((what, site), windows, term_ms, at_ms),
            false => vec![(0, Tariff::of(&self.market.prices_at(at_ms), what, site, term_ms))],
        };
        let (amount_micros, highest_micros) = self.checked_cost(&tariffs, gpus, windows)?;
        Ok((tariffs, amount_micros, highest_micros))
    }

    /// What the windows cost, and their highest price per GPU-hour. All of their time must have a price.
    pub(crate) fn checked_cost(
        &self,
        tariffs: &[(u64, Tariff)],
        gpus: u32,
        windows: Windows,
    ) -> Result<(u64, u64), NoSale> {
        let (mut amount, mut lowest, mut highest) = (0, None::<u64>, 0);
        let ends = tariffs.iter().skip(1).map(|(from_ms, _)| *from_ms).chain([u64::MAX]);
        for ((from_ms, tariff), to_ms) in tariffs.iter().zip(ends) {
            if windows.within(*from_ms, to_ms).next().is_some() {
                let (cost, (low, high)) = tariff.cost(gpus, windows.within(*from_ms, to_ms));
                (amount, highest) = (amount + cost, high.max(highest));
                lowest = Some(lowest.map_or(low, |lowest| lowest.min(low)));
            }
        }
        match u64::try_from(amount) {
            Ok(amount)
                if lowest >= Some(self.market.rules.floor_micros.max(1))
                    && amount <= MAX_MICROS =>
            {
                Ok((amount, highest))
            }
            _ => Err(NoSale::NoPrice),
        }
    }

    /// Counts time that was bought against the buyer's credit, and writes its record.
    fn commit_to(&mut self, id: LeaseId, amount_micros: u64, uses_approval: bool) {
        let Lease { buyer, kind, model, gpus, labels, .. } =
            self.leases.get(id).expect("the caller looked it up");
        let fact = Fact::Bought {
            kind: *kind,
            model: model.clone(),
            gpus: *gpus,
            amount_micros,
            labels: Box::new(labels.clone()),
        };
        let buyer = self.buyers.get_mut(*buyer).expect("buyers are never removed");
        buyer.owed_micros += i128::from(amount_micros);
        if uses_approval {
            *buyer.approved_micros = 0;
        }
        self.note_lease(id, fact);
    }

    /// The leases of a buyer that still promise nodes.
    fn promising_leases(&self, buyer: BuyerId) -> Vec<LeaseId> {
        let own = (buyer, LeaseId(0))..=(buyer, LeaseId(u64::MAX));
        self.derived.market.promising.range(own).map(|(_, id)| *id).collect()
    }

    /// A lease that still promises nodes, if the principal may see it.
    fn live_lease(&self, id: LeaseId, by: &Principal) -> Result<&Lease, Refusal> {
        let lease = self.leases.get(id).filter(|lease| may_see(by, &lease.tenant));
        let lease = lease.ok_or(Absent::Lease(id))?;
        if lease.phase.promises() { Ok(lease) } else { Err(NoSale::Ended.into()) }
    }

    fn extend_lease(
        &mut self,
        id: LeaseId,
        more_ms: u64,
        max_micros: Option<u64>,
        by: &Principal,
    ) -> Result<(), Refusal> {
        let lease = self.live_lease(id, by)?;
        if lease.phase == LeasePhase::Ending {
            return Err(NoSale::Ended.into());
        }
        if lease.windows.every_ms.is_some() {
            return Err(FieldError::invalid("lease", Problem::RepeatingLease).into());
        }
        rules::time("for", more_ms, 1_000, u64::MAX / 4)?;
        rules::range("extensions", lease.tariffs.len() as u64, 0, TARIFFS)?;
        let windows = Windows::once(lease.start_ms, lease.windows.duration_ms + more_ms);
        Order::check_windows(lease.kind, &windows)?;
        self.sale_rules().check_open()?;
        self.sale_rules()
            .check_max_term(windows.end_ms() - lease.start_ms.max(self.meta.now_ms))?;
        let buyer = self.buyers.get(lease.buyer).expect("buyers are never removed");
        buyer.check_active()?;
        if !buyer.spec.kinds.contains(&lease.kind) {
            return Err(NoSale::Kind(lease.kind).into());
        }
        let span = windows.padded(lease.lead_ms, lease.hand_back_ms);
        let is_taken = |node: &crate::NodeId| {
            self.promises_of(*node).iter().any(|other| other.lease != id && other.span.meets(&span))
                || self.reserved(*node).any(|one| one.spec.windows().meets(&span))
                || self.nodes.get(*node).is_some_and(|node| !self.sale_rules().sells(node))
        };
        if lease.nodes.iter().any(is_taken) {
            return Err(NoSale::Taken.into());
        }
        let notice_ms = if lease.kind == LeaseKind::Spot { lease.notice_ms } else { 0 };
        let added = Windows::once(lease.end_ms(), more_ms);
        let added_span = Windows::once(lease.span().end_ms(), more_ms);
        self.check_room((&lease.model, lease.kind), (&lease.nodes, lease.gpus), &added_span)?;
        if lease.kind == LeaseKind::Spot {
            PowerBudget::for_spot(self).check_extension(&lease.nodes, &added)?;
        }
        let (tariffs, amount_micros, highest_micros) = self.priced(
            (&lease.model, lease.kind, notice_ms),
            SiteRules::common_site(self, lease.nodes.iter().copied()).unwrap_or_default(),
            lease.gpus,
            added,
            self.meta.now_ms,
        )?;
        if max_micros.is_some_and(|most| highest_micros > most) {
            return Err(NoSale::AboveMax.into());
        }
        check_credit(buyer, amount_micros)?;
        let uses_approval =
            self.check_approval(buyer, (amount_micros, lease.amount_micros + amount_micros), by)?;
        self.change_lease(id, |this| {
            let lease = this.leases.get_mut(id).expect("looked up above");
            for (from_ms, tariff) in tariffs {
                if lease.tariffs.last().is_none_or(|(_, last)| *last != tariff) {
                    lease.tariffs.push((from_ms.max(added.first_ms), tariff));
                }
            }
            (lease.windows, lease.amount_micros) = (windows, lease.amount_micros + amount_micros);
        });
        self.commit_to(id, amount_micros, uses_approval);
        Ok(())
    }

    fn end_lease(&mut self, id: LeaseId, waive: bool, by: &Principal) -> Result<(), Refusal> {
        if waive && by.standing != Standing::RunsIt {
            return Err(FieldError::invalid("waive", Problem::OperatorsOnly).into());
        }
        let is_owed = self.leases.get(id).is_some_and(|lease| lease.phase == LeasePhase::Owed);
        let owes = match waive && is_owed {
            true => false,
            false => self.live_lease(id, by)?.kind == LeaseKind::Reserved && !waive,
        };
        // The buyer's jobs receive their grace period, which is billed. A suspension has already stopped them.
        let lease = self.leases.get(id).expect("looked up above");
        let nodes = lease.nodes.iter().filter_map(|node| self.nodes.get(*node));
        let jobs = nodes.flat_map(|node| node.owners()).filter_map(|one| self.allocations.get(one));
        if lease.kind != LeaseKind::Reserved
            && lease.phase.serves()
            && self.check_buyer(&lease.tenant).is_ok()
            && let Some(notice_ms) = jobs.map(|one| one.notice_ms.min(lease.notice_ms)).max()
        {
            self.end_within(id, notice_ms);
            return Ok(());
        }
        self.note_lease(id, Fact::End);
        self.enter(id, if owes { LeasePhase::Owed } else { LeasePhase::Over });
        Ok(())
    }
}

pub(super) fn may_see(by: &Principal, tenant: &str) -> bool {
    !matches!(&by.standing, Standing::Tenant(own) if own != tenant)
}

fn check_credit(buyer: &Buyer, amount_micros: u64) -> Result<(), NoSale> {
    let left = buyer.free_micros().max(0);
    match u64::try_from(left) {
        Ok(left_micros) if left_micros < amount_micros => {
            Err(NoSale::Credit { left_micros, amount_micros })
        }
        _ => Ok(()),
    }
}
