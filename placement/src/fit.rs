//! Chooses a domain for a gang and the number of workers on each node. This module reads a draft and never modifies it.

use std::cmp::Reverse;

use rowen_topology::{DomainId, FlatIndex, Level, NodePos};

use crate::{
    ask::Ask,
    capacity::{
        counts::{Counts, Pool},
        domains::domains,
        draft::Draft,
        groups::Units,
        overlay::Overlay,
    },
};

/// A candidate location for a gang.
pub(crate) struct Spot {
    pub(crate) domain: DomainId,
    /// Workers of each node, in rank order.
    pub(crate) on: Vec<(NodePos, u32)>,
    /// How many more workers the domain would hold.
    pub(crate) left: u64,
}

/// The best fit: the domain with the least remaining capacity on the tightest level that holds the gang. This keeps
/// large domains free for later gangs. Locations that keep preferred groups together take precedence.
pub(crate) fn spot(draft: &Overlay<'_>, ask: &Ask, counts: &Counts) -> Option<Spot> {
    let workers = ask.workers;
    if ask.is_formless() {
        let domain = best_domain(draft, ask, counts)?;
        let on = spread(draft, counts, domain, workers.into());
        return Some(Spot { domain, on, left: counts.within(domain) - u64::from(workers) });
    }
    let form = draft.catalog().form_of(ask);
    form.variants().find_map(|form| {
        let units = Units::of(draft.index(), &form, counts);
        let domain = units.best_domain(draft, ask)?;
        let left = u64::from(units.within(domain) - workers);
        Some(Spot { domain, on: units.lay_out(draft, domain, workers), left })
    })
}

/// Whether a gang fits anywhere.
pub(crate) fn fits(draft: &Overlay<'_>, ask: &Ask, counts: &Counts) -> bool {
    match ask.is_formless() {
        true => best_domain(draft, ask, counts).is_some(),
        false => {
            let form = draft.catalog().form_of(ask).loosest();
            Units::of(draft.index(), &form, counts).best_domain(draft, ask).is_some()
        }
    }
}

/// The number of a gang's workers that fit in each domain, ignoring its preferences.
pub(crate) enum Holding<'s> {
    Formless(&'s Counts),
    Formed(Units),
}

impl<'s> Holding<'s> {
    pub(crate) fn of(draft: &Overlay<'_>, ask: &Ask, counts: &'s Counts) -> Holding<'s> {
        if ask.is_formless() {
            return Holding::Formless(counts);
        }
        let form = draft.catalog().form_of(ask).loosest();
        Holding::Formed(Units::of(draft.index(), &form, counts))
    }

    pub(crate) fn within(&self, domain: DomainId) -> u64 {
        match self {
            Holding::Formless(counts) => counts.within(domain),
            Holding::Formed(units) => units.within(domain).into(),
        }
    }

    /// The domain of a level with the most room, and how many workers it holds. `None` if there are no nodes.
    pub(crate) fn nearest(&self, index: &FlatIndex, level: Level) -> Option<(DomainId, u64)> {
        let with_room = domains(index, level).map(|domain| (domain, self.within(domain)));
        with_room.max_by_key(|(domain, room)| (*room, Reverse(*domain)))
    }

    /// Like [`Holding::nearest`], but a domain that holds `workers` when it is `empty` precedes any that does not, because
    /// only there does waiting help.
    pub(crate) fn best_match(
        &self,
        empty: &Holding<'_>,
        index: &FlatIndex,
        level: Level,
        workers: u32,
    ) -> Option<(DomainId, u64)> {
        let with_room = domains(index, level).map(|domain| (domain, self.within(domain)));
        let is_large = |domain: DomainId| empty.within(domain) >= u64::from(workers);
        with_room.max_by_key(|(domain, room)| (is_large(*domain), *room, Reverse(*domain)))
    }
}

/// The most workers of an elastic gang that fit in one domain, but at least its minimum.
pub(crate) fn most(draft: &Overlay<'_>, ask: &Ask, counts: &Counts) -> u32 {
    let nearest = Holding::of(draft, ask, counts).nearest(draft.index(), ask.required);
    let most = nearest.map_or(0, |(_, room)| room.min(ask.workers.into()) as u32);
    let step = draft.catalog().form_of(ask).step();
    (most - most % step).max(ask.least)
}

/// The request with as many workers as fit in a pool, if the gang is elastic.
pub(crate) fn largest_request(draft: &mut Draft<'_>, ask: &Ask, pool: Pool) -> Ask {
    if ask.least == ask.workers {
        return *ask;
    }
    draft.count(&ask.claim, pool);
    ask.with(most(draft, ask, draft.counted(&ask.claim, pool)))
}

fn best_domain(draft: &Overlay<'_>, ask: &Ask, counts: &Counts) -> Option<DomainId> {
    let large = |level: &Level| ask.gpus() <= u64::from(draft.index().largest(*level));
    ask.levels().filter(large).find_map(|level| tightest(draft, counts, level, ask))
}

/// The domain of a level with the least capacity that holds the gang. Ties go to the fewest free GPUs, then to the
/// fullest enclosing domain, then to the first.
fn tightest(draft: &Overlay<'_>, counts: &Counts, level: Level, ask: &Ask) -> Option<DomainId> {
    let row = counts.of_level(level);
    let room = row.least(ask.workers)?;
    let free = |ordinal: u32| draft.free_in(DomainId { level, ordinal });
    let needed = u64::from(room) * u64::from(ask.claim.gpus);
    let mut fewest: Option<(u32, u32)> = None;
    for ordinal in row.equal_to(room) {
        let here = free(ordinal);
        if fewest.is_none_or(|(fewest, _)| here < fewest) {
            fewest = Some((here, ordinal));
            if u64::from(here) <= needed {
                break; // No domain with this capacity has fewer free GPUs.
            }
        }
    }
    let (fewest, first) = fewest?;
    let is_equal = |part: &u32| row.at(*part) == room && free(*part) == fewest;
    // A gang in another queue's guaranteed shape may be preempted.
    let is_open =
        |part: &u32| is_equal(part) && !draft.is_guaranteed(DomainId { level, ordinal: *part });
    let ordinal = match draft.view.has_cells() {
        true => in_fullest(draft, counts, level, is_open),
        false => None,
    };
    let ordinal = ordinal.or_else(|| in_fullest(draft, counts, level, is_equal)).unwrap_or(first);
    Some(DomainId { level, ordinal })
}

/// The first suitable domain in the fullest block, so that whole blocks stay free for larger gangs. For blocks, the
/// fullest pod is used.
fn in_fullest(
    draft: &Overlay<'_>,
    counts: &Counts,
    level: Level,
    is_suitable: impl Fn(&u32) -> bool,
) -> Option<u32> {
    let around = match level {
        Level::Node | Level::Nvlink => Level::Block,
        Level::Block => Level::Pod,
        Level::Pod | Level::Site => return None,
    };
    let index = draft.index();
    let mut best: Option<(u32, u32)> = None;
    for (domain, ordinal) in index.domains(around).iter().zip(0..) {
        let room = counts.of_level(around).at(ordinal);
        if room == 0 || best.is_some_and(|(least, _)| least <= room) {
            continue;
        }
        let part_of = |pos: u32| index.domain_of(NodePos(pos), level).ordinal;
        let mut parts = part_of(domain.nodes.start)..=part_of(domain.nodes.end - 1);
        best = parts.find(&is_suitable).map(|part| (room, part)).or(best);
    }
    best.map(|(_, part)| part)
}

/// Assigns `workers` to as few subdomains as possible on every level, in rank order. It uses the tightest subdomain
/// that holds them all. If there is none, it fills the largest one and continues.
fn spread(
    draft: &Overlay<'_>,
    counts: &Counts,
    domain: DomainId,
    workers: u64,
) -> Vec<(NodePos, u32)> {
    let mut on = Vec::new();
    spread_into(draft, counts, domain, workers, &mut on);
    on.sort(); // The stable sort is faster, because long runs are already in order.
    on
}

fn spread_into(
    draft: &Overlay<'_>,
    counts: &Counts,
    domain: DomainId,
    mut workers: u64,
    on: &mut Vec<(NodePos, u32)>,
) {
    let index = draft.index();
    if domain.level == Level::Node {
        return on.push((NodePos(domain.ordinal), workers as u32));
    }
    if workers == counts.within(domain) {
        let nodes = draft.nodes_of(domain).map(|pos| (pos, counts.at(pos)));
        return on.extend(nodes.filter(|(_, counts)| *counts > 0));
    }
    let level = domain.level.finer().expect("the node level is handled above");
    let parts = index.children(domain).map(|ordinal| DomainId { level, ordinal });
    let mut parts: Vec<(u64, u32, DomainId)> = parts
        .map(|part| (counts.within(part), part))
        .filter(|(room, _)| *room > 0)
        .map(|(room, part)| (room, draft.free_in(part), part))
        .collect();
    // Sort by ascending capacity. Among equal subdomains, the fullest is used first, and then the first.
    parts.sort_unstable_by_key(|(room, free, part)| (*room, Reverse(*free), Reverse(*part)));
    while workers > 0 {
        let tight = parts.partition_point(|(room, ..)| *room < workers);
        let Some((room, ..)) = parts.get(tight).copied() else {
            let (room, _, part) =
                parts.pop().expect("the workers fit in the domain, so they fit in its subdomains");
            spread_into(draft, counts, part, room, on);
            workers -= room;
            continue;
        };
        let equals = parts[tight..].partition_point(|(other, ..)| *other == room);
        spread_into(draft, counts, parts[tight + equals - 1].2, workers, on);
        return;
    }
}
