//! Kueue's topology-aware scheduling (enhancement proposal 2724), for a workload that prefers a single leaf switch. The
//! rule selects the lowest level at which one domain fits the whole workload, and the domain with the least free
//! capacity at that level. Within that domain, it uses the fewest domains at each lower level.

use rowen_topology::{DomainId, FlatIndex, Level};

use super::rule::{Rule, fewest_parts};

pub(crate) struct Kueue;

impl Rule for Kueue {
    fn place(&self, fabric: &FlatIndex, slots: &[u32], workers: u32) -> Option<Vec<u32>> {
        let room = |id: DomainId| {
            let nodes = &fabric.domain(id).nodes;
            slots[nodes.start as usize..nodes.end as usize].iter().sum::<u32>()
        };
        let all = |level| {
            (0..fabric.domains(level).len() as u32).map(move |ordinal| DomainId { level, ordinal })
        };
        let one = [Level::Block, Level::Pod, Level::Site].into_iter().find_map(|level| {
            all(level).filter(|id| room(*id) >= workers).min_by_key(|id| room(*id))
        });
        let mut chosen = match one {
            Some(id) => vec![(id, workers)],
            None => split(all(Level::Site).collect(), room, workers)?,
        };
        while let Some(finer) = chosen.first().and_then(|(id, _)| id.level.finer()) {
            let parts = chosen.into_iter().map(|(id, workers)| {
                let children = fabric.children(id);
                split(
                    children.map(|ordinal| DomainId { level: finer, ordinal }).collect(),
                    room,
                    workers,
                )
            });
            chosen = parts.collect::<Option<Vec<_>>>()?.concat();
        }
        let nodes = chosen
            .into_iter()
            .flat_map(|(node, workers)| std::iter::repeat_n(node.ordinal, workers as usize));
        Some(nodes.collect())
    }
}

/// Workers by domain; `None`: there is no room for all.
fn split(
    domains: Vec<DomainId>,
    room: impl Fn(DomainId) -> u32,
    workers: u32,
) -> Option<Vec<(DomainId, u32)>> {
    let rooms: Vec<u32> = domains.iter().map(|id| room(*id)).collect();
    let chosen = fewest_parts(&rooms, workers);
    let placed: u32 = chosen.iter().map(|(_, workers)| workers).sum();
    (placed == workers)
        .then(|| chosen.into_iter().map(|(at, workers)| (domains[at], workers)).collect())
}
