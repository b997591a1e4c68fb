//! Computes how many workers each domain can hold for a gang with group or spread constraints, and assigns the workers
//! to domains.
//!
//! Groups nest, so a single count from the node level up to the site is exact. A domain at a group's level holds as
//! many whole groups as can be formed from the inner groups of its subdomains. Leftover capacity in a subdomain is
//! unusable for the group. A spread constraint caps the number of workers per domain. All groups of a level have the
//! same size, so no other choice within a subdomain could increase the count of its parent.

use std::cmp::Reverse;

use rowen_state::scheduler::jobs::{Packing, Spread};
use rowen_topology::{DomainId, FlatIndex, Level, NodePos};

use super::{counts::Counts, overlay::Overlay};
use crate::ask::{Ask, Form};

/// The number of workers that fit in each domain, given a gang's layout constraints.
#[derive(Debug)]
pub(crate) struct Units {
    /// For each level: the size of the largest group that stays inside one domain of it. 1: there is none.
    unit: [u32; 5],
    /// For each domain of each level: workers that it holds, a multiple of the level's unit.
    room: [Vec<u32>; 5],
    spread: Vec<Spread>,
    packing: Packing,
    /// Selects the first suitable subdomains instead of the best fit, as a booking requires. See [`crate::timeline`].
    first: bool,
}

impl Units {
    pub(crate) fn of(index: &FlatIndex, form: &Form, counts: &Counts) -> Units {
        let mut unit = [1; 5];
        let mut room: [Vec<u32>; 5] = Default::default();
        for level in Level::ALL.into_iter().rev() {
            let at = level as usize;
            let mut here: Vec<u32> = match level.finer() {
                None => counts.nodes().iter().map(|workers| u32::from(*workers)).collect(),
                Some(finer) => {
                    unit[at] = unit[finer as usize];
                    let parts = &room[finer as usize];
                    let sum = |parts: &[u32]| parts.iter().sum();
                    let children = index.domains(level).iter().map(|one| &one.children);
                    children.map(|of| sum(&parts[of.start as usize..of.end as usize])).collect()
                }
            };
            if let Some(group) = form.groups.iter().find(|group| group.level == level) {
                unit[at] = group.workers;
            }
            let spread = form.spread.iter().find(|spread| spread.level == level);
            let most = spread.map_or(u32::MAX, |spread| spread.workers);
            if unit[at] > 1 || most < u32::MAX {
                here.iter_mut().for_each(|room| *room = whole((*room).min(most), unit[at]));
            }
            room[at] = here;
        }
        Units { unit, room, spread: form.spread.clone(), packing: form.packing, first: false }
    }

    /// Workers that a domain holds.
    pub(crate) fn within(&self, domain: DomainId) -> u32 {
        self.room[domain.level as usize][domain.ordinal as usize]
    }

    /// The best fit on the tightest level that holds the gang. Ties go to the domain with the fewest free GPUs, and
    /// then to the first.
    pub(crate) fn best_domain(&self, draft: &Overlay<'_>, ask: &Ask) -> Option<DomainId> {
        ask.levels().find_map(|level| {
            let holding = self.holding(level, ask.workers);
            holding.min_by_key(|domain| (self.within(*domain), draft.free_in(*domain), *domain))
        })
    }

    /// The domains of a level that hold a gang.
    pub(crate) fn holding(
        &self,
        level: Level,
        workers: u32,
    ) -> impl Iterator<Item = DomainId> + use<'_> {
        let rooms = self.room[level as usize].iter().zip(0u32..);
        let may = self.may_be_inside(level, workers);
        let holding = rooms.filter(move |(room, _)| may && **room >= workers);
        holding.map(move |(_, ordinal)| DomainId { level, ordinal })
    }

    /// Whether the spread constraints allow this many workers in one domain of a level.
    fn may_be_inside(&self, level: Level, workers: u32) -> bool {
        self.spread.iter().all(|spread| spread.level > level || spread.workers >= workers)
    }

    /// Workers of each node, in rank order. Every domain gets whole units of its level, so ranks that follow the order of nodes
    /// keep each group inside one domain.
    pub(crate) fn lay_out(
        &self,
        draft: &Overlay<'_>,
        domain: DomainId,
        workers: u32,
    ) -> Vec<(NodePos, u32)> {
        let mut on = Vec::new();
        self.lay_into(draft, domain, workers, &mut on);
        on.sort_unstable();
        on
    }

    /// Like [`Units::lay_out`], but uses the first suitable subdomains, regardless of their free GPUs.
    pub(crate) fn lay_out_first(
        mut self,
        draft: &Overlay<'_>,
        domain: DomainId,
        workers: u32,
    ) -> Vec<(NodePos, u32)> {
        self.first = true;
        self.lay_out(draft, domain, workers)
    }

    fn lay_into(
        &self,
        draft: &Overlay<'_>,
        domain: DomainId,
        workers: u32,
        on: &mut Vec<(NodePos, u32)>,
    ) {
        let Some(level) = domain.level.finer() else {
            return on.push((NodePos(domain.ordinal), workers));
        };
        let unit = self.unit[domain.level as usize];
        let parts = draft.index().children(domain).map(|ordinal| DomainId { level, ordinal });
        let parts = parts.map(|part| Part { room: self.within(part), part, given: 0 });
        let mut parts: Vec<Part> = parts.filter(|part| part.room > 0).collect();
        let fill = if self.first { fill_first } else { fill_up };
        if !self.first {
            // Sort by descending capacity, then by free GPUs, then by position.
            parts.sort_by_cached_key(|part| {
                (Reverse(whole(part.room, unit)), draft.free_in(part.part), part.part)
            });
        }
        let missing = match self.packing == Packing::Balanced && !self.first {
            true => share_out(&mut parts, workers, unit),
            false => workers,
        };
        let missing = fill(&mut parts, missing, unit);
        let missing = fill(&mut parts, missing, 1); // Use the capacity that is too small for whole units.
        assert_eq!(missing, 0, "the workers fit in the domain, so they fit in its subdomains");
        for part in parts.into_iter().filter(|part| part.given > 0) {
            self.lay_into(draft, part.part, part.given, on);
        }
    }
}

struct Part {
    /// The number of additional workers that fit.
    room: u32,
    part: DomainId,
    given: u32,
}

impl Part {
    fn give(&mut self, workers: u32) {
        self.room -= workers;
        self.given += workers;
    }
}

/// Fills the subdomains in order, in whole units. Returns the number of remaining workers.
fn fill_first(parts: &mut [Part], mut workers: u32, unit: u32) -> u32 {
    for part in parts {
        let given = whole(part.room, unit).min(workers);
        part.give(given);
        workers -= given;
    }
    workers
}

/// Uses the tightest subdomain that holds all workers. If there is none, fills the largest one and continues. Assigns
/// whole units, and returns the number of remaining workers.
fn fill_up(parts: &mut [Part], mut workers: u32, unit: u32) -> u32 {
    parts.sort_by_key(|part| Reverse(whole(part.room, unit))); // stable
    let mut rest = parts;
    while let Some(most) = rest.first().map(|part| whole(part.room, unit)) {
        if workers == 0 || most == 0 {
            break;
        }
        if most < workers {
            rest[0].give(most);
            workers -= most;
            rest = &mut rest[1..];
            continue;
        }
        let holding = rest.partition_point(|part| whole(part.room, unit) >= workers);
        let tight = whole(rest[holding - 1].room, unit);
        let first = rest.partition_point(|part| whole(part.room, unit) > tight);
        rest[first].give(workers);
        return 0;
    }
    workers
}

/// Distributes workers evenly over as few subdomains as possible, in whole units. Returns the number of remaining
/// workers.
fn share_out(parts: &mut [Part], mut workers: u32, unit: u32) -> u32 {
    let mut sum = 0;
    let enough = parts.iter().position(|part| {
        sum += whole(part.room, unit);
        sum >= workers
    });
    let Some(last) = enough else { return workers };
    for (at, part) in parts[..=last].iter_mut().enumerate().rev() {
        // Parts with the least room come first, and the others take what these cannot.
        let even = whole(workers / (at as u32 + 1), unit);
        let given = if at == 0 { workers } else { even.min(whole(part.room, unit)) };
        part.give(given);
        workers -= given;
    }
    workers
}

fn whole(workers: u32, unit: u32) -> u32 {
    workers - workers % unit
}
