//! Finds one backfill reservation for all required replicas of a job with roles, including those without GPUs.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rowen_state::{
    model::{GpuMask, JobId},
    scheduler::index::Host,
};
use rowen_topology::NodePos;

use super::{
    Timeline, is_occupied,
    periods::{Booking, UNKNOWN},
    prospect::Prospect,
};
use crate::{
    capacity::{domains::fewest, draft::Draft, overlay::Overlay},
    grant::Grant,
    replicas::{Packed, RequiredReplicas, Space},
};

impl Timeline<'_> {
    /// Like [`Timeline::earliest_around`].
    pub(crate) fn earliest_for(
        &mut self,
        draft: &mut Draft<'_>,
        replicas: &RequiredReplicas<'_>,
        from_ms: u64,
        closed: &[(NodePos, u64)],
    ) -> Option<Booking> {
        let of_gpus = replicas
            .as_one_request()
            .and_then(|ask| self.earliest_around(draft, &ask, from_ms, closed));
        let (nodes, now_ms) = (self.prospects(draft), self.view.now_ms());
        let spaces_at = |at_ms| {
            let mut spaces = self.spaces(draft, &nodes, at_ms);
            for (pos, _) in closed.iter().filter(|(_, until_ms)| *until_ms > at_ms) {
                spaces[pos.0 as usize] = Space::default();
            }
            spaces
        };
        // The job gets the reservation of the equivalent gang, if its other roles fit then.
        if let Some(Booking { start_ms, on, .. }) = of_gpus {
            let gpus: BTreeMap<_, _> =
                on.iter().map(|grant| (grant.pos, grant.gpus.count())).collect();
            let mut spaces = spaces_at(start_ms);
            for (pos, space) in draft.positions().zip(&mut spaces) {
                space.gpus = gpus.get(&pos).copied().unwrap_or(0);
                space.tasks *= u32::from(space.gpus > 0 || draft.rooms().count(pos).schedulable);
            }
            if let Ok(packed) = replicas.pack(draft, &spaces) {
                return Some(booking(&nodes, &packed, start_ms));
            }
        }
        let releases = nodes.iter().flat_map(Prospect::gpu_releases).map(|(at_ms, _)| at_ms);
        let releases = releases.chain(draft.positions().flat_map(|pos| self.port_releases(pos)));
        let releases = releases.chain(closed.iter().map(|(_, until_ms)| *until_ms));
        let mut moments: Vec<u64> =
            releases.filter(|at_ms| (from_ms..UNKNOWN).contains(at_ms)).collect();
        moments.push(from_ms.max(now_ms));
        moments.sort_unstable();
        moments.dedup();
        let pack = |at_ms| replicas.pack(draft, &spaces_at(at_ms)).ok();
        let start_ms =
            moments[fewest(moments.len(), |count| pack(moments[count - 1]).is_some())? - 1];
        // Other passes handle a job that fits now.
        Some(booking(&nodes, &pack(start_ms).filter(|_| start_ms > now_ms)?, start_ms))
    }

    /// Like [`Timeline::nearest`]. It assumes that as few nodes as possible become empty, starting with the emptiest.
    pub(crate) fn nearest_for(
        &self,
        draft: &Overlay<'_>,
        replicas: &RequiredReplicas<'_>,
        among: Option<&BTreeSet<NodePos>>,
    ) -> Option<Booking> {
        let nodes = self.prospects(draft);
        let spaces = self.spaces(draft, &nodes, UNKNOWN - 1);
        let may_empty = |pos: &NodePos| {
            draft.rooms().count(*pos).schedulable
                && !spaces[pos.0 as usize].is_empty
                && is_occupied(draft, *pos)
        };
        let mut order: Vec<NodePos> = draft.positions().filter(may_empty).collect();
        order.sort_by_key(|pos| {
            let Space { gpus, host, .. } = spaces[pos.0 as usize];
            Reverse((among.map(|nodes| nodes.contains(pos)), gpus, host.cpus))
        });
        let pack = |count: usize| {
            let mut spaces = spaces.clone();
            order[..count].iter().for_each(|pos| spaces[pos.0 as usize] = healthy(draft, *pos));
            replicas.pack(draft, &spaces).ok()
        };
        if pack(0).is_some() {
            return None; // No job is in the way.
        }
        let packed = pack(fewest(order.len(), |count| pack(count).is_some())?)?;
        Some(booking(&nodes, &packed, UNKNOWN))
    }

    /// When the workers without GPUs on a node release its rendezvous ports.
    fn port_releases(&self, pos: NodePos) -> impl Iterator<Item = u64> {
        let (view, node) = (self.view, self.view.node_at(pos));
        let owners = node.cpu_tasks.chunk_by(PartialEq::eq);
        owners
            .filter_map(|same| view.allocations().get(same[0]))
            .filter(|one| one.port.is_some() && one.tasks[0].node == node.id)
            .map(|one| view.gone_by(one).unwrap_or(UNKNOWN).max(view.now_ms() + 1))
    }

    fn prospects(&self, draft: &Overlay<'_>) -> Vec<Prospect<'_>> {
        draft.positions().map(|pos| self.prospect(draft, pos)).collect()
    }

    /// The capacity that each node has from `at_ms` on.
    fn spaces(&self, draft: &Overlay<'_>, nodes: &[Prospect<'_>], at_ms: u64) -> Vec<Space> {
        let space = |(pos, prospect): (NodePos, &Prospect<'_>)| {
            let (node, whole) = (self.view.node_at(pos), healthy(draft, pos));
            let (gpus, host) = (prospect.gpus_at(at_ms).count(), prospect.host_at(at_ms));
            // A node that is closed now opens when its GPUs are released.
            let is_closed = !node.schedulable()
                || self.view.is_taken_whole(node, &[])
                || self.view.spare_of(node.id).is_some();
            if (is_closed && gpus == 0)
                || prospect.periods.iter().any(|one| one.is_exclusive && one.until_ms > at_ms)
            {
                return Space::default();
            }
            let host = Host {
                cpus: host.cpus.min(whole.host.cpus),
                memory_mib: host.memory_mib.min(whole.host.memory_mib),
            };
            let is_empty = gpus >= whole.gpus && self.cpu_tasks_end_ms(draft, pos) <= at_ms;
            let kept = self.port_releases(pos).filter(|until_ms| *until_ms > at_ms).count();
            Space { gpus, host, is_empty, ports: whole.ports.saturating_sub(kept as u32), ..whole }
        };
        draft.positions().zip(nodes).map(space).collect()
    }
}

/// An empty node without its faulty GPUs.
fn healthy(draft: &Overlay<'_>, pos: NodePos) -> Space {
    let whole = Space::whole(draft, pos);
    Space { gpus: whole.gpus.saturating_sub(draft.rooms().count(pos).sick.into()), ..whole }
}

/// Books the GPUs that are free by `start_ms`, and all cores and memory that the workers need.
fn booking(nodes: &[Prospect<'_>], packed: &[Packed], start_ms: u64) -> Booking {
    let mut free: Vec<GpuMask> =
        nodes.iter().map(|node| node.gpus_at(start_ms.min(UNKNOWN - 1))).collect();
    let (mut on, mut claims, mut after) = (Vec::new(), Vec::new(), None::<JobId>);
    for &(claim, pos, workers) in packed {
        let (node, free) = (&nodes[pos.0 as usize], &mut free[pos.0 as usize]);
        let gpus = free
            .lowest(workers * claim.gpus)
            .filter(|_| claim.exclusive.is_none())
            .unwrap_or(*free);
        *free = free.without(gpus);
        after = after.or_else(|| node.ends_at(start_ms, gpus));
        if !gpus.is_empty() || (claim.gpus == 0 && claim.needs_host()) {
            on.push(Grant { pos, gpus, workers });
            claims.push(claim);
        }
    }
    Booking { start_ms, after, on: on.into(), claims }
}
