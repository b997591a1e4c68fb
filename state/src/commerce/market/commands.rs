//! Handles the market commands, which set prices, rules and buyers, and which buy, extend and end leases.

use std::sync::Arc;

use crate::{
    Cluster,
    access::{Role, Token},
    commerce::{
        Commerce,
        market::{
            Adjustment, Buyer, BuyerSpec, Fact, Lease, LeasePhase, LeaseSecrets, Ledger,
            MAX_MICROS, Order, Price, QUOTE_MS, Tariff, Trade, Wish,
        },
    },
    model::Feature,
    model::{
        Answer, BuyerId, Earlier, FieldError, HeldBy, LeaseId, LeaseKind, NodeId, Outcome,
        Principal, Reply, Since, Standing,
        reasons::{Absent, Counted, NoSale, Problem, Refusal},
        rules::{self, clip},
    },
    scheduler::{power::PowerBudget, queues::Windows, sites::SiteRules},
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

impl Commerce {
    pub(crate) fn trade(
        cluster: &mut Cluster,
        trade: &Trade,
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Answer {
        match trade {
            Trade::SetPrice(price) => Self::set_price(cluster, price)?,
            Trade::SetRules(rules) => {
                rules.validate()?;
                // A node that has left the fabric may stay in the list.
                let is_new = |name: &&String| {
                    cluster
                        .commerce
                        .sale_rules()
                        .nodes
                        .as_ref()
                        .is_none_or(|old| !old.contains(*name))
                };
                let mut named = rules.sales.nodes.iter().flatten().filter(is_new);
                if let Some(name) = named.find(|name| cluster.node_named(name).is_none()) {
                    return Err(Absent::NodeNamed(clip(name.clone())).into());
                }
                if rules.queue != cluster.commerce.market.rules.queue {
                    Self::hold_unbilled(cluster, HeldBy::Operator, |_| true);
                }
                Arc::make_mut(&mut cluster.commerce.market).rules = rules.clone();
                Self::release_lease_hooks(cluster);
                cluster.commerce.market_hash = cluster.commerce.market.hash(cluster.meta.version);
            }
            Trade::SetBuyer(spec) => Self::set_buyer(cluster, spec)?,
            Trade::ChangeBuyer(change) => Self::change_buyer(cluster, change)?,
            Trade::Adjust(adjustment) => Self::adjust(cluster, adjustment)?,
            Trade::Remit(tenant, remittance) => return remittance.apply(tenant, cluster),
            Trade::Refer(tenant, remittance) => remittance.refer(tenant, cluster),
            Trade::SetStatus { tenant, status, ends_leases } => {
                Self::set_status(cluster, tenant, (*status, *ends_leases), by, outcome)?
            }
            Trade::Exhaust(tenant) => Self::exhaust(cluster, tenant, outcome),
            Trade::Buy(order) => return Self::buy(cluster, order, by).map(Reply::Lease),
            Trade::Extend { lease, more_ms, max_micros } => {
                Self::extend_lease(cluster, *lease, *more_ms, *max_micros, by)?
            }
            Trade::End { lease, waive } => Self::end_lease(cluster, *lease, *waive, by)?,
            Trade::Handed { lease, step, done, error } => {
                Self::handed(cluster, *lease, *step, done, error.as_deref(), outcome)
            }
            Trade::SetAccount { tenant, approved_micros, address } => {
                cluster.commerce.set_account(tenant, *approved_micros, address.as_deref())?
            }
            Trade::ChangeKeys { lease, add, revoke } => {
                Self::change_keys(cluster, *lease, (add, revoke), by, outcome)?
            }
            Trade::SetSecret(secret) => {
                Arc::make_mut(&mut cluster.commerce.market).secret.get_or_insert(*secret);
                cluster.commerce.market_hash = cluster.commerce.market.hash(cluster.meta.version);
            }
            Trade::ReplaceSecret(secret) => Self::replace_secret(cluster, *secret, outcome),
            Trade::EventsDelivered(number) => {
                *cluster.meta.events_delivered =
                    (*number).clamp(*cluster.meta.events_delivered, cluster.meta.last_billing)
            }
        }
        Ok(Reply::Done)
    }

    fn set_price(cluster: &mut Cluster, price: &Price) -> Result<(), Refusal> {
        price.validate()?;
        let Some(model) =
            cluster.index().model_spelled(&price.model).filter(|model| !model.is_empty())
        else {
            return Err(FieldError::invalid(
                "model",
                Problem::UnknownGpuModel { model: price.model.clone() },
            )
            .into());
        };
        if !price.site.is_empty()
            && cluster.fabric.nodes.iter().all(|node| node.site != *price.site)
        {
            return Err(FieldError::invalid(
                "site",
                Problem::UnknownSite { site: clip(price.site.0.clone()) },
            )
            .into());
        }
        if cluster.commerce.market.prices.len() >= PRICES {
            return Err(Refusal::too_many(Counted::Prices, PRICES));
        }
        // A price that began in the past would change quotes that were given already.
        let from_ms = price.from_ms.max(cluster.meta.now_ms);
        let set_ms =
            Since(if cluster.has(Earlier::AnnouncedPrices) { cluster.meta.now_ms } else { 0 });
        let price = Price { model: model.to_owned(), from_ms, set_ms, ..price.clone() };
        Arc::make_mut(&mut cluster.commerce.market).prices.push(price);
        cluster.commerce.market_hash = cluster.commerce.market.hash(cluster.meta.version);
        Ok(())
    }

    pub(crate) fn set_buyer(cluster: &mut Cluster, spec: &BuyerSpec) -> Result<(), Refusal> {
        let submits = |token: &Token| {
            token.role == Role::Submitter
                && token.tenant.as_ref() == Some(&spec.tenant)
                && cluster.now_ms() < token.expires_ms
        };
        let is_known =
            cluster.tenants.contains_key(&spec.tenant) || cluster.access.tokens().any(submits);
        let keeps_queues = is_known && cluster.has(Feature::BuyersKeepQueues);
        cluster.commerce.put_buyer(spec, keeps_queues)
    }

    fn put_buyer(&mut self, spec: &BuyerSpec, keeps_queues: bool) -> Result<(), Refusal> {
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
                keeps_queues: Since(keeps_queues),
            },
        );
        self.listed.buyers.insert(spec.tenant.clone(), id);
        Ok(())
    }

    fn adjust(cluster: &mut Cluster, adjustment: &Adjustment) -> Result<(), Refusal> {
        let Adjustment { tenant, micros, is_payment, reason } = adjustment.clone();
        Adjustment::check(micros, &reason)?;
        let id = cluster.commerce.buyer_named(&tenant).ok_or(Absent::Buyer(clip(tenant)))?.id;
        if is_payment {
            Self::book_payment(cluster, id, micros, Fact::Payment(micros, reason));
        } else {
            Self::book_correction(cluster, id, micros, reason);
        }
        Ok(())
    }

    fn buy(cluster: &mut Cluster, order: &Order, by: &Principal) -> Result<LeaseId, Refusal> {
        let mut lease = Self::lease_for(cluster, order, by)?;
        lease.set_keys(order.keys.clone(), Self::key_owner(cluster, by)?.as_deref());
        let (id, amount_micros) = (lease.id, lease.amount_micros);
        let buyer = cluster.commerce.buyers.get(lease.buyer).expect("buyers are never removed");
        let checked_micros =
            if cluster.has(Earlier::ApprovedAmounts) { amount_micros } else { order.amount_micros };
        let uses_approval =
            cluster.commerce.check_approval(buyer, (checked_micros, checked_micros), by)?;
        cluster.meta.last_lease = id.0;
        cluster.commerce.leases.insert(id, lease);
        Self::list_lease(cluster, id);
        Self::commit_to(cluster, id, amount_micros, uses_approval);
        Ok(id)
    }

    /// The time that a new lease needs to clear and provision these nodes before it begins.
    pub fn lease_lead_ms(view: &Cluster, kind: LeaseKind, nodes: &[NodeId]) -> u64 {
        let clear_ms = match kind {
            LeaseKind::Reserved => 0,
            LeaseKind::OnDemand => view.clear_ms(nodes),
            LeaseKind::Spot => {
                view.clear_ms(nodes).max(crate::scheduler::power::checks::spot_wait_ms(view, nodes))
            }
        };
        clear_ms + view.commerce.market.rules.hand_over_ms
    }

    /// The lease that an order would buy now. Only the order's nodes are examined.
    fn lease_for(view: &Cluster, order: &Order, by: &Principal) -> Result<Lease, Refusal> {
        order.validate()?;
        let (now_ms, rules) = (view.meta.now_ms, &view.commerce.market.rules);
        let buyer = view.commerce.buyer_named(&order.tenant).filter(|_| may_see(by, &order.tenant));
        let buyer = buyer.ok_or_else(|| Absent::Buyer(order.tenant.clone()))?;
        buyer.check_active()?;
        if !buyer.spec.kinds.contains(&order.kind) {
            return Err(NoSale::Kind(order.kind).into());
        }
        if view.commerce.leases.len() >= LEASES {
            return Err(Refusal::too_many(Counted::Leases, LEASES));
        }
        if order.windows.duration_ms <= order.notice_ms {
            return Err(NoSale::AllNotice.into());
        }
        let is_reserved = order.kind == LeaseKind::Reserved;
        let lead_ms = Self::lease_lead_ms(view, order.kind, &order.nodes);
        let first_ms = if is_reserved { order.windows.first_ms } else { now_ms + lead_ms };
        let windows = Windows { first_ms, ..order.windows };
        if !(now_ms.saturating_sub(QUOTE_MS)..=now_ms).contains(&order.quoted_ms)
            || first_ms < now_ms + lead_ms
        {
            return Err(NoSale::Expired.into());
        }
        Self::check_term(view, order.kind, &windows)?;
        let span = windows.padded(lead_ms, rules.hand_back_ms);
        if let Some(every_ms) = span.every_ms {
            rules::time("every", every_ms, span.duration_ms, u64::MAX)?;
        }
        let wish = Wish { span, take_ms: span.first_ms, is_punctual: is_reserved };
        let model = view.nodes.get(order.nodes[0]).map_or("", |node| &node.gpu_model);
        let mut gpus = 0;
        for id in &order.nodes {
            let node = view
                .nodes
                .get(*id)
                .filter(|node| node.gpu_model == model && Self::is_for_sale(view, node, &wish));
            gpus += node.ok_or(NoSale::Taken)?.gpus.len() as u32;
        }
        if view.commerce.market.is_voided((model, order.kind), order.quoted_ms) {
            return Err(NoSale::Voided.into());
        }
        if u64::from(gpus) > view.commerce.gpus_under_limits(order.kind) {
            return Err(NoSale::SoldOut.into());
        }
        Self::check_room(view, (model, order.kind), (&order.nodes, gpus), &span)?;
        if order.kind == LeaseKind::Spot {
            PowerBudget::for_spot(view)
                .check_spot(&order.nodes, windows.end_ms().min(order.windows.end_ms()))?;
        }
        let what = (model, order.kind, order.notice_ms);
        let site = SiteRules::common_site(view, order.nodes.iter().copied()).unwrap_or_default();
        let (_, amount_micros, quoted_highest_micros) =
            Self::priced(view, what, site, gpus, order.windows, order.quoted_ms)?;
        if amount_micros != order.amount_micros {
            return Err(NoSale::OtherPrice.into());
        }
        // A lease that begins later than it was quoted may reach into hours with other prices.
        let (tariffs, amount_micros, highest_micros) =
            Self::priced(view, what, site, gpus, windows, order.quoted_ms)?;
        let most_micros = order.amount_micros + order.amount_micros / 100 * ABOVE_QUOTE_PERCENT;
        if view.has(Earlier::ApprovedAmounts)
            && (highest_micros > quoted_highest_micros || amount_micros > most_micros)
        {
            return Err(NoSale::OtherPrice.into());
        }
        check_credit(buyer, amount_micros)?;
        let firm_notice_ms = FIRM_NOTICE_MS.min(windows.duration_ms / 10);
        Ok(Lease {
            id: LeaseId(view.meta.last_lease + 1),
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
            secrets: Since(LeaseSecrets::new(&view.commerce.market)),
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
        view: &Cluster,
        what: (&str, LeaseKind, u64),
        site: &str,
        gpus: u32,
        windows: Windows,
        at_ms: u64,
    ) -> Result<Priced, NoSale> {
        let term_ms = windows.within(0, u64::MAX).map(|(from_ms, to_ms)| to_ms - from_ms).sum();
        let tariffs = match view.has(Earlier::AnnouncedPrices) {
            true => view.commerce.market.tariffs((what, site), windows, term_ms, at_ms),
            false => {
                vec![(0, Tariff::of(&view.commerce.market.prices_at(at_ms), what, site, term_ms))]
            }
        };
        let (amount_micros, highest_micros) =
            view.commerce.checked_cost(&tariffs, gpus, windows)?;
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
    fn commit_to(cluster: &mut Cluster, id: LeaseId, amount_micros: u64, uses_approval: bool) {
        let Lease { buyer, kind, model, gpus, labels, .. } =
            cluster.commerce.leases.get(id).expect("the caller looked it up");
        let fact = Fact::Bought {
            kind: *kind,
            model: model.clone(),
            gpus: *gpus,
            amount_micros,
            labels: Box::new(labels.clone()),
        };
        let buyer = cluster.commerce.buyers.get_mut(*buyer).expect("buyers are never removed");
        buyer.owed_micros += i128::from(amount_micros);
        if uses_approval {
            *buyer.approved_micros = 0;
        }
        Self::note_lease(cluster, id, fact);
    }

    /// The leases of a buyer that still promise nodes.
    pub fn promising_leases(&self, buyer: BuyerId) -> Vec<LeaseId> {
        let own = (buyer, LeaseId(0))..=(buyer, LeaseId(u64::MAX));
        self.listed.promising.range(own).map(|(_, id)| *id).collect()
    }

    /// The leases whose nodes a buyer has now.
    pub(crate) fn open_leases(&self, buyer: BuyerId) -> impl Iterator<Item = &Lease> {
        let own = (buyer, LeaseId(0))..=(buyer, LeaseId(u64::MAX));
        let all = self.listed.promising.range(own).filter_map(|(_, id)| self.leases.get(*id));
        all.filter(|lease| lease.phase == LeasePhase::Open)
    }

    /// A lease that still promises nodes, if the principal may see it.
    pub(crate) fn live_lease(&self, id: LeaseId, by: &Principal) -> Result<&Lease, Refusal> {
        let lease = self.leases.get(id).filter(|lease| may_see(by, &lease.tenant));
        let lease = lease.ok_or(Absent::Lease(id))?;
        if lease.phase.promises() { Ok(lease) } else { Err(NoSale::Ended.into()) }
    }

    fn extend_lease(
        cluster: &mut Cluster,
        id: LeaseId,
        more_ms: u64,
        max_micros: Option<u64>,
        by: &Principal,
    ) -> Result<(), Refusal> {
        let lease = cluster.commerce.live_lease(id, by)?;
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
        cluster.commerce.sale_rules().check_open()?;
        cluster
            .commerce
            .sale_rules()
            .check_max_term(windows.end_ms() - lease.start_ms.max(cluster.meta.now_ms))?;
        let buyer = cluster.commerce.buyers.get(lease.buyer).expect("buyers are never removed");
        buyer.check_active()?;
        if !buyer.spec.kinds.contains(&lease.kind) {
            return Err(NoSale::Kind(lease.kind).into());
        }
        let span = windows.padded(lease.lead_ms, lease.hand_back_ms);
        let is_taken = |node: &NodeId| {
            cluster
                .promises_of(*node)
                .iter()
                .any(|other| other.lease != id && other.span.meets(&span))
                || cluster.reserved(*node).any(|one| one.spec.windows().meets(&span))
                || cluster
                    .nodes
                    .get(*node)
                    .is_some_and(|node| !cluster.commerce.sale_rules().sells(node))
        };
        if lease.nodes.iter().any(is_taken) {
            return Err(NoSale::Taken.into());
        }
        let notice_ms = if lease.kind == LeaseKind::Spot { lease.notice_ms } else { 0 };
        let added = Windows::once(lease.end_ms(), more_ms);
        let added_span = Windows::once(lease.span().end_ms(), more_ms);
        Self::check_room(
            cluster,
            (&lease.model, lease.kind),
            (&lease.nodes, lease.gpus),
            &added_span,
        )?;
        if lease.kind == LeaseKind::Spot {
            PowerBudget::for_spot(cluster).check_extension(&lease.nodes, &added)?;
        }
        let (tariffs, amount_micros, highest_micros) = Self::priced(
            cluster,
            (&lease.model, lease.kind, notice_ms),
            SiteRules::common_site(cluster, lease.nodes.iter().copied()).unwrap_or_default(),
            lease.gpus,
            added,
            cluster.meta.now_ms,
        )?;
        if max_micros.is_some_and(|most| highest_micros > most) {
            return Err(NoSale::AboveMax.into());
        }
        check_credit(buyer, amount_micros)?;
        let uses_approval = cluster.commerce.check_approval(
            buyer,
            (amount_micros, lease.amount_micros + amount_micros),
            by,
        )?;
        Self::change_lease(cluster, id, |this| {
            let lease = this.commerce.leases.get_mut(id).expect("looked up above");
            for (from_ms, tariff) in tariffs {
                if lease.tariffs.last().is_none_or(|(_, last)| *last != tariff) {
                    lease.tariffs.push((from_ms.max(added.first_ms), tariff));
                }
            }
            (lease.windows, lease.amount_micros) = (windows, lease.amount_micros + amount_micros);
        });
        Self::commit_to(cluster, id, amount_micros, uses_approval);
        Ok(())
    }

    pub(crate) fn end_lease(
        cluster: &mut Cluster,
        id: LeaseId,
        waive: bool,
        by: &Principal,
    ) -> Result<(), Refusal> {
        if waive && by.standing != Standing::RunsIt {
            return Err(FieldError::invalid("waive", Problem::OperatorsOnly).into());
        }
        let is_owed =
            cluster.commerce.leases.get(id).is_some_and(|lease| lease.phase == LeasePhase::Owed);
        let owes = match waive && is_owed {
            true => false,
            false => cluster.commerce.live_lease(id, by)?.kind == LeaseKind::Reserved && !waive,
        };
        // The buyer's jobs receive their grace period, which is billed. A suspension has already stopped them.
        let lease = cluster.commerce.leases.get(id).expect("looked up above");
        let nodes = lease.nodes.iter().filter_map(|node| cluster.nodes.get(*node));
        let jobs =
            nodes.flat_map(|node| node.owners()).filter_map(|one| cluster.allocations.get(one));
        if lease.kind != LeaseKind::Reserved
            && lease.phase.serves()
            && cluster.commerce.check_buyer(&lease.tenant).is_ok()
            && let Some(notice_ms) = jobs.map(|one| one.notice_ms.min(lease.notice_ms)).max()
        {
            Self::end_within(cluster, id, notice_ms);
            return Ok(());
        }
        Self::note_lease(cluster, id, Fact::End);
        Self::enter(cluster, id, if owes { LeasePhase::Owed } else { LeasePhase::Over });
        Ok(())
    }
}

pub(crate) fn may_see(by: &Principal, tenant: &str) -> bool {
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
