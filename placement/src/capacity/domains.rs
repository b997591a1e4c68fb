//! Topology queries that several modules share.

use rowen_topology::{DomainId, FlatIndex, Level, NodePos};

/// All domains of a level.
pub(crate) fn domains(index: &FlatIndex, level: Level) -> impl Iterator<Item = DomainId> + use<> {
    (0..index.domains(level).len() as u32).map(move |ordinal| DomainId { level, ordinal })
}

/// The finest level on which two nodes are in one domain.
pub(crate) fn nearness(index: &FlatIndex, a: NodePos, b: NodePos) -> Option<Level> {
    let same = |level: &Level| index.domain_of(a, *level) == index.domain_of(b, *level);
    Level::ALL.into_iter().rev().find(same)
}

/// The smallest number up to `all` that satisfies a monotonic condition.
pub(crate) fn fewest(all: usize, mut is_enough: impl FnMut(usize) -> bool) -> Option<usize> {
    if !is_enough(all) {
        return None;
    }
    let (mut too_few, mut enough) = (0, all);
    while enough - too_few > 1 {
        let middle = too_few + (enough - too_few) / 2;
        if is_enough(middle) { enough = middle } else { too_few = middle }
    }
    Some(enough)
}
