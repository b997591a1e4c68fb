//! Lists the nodes that are for sale now or in the future. Each node is offered for its first gap between gangs, leases
//! and reservations.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    commerce::{
        Commerce,
        market::{Tariff, Wish},
    },
    model::{GuaranteedShape, LeaseKind},
    scheduler::{power::PowerCost, queues::Windows},
};
use rowen_topology::{Level, NodePos, NodeRecord};

use super::{
    quote::{MINUTE_MS, handed_over_ms, soonest_ms},
    stock::Stock,
};
use crate::{basis::Basis, grant::NEVER};

/// A shorter gap is not offered.
const MIN_GAP_MS: u64 = 10 * MINUTE_MS;
/// The most leases and reservations of a node that the search for a gap skips.
const MAX_SKIPPED: usize = 16;
/// The most offers in a list. The earliest offers are kept.
const MAX_OFFERS: usize = 1_000;

/// Nodes that are for sale during a window. A buyer can take any subset of the nodes and any part of the window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offered<'a> {
    /// The GPU model.
    pub model: String,
    /// The kind of lease. The same nodes may be offered as several kinds.
    pub kind: LeaseKind,
    /// The grace period of a spot lease, or 0 for other kinds.
    pub notice_ms: u64,
    /// The number of blocks, and of nodes in each block.
    pub shape: GuaranteedShape,
    /// The number of GPUs on these nodes.
    pub gpus: u32,
    /// The hardware of each node.
    pub node: NodeType<'a>,
    /// The earliest start of a lease.
    pub start_ms: u64,
    /// The latest end that leaves time for deprovisioning before the nodes are needed. `None` if nothing needs them yet.
    pub end_ms: Option<u64>,
    /// The lowest and the highest price of a GPU-hour during a day, without discounts.
    pub price_micros: (u64, u64),
}

/// The hardware and the site of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeType<'a> {
    /// The number of GPUs.
    pub gpus: u16,
    /// The memory of each GPU.
    pub gpu_memory_mib: u64,
    /// The number of hardware threads.
    pub cpus: u32,
    /// The main memory.
    pub memory_mib: u64,
    /// The number of links to leaf switches.
    pub links: u32,
    /// The model of the network adapters. Empty if unknown.
    pub nic_model: &'a str,
    /// The name of the site.
    pub site: &'a str,
}

impl NodeType<'_> {
    /// The type of a node in the fabric.
    pub fn of(node: &NodeRecord) -> NodeType<'_> {
        NodeType {
            gpus: node.gpu_count,
            gpu_memory_mib: node.gpu_memory_mib,
            cpus: node.cpus,
            memory_mib: node.memory_mib,
            links: node.leafs.len() as u32,
            nic_model: &node.nic_model,
            site: &node.site,
        }
    }
}

/// All offers, the earliest first, and the GPUs of each model that a lease could take now.
pub fn offers<'a>(basis: impl Into<Basis<'a>>) -> (Vec<Offered<'a>>, BTreeMap<String, u64>) {
    offers_on(&basis.into())
}

fn offers_on<'a>(basis: &Basis<'a>) -> (Vec<Offered<'a>>, BTreeMap<String, u64>) {
    let view = basis.view();
    let rules = &view.commerce().market().rules;
    let prices = view.commerce().market().prices_at(view.now_ms());
    let sold: BTreeSet<_> =
        prices.iter().map(|price| (&*price.model, price.kind, price.notice_ms)).collect();
    let sites = || view.index().domains(Level::Site).iter().map(|site| &*site.name);
    let range = |(terms, site)| {
        let day = Tariff::of(&prices, terms, site, 0).by_hour.map(|(_, micros)| micros);
        let day = || day.into_iter().filter(|micros| *micros >= rules.floor_micros.max(1));
        Some((terms, site, (day().min()?, day().max()?)))
    };
    let sold: Vec<_> = sold
        .into_iter()
        .flat_map(|terms| sites().map(move |site| (terms, site)))
        .filter_map(range)
        .collect();
    if sold.is_empty() {
        return Default::default();
    }
    let stock = Stock::new(basis);
    // Kinds get the same nodes unless a limit, a guarantee, the forecast or a waiting gang treats them differently.
    let sales = view.commerce().sale_rules();
    let spot_differs = view.queue_len() > 0
        || !view.queues().is_empty()
        || sales.uses_forecast
        || !view.power().is_empty();
    let like = |kind| match kind {
        _ if sales.kind_gpus.iter().any(Option::is_some) => kind,
        LeaseKind::Spot if spot_differs => kind,
        _ => LeaseKind::OnDemand,
    };
    let (mut all, mut now) = (Vec::new(), BTreeMap::new());
    for group in LeaseKind::ALL.into_iter().filter(|_| !sales.is_closed) {
        let sold: Vec<Product<'_>> =
            sold.iter().copied().filter(|((_, kind, _), ..)| like(*kind) == group).collect();
        let (offers, gpus_now) = offers_of(&stock, group, &sold);
        all.extend(offers);
        for (model, gpus) in gpus_now {
            now.entry(model).and_modify(|most: &mut u64| *most = gpus.max(*most)).or_insert(gpus);
        }
    }
    all.sort_by_key(|offer| offer.start_ms);
    all.truncate(MAX_OFFERS);
    (all, now)
}

/// A GPU model, a lease kind and a grace period, with a site and its lowest and highest price.
type Product<'a> = ((&'a str, LeaseKind, u64), &'a str, (u64, u64));

/// The offers for `sold` on the nodes that a lease of the kind `like` may take.
fn offers_of<'a>(
    stock: &Stock<'a>,
    like: LeaseKind,
    sold: &[Product<'_>],
) -> (Vec<Offered<'a>>, BTreeMap<String, u64>) {
    let (view, index) = (stock.view, stock.view.index());
    let (now_ms, reserved_ms) = (handed_over_ms(view), soonest_ms(view));
    let is_sold = |pos: &NodePos| {
        let node = &view.fabric().nodes[index.node_record(*pos)];
        sold.iter().any(|((model, ..), site, _)| *model == node.gpu_model && *site == node.site)
    };
    // Only a reserved lease can start later, so the other kinds need no gaps on busy nodes.
    let sells_later = sold.iter().any(|((_, kind, _), ..)| *kind == LeaseKind::Reserved);
    let gaps = stock
        .positions()
        .filter(is_sold)
        .filter(|pos| sells_later || stock.clear_of_gangs_ms(*pos) == Some(view.now_ms()))
        .filter_map(|pos| Some((gap(stock, pos, like, now_ms)?, pos)));
    let mut gaps: Vec<_> = gaps.collect();
    gaps.sort_unstable_by_key(|((start_ms, end_ms), pos)| (*start_ms, NEVER - end_ms, *pos));
    let mut left = view.commerce().gpus_under_limits(like);
    let (mut blocks, mut now) = (BTreeMap::new(), BTreeMap::new());
    let (mut unguaranteed, mut offered) = (BTreeMap::new(), BTreeMap::new());
    let mut watts = PowerCost::new();
    for (window, pos) in gaps {
        let (model, gpus) = (index.model_name(index.model(pos)), index.gpu_count(pos));
        let Some(rest) = left.checked_sub(gpus.into()) else { break };
        if like != LeaseKind::Spot {
            let span = Windows::once(window.0, window.1.min(NEVER / 2) - window.0);
            let room = *unguaranteed
                .entry((window, model))
                .or_insert_with(|| Commerce::firm_room_gpus(view, model, &span));
            let offered = offered.entry(model).or_insert(0);
            if room < *offered + u64::from(gpus) {
                continue;
            }
            *offered += u64::from(gpus);
        } else if !stock.spot_power().add_node(
            &mut watts,
            view.rooms().node(pos),
            window.0 + MIN_GAP_MS,
        ) {
            continue;
        }
        left = rest;
        let node = NodeType::of(&view.fabric().nodes[index.node_record(pos)]);
        *blocks.entry((window, model, node, index.domain_of(pos, Level::Block))).or_insert(0u32) +=
            1;
        *now.entry(model.to_owned()).or_default() +=
            if window.0 == now_ms { u64::from(gpus) } else { 0 };
    }
    let mut shapes = BTreeMap::new();
    for ((window, model, node, _), nodes) in blocks {
        *shapes.entry((window, model, node, nodes)).or_insert(0) += 1;
    }
    let all = shapes.into_iter().flat_map(|(((start_ms, end_ms), model, node, nodes), count)| {
        sold.iter()
            .filter(move |((own, ..), site, _)| *own == model && *site == node.site)
            .filter_map(move |&((_, kind, notice_ms), _, price_micros)| {
                let start_ms = match kind {
                    LeaseKind::Reserved => start_ms.max(reserved_ms),
                    _ => Some(start_ms).filter(|start_ms| *start_ms == now_ms)?,
                };
                let shortest = Windows::once(
                    start_ms,
                    view.commerce().sale_rules().min_term_ms.max(notice_ms + 1),
                );
                (shortest.end_ms() <= end_ms && Commerce::check_term(view, kind, &shortest).is_ok())
                    .then(|| Offered {
                        model: model.to_owned(),
                        kind,
                        notice_ms,
                        shape: GuaranteedShape { count, level: Level::Block, nodes: Some(nodes) },
                        gpus: count * nodes * u32::from(node.gpus),
                        node,
                        start_ms,
                        end_ms: (end_ms != NEVER).then_some(end_ms),
                        price_micros,
                    })
            })
    });
    (all.take(MAX_OFFERS).collect(), now)
}

/// The first window that a lease could have on a node. A lease that is bought now starts at `now_start_ms`.
fn gap(stock: &Stock<'_>, pos: NodePos, kind: LeaseKind, now_start_ms: u64) -> Option<(u64, u64)> {
    let (view, rules) = (stock.view, &stock.view.commerce().market().rules);
    let mut take_ms = stock.clear_of_gangs_ms(pos)?;
    let node = view.node_at(pos);
    let taken = || {
        let reserved = view.reserved(node.id).map(|one| one.spec.windows());
        view.commerce().promises(pos).iter().map(|promise| promise.span).chain(reserved)
    };
    for _ in 0..MAX_SKIPPED {
        let next = taken()
            .filter_map(|one| {
                one.after(take_ms).map(|start_ms| (start_ms, start_ms + one.duration_ms))
            })
            .min();
        let needed_ms =
            next.map_or(NEVER, |(start_ms, _)| start_ms).min(stock.needed_ms(pos, kind));
        let start_ms = match take_ms == view.now_ms() {
            true => now_start_ms,
            false => {
                (take_ms + rules.hand_over_ms).next_multiple_of(MINUTE_MS).max(now_start_ms + 1)
            }
        };
        let end_ms = if needed_ms == NEVER {
            NEVER
        } else {
            needed_ms.saturating_sub(rules.hand_back_ms) / MINUTE_MS * MINUTE_MS
        };
        if start_ms + MIN_GAP_MS <= end_ms {
            let wish =
                Wish { span: Windows::once(take_ms, MIN_GAP_MS), take_ms, is_punctual: false };
            return Commerce::is_for_sale(view, node, &wish).then_some((start_ms, end_ms));
        }
        take_ms = next?.1;
    }
    None
}
