//! Computes a quote: the nodes available to a buyer, the start time, the price, and alternatives that are cheaper or
//! available.

use std::collections::BTreeSet;

use rowen_state::{
    Cluster,
    commerce::{
        Commerce,
        market::{Labels, Order, Price, QUOTE_MS, Wish},
    },
    model::{GuaranteedShape, LeaseKind, NodeId, reasons::NoSale},
    scheduler::{accounting::HOUR_MS, queues::Windows},
};

use super::stock::{Selection, Stock, single_nodes};
use crate::basis::Basis;

pub(super) const MINUTE_MS: u64 = 60_000;
/// The most starts that are tried for one inquiry.
const MAX_STARTS: usize = 8;
/// The most alternatives with another model, kind or grace period.
const MAX_ALTERNATIVES: usize = 3;

/// The requested start of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    /// As soon as possible.
    Now,
    /// At this Unix time.
    At(u64),
    /// At the cheapest time up to this Unix time.
    Before(u64),
}

/// A request for a quote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inquiry {
    /// The nodes.
    pub shape: GuaranteedShape,
    /// Asks for enough whole nodes to have this many GPUs, instead of for `shape`.
    pub gpus: Option<u32>,
    /// The GPU model. `None` selects the cheapest available model.
    pub model: Option<String>,
    /// The kind of lease.
    pub kind: LeaseKind,
    /// The grace period of a spot lease. `None` selects the longest one that has a price.
    pub notice_ms: Option<u64>,
    /// When the lease begins. Only a reserved lease can begin later.
    pub begin: Begin,
    /// The duration and the repetition of the lease's windows. Their start is ignored.
    pub windows: Windows,
    /// The most that a GPU-hour may cost.
    pub max_micros: Option<u64>,
    /// The site. `None` selects the cheapest available site.
    pub site: Option<String>,
}

/// A lease that can be bought.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quote {
    /// The order that buys the lease. The caller adds the tenant.
    pub order: Order,
    /// The shape of the nodes.
    pub shape: GuaranteedShape,
    /// The GPU model.
    pub model: String,
    /// The number of GPUs.
    pub gpus: u32,
    /// The highest price of a GPU-hour in its windows.
    pub highest_micros: u64,
    /// When the quote expires. A quote does not reserve its nodes.
    pub holds_until_ms: u64,
}

/// How an alternative differs from the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Differs {
    /// The lease begins later.
    Later,
    /// The nodes can be anywhere in the cluster.
    Shape,
    /// The GPU model differs.
    Model,
    /// The kind or the grace period differs.
    Terms,
}

/// The answer to an inquiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quoted {
    /// The requested lease, or why it is not available.
    pub quote: Result<Quote, NoSale>,
    /// Cheaper alternatives, or available ones if the requested lease is not available.
    pub others: Vec<(Differs, Quote)>,
}

/// A GPU model, a lease kind and a grace period.
type Terms<'a> = (&'a str, LeaseKind, u64);

/// Answers an inquiry. The same view always gives the same answer.
pub fn quote<'a>(basis: impl Into<Basis<'a>>, inquiry: &Inquiry) -> Quoted {
    quote_on(&basis.into(), inquiry)
}

fn quote_on(basis: &Basis<'_>, inquiry: &Inquiry) -> Quoted {
    let view = basis.view();
    let mut prices = view.commerce().market().prices_at(view.now_ms());
    // A reserved lease can start after an announced price has taken effect.
    let is_coming =
        |price: &&Price| price.kind == LeaseKind::Reserved && price.from_ms > view.now_ms();
    prices.extend(view.commerce().market().prices.iter().filter(is_coming));
    let sold: BTreeSet<Terms<'_>> =
        prices.iter().map(|price| (&*price.model, price.kind, price.notice_ms)).collect();
    let search = Search {
        stock: Stock::new(basis),
        inquiry,
        prices,
        handed_over_ms: handed_over_ms(view),
        soonest_ms: soonest_ms(view),
    };
    let is_model =
        |model: &str| inquiry.model.as_ref().is_none_or(|own| own.eq_ignore_ascii_case(model));
    let fitting =
        || sold.iter().filter(|(model, kind, _)| is_model(model) && *kind == inquiry.kind);
    let notice_ms = inquiry.notice_ms.or_else(|| fitting().map(|(.., notice_ms)| *notice_ms).max());
    let (asked, rest): (Vec<Terms<'_>>, Vec<Terms<'_>>) = sold.iter().partition(|terms| {
        is_model(terms.0) && (terms.1, Some(terms.2)) == (inquiry.kind, notice_ms)
    });
    let starts = search.starts(inquiry.kind, inquiry.begin);
    let quote = search.cheapest(inquiry.shape, &asked, &starts, u64::MAX);

    let below =
        quote.as_ref().map_or(u64::MAX, |quote| quote.order.amount_micros / u64::from(quote.gpus));
    let mut others = Vec::new();
    let reserved: Vec<Terms<'_>> = sold
        .iter()
        .copied()
        .filter(|(model, kind, _)| is_model(model) && *kind == LeaseKind::Reserved)
        .collect();
    let first_ms = starts.iter().copied().min().unwrap_or(0).max(search.soonest_ms);
    let later = match quote {
        Err(NoSale::Taken) => search.free_times(first_ms, u64::MAX),
        _ => hours(first_ms, first_ms + 24 * HOUR_MS).collect(),
    };
    others.extend(
        search.cheapest(inquiry.shape, &reserved, &later, below).map(|one| (Differs::Later, one)),
    );
    if let (Err(NoSale::Taken), Some(nodes)) = (&quote, inquiry.shape.nodes) {
        let anywhere = single_nodes(inquiry.shape.count.saturating_mul(nodes));
        others.extend(
            search.cheapest(anywhere, &asked, &starts, below).map(|one| (Differs::Shape, one)),
        );
    }
    let may_be_now = inquiry.windows.every_ms.is_none() && !matches!(inquiry.begin, Begin::At(_));
    let rest = rest.into_iter().filter(|(model, kind, _)| match is_model(model) {
        true => may_be_now || *kind == LeaseKind::Reserved,
        false => *kind == inquiry.kind,
    });
    let found = rest.filter_map(|terms| {
        let differs = if is_model(terms.0) { Differs::Terms } else { Differs::Model };
        let starts = search.starts(terms.1, inquiry.begin);
        Some((differs, search.cheapest(inquiry.shape, &[terms], &starts, below).ok()?))
    });
    others.extend(found.take(MAX_ALTERNATIVES));
    Quoted { quote, others }
}

/// Whether a lease of this kind that ends at `end_ms` would keep one of these nodes from a waiting gang.
pub fn delays_a_run<'a>(
    basis: impl Into<Basis<'a>>,
    kind: LeaseKind,
    nodes: &[NodeId],
    end_ms: u64,
) -> bool {
    let stock = Stock::new(&basis.into());
    let view = stock.view;
    let until_ms = end_ms.saturating_add(view.commerce().market().rules.hand_back_ms);
    nodes
        .iter()
        .filter_map(|node| view.pos_of(*node))
        .any(|pos| stock.needed_ms(pos, kind) < until_ms)
}

/// When the nodes of any filler or preemptible job could be provisioned, if it were preempted now.
pub(super) fn handed_over_ms(view: &Cluster) -> u64 {
    view.now_ms()
        + view.longest_clear_ms().max(view.longest_job_clear_ms())
        + view.commerce().market().rules.hand_over_ms
}

/// The first start of a reserved lease that leaves a minute to buy it.
pub(super) fn soonest_ms(view: &Cluster) -> u64 {
    (handed_over_ms(view) + MINUTE_MS).next_multiple_of(MINUTE_MS)
}

/// The full hours after `after_ms`, up to and including `until_ms`.
fn hours(after_ms: u64, until_ms: u64) -> impl Iterator<Item = u64> {
    (after_ms / HOUR_MS + 1..=until_ms / HOUR_MS).map(|hour| hour * HOUR_MS)
}

/// Sites with the same prices: the name under which they are priced, and whether each site is among them.
type Zone<'a> = (&'a str, Vec<bool>);

/// One zone for each site that has its own prices, and one for all others. A lease never spans two zones.
fn zones<'a>(
    view: &'a Cluster,
    prices: impl Iterator<Item = &'a Price>,
    only: Option<&str>,
) -> Vec<Zone<'a>> {
    let sites = view.index().domains(rowen_topology::Level::Site);
    let priced: BTreeSet<&str> = prices
        .filter(|price| price.micros > 0)
        .map(|price| price.site.as_str())
        .chain([""])
        .collect();
    let is_in = |zone: &str, site: &str| {
        only.is_none_or(|only| only == site)
            && zone == priced.get(site).copied().unwrap_or_default()
    };
    let all = priced
        .iter()
        .map(|zone| (*zone, sites.iter().map(|site| is_in(zone, &site.name)).collect()));
    all.filter(|(_, sites): &Zone<'_>| sites.contains(&true)).collect()
}

struct Search<'a> {
    stock: Stock<'a>,
    inquiry: &'a Inquiry,
    prices: Vec<&'a Price>,
    handed_over_ms: u64,
    soonest_ms: u64,
}

impl Search<'_> {
    /// The candidate start times.
    fn starts(&self, kind: LeaseKind, begin: Begin) -> Vec<u64> {
        match (kind, begin) {
            (LeaseKind::Reserved, Begin::Now) => vec![self.soonest_ms],
            (LeaseKind::Reserved, Begin::At(start_ms)) => vec![start_ms],
            (LeaseKind::Reserved, Begin::Before(last_ms)) => {
                let first_ms = self.soonest_ms.min(last_ms);
                let day = hours(first_ms, last_ms.min(first_ms + 24 * HOUR_MS));
                day.chain(self.free_times(first_ms, last_ms)).chain([first_ms, last_ms]).collect()
            }
            _ => vec![self.handed_over_ms],
        }
    }

    /// A sample of the times in a range at which released nodes could be provisioned. It includes the last such time.
    fn free_times(&self, after_ms: u64, until_ms: u64) -> Vec<u64> {
        let view = self.stock.view;
        let reserved = view.reservations().values().map(|one| one.end_ms());
        let start_ms = |free_ms: u64| {
            (free_ms + view.commerce().market().rules.hand_over_ms).next_multiple_of(MINUTE_MS)
        };
        let all = self.stock.ends_ms().chain(reserved).map(start_ms);
        let mut all: Vec<u64> =
            all.filter(|at_ms| (after_ms + 1..=until_ms).contains(at_ms)).collect();
        all.sort_unstable();
        all.dedup();
        let step = all.len().div_ceil(MAX_STARTS).max(1);
        all.into_iter().rev().step_by(step).collect()
    }

    /// The cheapest quote with one of these terms and starts, if a GPU costs less than `below_micros`. Ties go to the
    /// earliest start.
    fn cheapest(
        &self,
        shape: GuaranteedShape,
        terms: &[Terms<'_>],
        starts: &[u64],
        below_micros: u64,
    ) -> Result<Quote, NoSale> {
        let view = self.stock.view;
        let coming =
            view.commerce().market().prices.iter().filter(|price| price.from_ms > view.now_ms());
        let prices = self
            .prices
            .iter()
            .copied()
            .chain(coming)
            .filter(|price| terms.contains(&(&*price.model, price.kind, price.notice_ms)));
        let zones = zones(view, prices, self.inquiry.site.as_deref());
        let all =
            zones.iter().map(|zone| self.cheapest_in(zone, shape, terms, starts, below_micros));
        let rank = |found: &Result<Quote, NoSale>| match found {
            Ok(quote) => Ok((
                quote.order.amount_micros / u64::from(quote.gpus),
                quote.order.windows.first_ms,
            )),
            Err(why) => Err((*why == NoSale::NoPrice, *why == NoSale::Taken)),
        };
        all.min_by_key(rank).unwrap_or(Err(NoSale::NoPrice))
    }

    fn cheapest_in(
        &self,
        zone: &Zone<'_>,
        shape: GuaranteedShape,
        terms: &[Terms<'_>],
        starts: &[u64],
        below_micros: u64,
    ) -> Result<Quote, NoSale> {
        let (mut why_not, mut priced) = (NoSale::NoPrice, Vec::new());
        for (terms, first_ms) in
            terms.iter().flat_map(|terms| starts.iter().map(move |at_ms| (*terms, *at_ms)))
        {
            match self.price(zone, terms, 1, Windows { first_ms, ..self.inquiry.windows }) {
                Err(NoSale::AboveMax) => why_not = NoSale::AboveMax,
                // Rounding may make the same price seem a little lower for one GPU than for all.
                Ok((micros, _)) if micros.saturating_add(24) < below_micros => {
                    priced.push((micros, first_ms, terms))
                }
                _ => {}
            }
        }
        priced.sort_unstable();
        // If the cheapest starts have no capacity, the latest start is the most likely to have some.
        let last = priced.iter().skip(MAX_STARTS).max_by_key(|(_, first_ms, _)| *first_ms);
        for (_, first_ms, terms) in priced.iter().take(MAX_STARTS).chain(last) {
            match self.quote_at(zone, shape, *terms, *first_ms) {
                Ok(quote) => return Ok(quote),
                Err(why) => why_not = why,
            }
        }
        Err(why_not)
    }

    /// The amount for a lease, and its highest price of a GPU-hour, unless that exceeds the inquiry's maximum.
    fn price(
        &self,
        zone: &Zone<'_>,
        terms: Terms<'_>,
        gpus: u32,
        windows: Windows,
    ) -> Result<(u64, u64), NoSale> {
        let view = self.stock.view;
        let (_, amount_micros, highest_micros) =
            Commerce::priced(view, terms, zone.0, gpus, windows, view.now_ms())?;
        if self.inquiry.max_micros.is_some_and(|most| highest_micros > most) {
            return Err(NoSale::AboveMax);
        }
        Ok((amount_micros, highest_micros))
    }

    /// Selects the nodes and computes the price for one start time.
    fn quote_at(
        &self,
        zone: &Zone<'_>,
        shape: GuaranteedShape,
        terms: Terms<'_>,
        first_ms: u64,
    ) -> Result<Quote, NoSale> {
        let (view, (model, kind, notice_ms)) = (self.stock.view, terms);
        let (now_ms, rules, is_reserved) =
            (view.now_ms(), &view.commerce().market().rules, kind == LeaseKind::Reserved);
        if self.inquiry.windows.duration_ms <= notice_ms {
            return Err(NoSale::AllNotice);
        }
        if first_ms < now_ms + rules.hand_over_ms {
            return Err(NoSale::TooSoon { least_s: (self.soonest_ms - now_ms).div_ceil(1_000) });
        }
        let windows = Windows { first_ms, ..self.inquiry.windows };
        Commerce::check_term(view, kind, &windows)?;
        let span = windows.padded(
            if is_reserved { rules.hand_over_ms } else { first_ms - now_ms },
            rules.hand_back_ms,
        );
        let wish = Wish { span, take_ms: span.first_ms, is_punctual: is_reserved };
        let id = view.index().model_id(model).ok_or(NoSale::Taken)?;
        let pick = |power_until_ms| {
            let selection = Selection { model: id, kind, sites: &zone.1, power_until_ms };
            match self.inquiry.gpus {
                Some(gpus) => self.stock.pick_gpus(gpus, selection, &wish),
                None => self.stock.pick(shape, selection, &wish),
            }
        };
        let mut nodes = pick(None).ok_or(NoSale::Taken)?;
        if kind == LeaseKind::Spot
            && let Err(why) = self.stock.spot_power().check_spot(&nodes, windows.end_ms())
        {
            nodes = pick(Some(windows.end_ms())).ok_or(why)?;
        }
        // The usual start leaves no time to stop extra replicas or to shed work, because most nodes need neither.
        let ready_ms = now_ms + Commerce::lease_lead_ms(view, kind, &nodes);
        if ready_ms > first_ms {
            return self.quote_at(zone, shape, terms, ready_ms);
        }
        let shape = self.inquiry.gpus.map_or(shape, |_| single_nodes(nodes.len() as u32));
        let gpus = nodes
            .iter()
            .filter_map(|node| view.nodes().get(*node))
            .map(|node| node.gpus.len() as u32)
            .sum();
        if u64::from(gpus) > view.commerce().gpus_under_limits(kind) {
            return Err(NoSale::SoldOut);
        }
        Commerce::check_room(view, (model, kind), (&nodes, gpus), &span)?;
        let (amount_micros, highest_micros) = self.price(zone, terms, gpus, windows)?;
        let last_ms =
            if is_reserved { wish.take_ms.saturating_sub(view.clear_ms(&nodes)) } else { u64::MAX };
        let order = Order {
            tenant: String::new(),
            kind,
            notice_ms,
            nodes,
            level: shape.level,
            windows,
            quoted_ms: now_ms,
            amount_micros,
            replaces: true,
            labels: Labels::default(),
            keys: Vec::new(),
            shrinks: false.into(),
        };
        Ok(Quote {
            order,
            shape,
            model: model.to_owned(),
            gpus,
            highest_micros,
            holds_until_ms: last_ms.min(now_ms + QUOTE_MS),
        })
    }
}
