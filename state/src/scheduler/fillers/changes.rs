//! Finds the instances that differ between two states, so that readers of the state do not scan all instances. This
//! module changes nothing.

use std::sync::Arc;

use crate::{
    Cluster,
    model::{AllocationId, FillerId},
    scheduler::{
        fillers::Filler,
        jobs::FillerSpec,
        nodes::{Allocation, Liveness, Node},
    },
};

impl Cluster {
    /// The instances that may have changed since `earlier`, in ascending order. These are the instances that have
    /// started, changed or ended, and those whose spec, address, site or reachability has changed.
    ///
    /// If `earlier` is a recent clone, the cost is proportional to the change. If it is empty, all instances are returned.
    pub fn changed_instances(&self, earlier: &Cluster) -> Vec<(FillerId, AllocationId)> {
        let mut ids = self.allocations().changed_since(earlier.allocations());
        for id in self.fillers().changed_since(earlier.fillers()) {
            if let (Some(old), Some(new)) = (earlier.fillers().get(id), self.fillers().get(id))
                && (specs(old) != specs(new)
                    || new.rollout.drains && old.drain_limit_ms() != new.drain_limit_ms())
            {
                ids.extend(self.instances_of(new).map(|instance| instance.id));
            }
        }
        let nodes = match Arc::ptr_eq(self.fabric(), earlier.fabric()) {
            true => self.nodes().changed_since(earlier.nodes()),
            false => self.nodes().iter().map(|(id, _)| id).collect(),
        };
        for id in nodes {
            if let (Some(old), Some(new)) = (earlier.nodes().get(id), self.nodes().get(id))
                && (contact(old), earlier.site_of(old)) != (contact(new), self.site_of(new))
            {
                ids.extend(new.owners());
            }
        }
        let with_filler = |id| {
            let allocation =
                self.allocations().get(id).or_else(|| earlier.allocations().get(id))?;
            Some((allocation.owner.filler()?, id))
        };
        let mut changed: Vec<_> = ids.into_iter().filter_map(with_filler).collect();
        changed.sort_unstable();
        changed.dedup();
        changed
    }

    /// A live instance and its filler.
    pub fn instance_with_filler(&self, id: AllocationId) -> Option<(&Allocation, &Filler)> {
        let instance = self.allocations().get(id)?;
        Some((instance, self.fillers().get(instance.owner.filler()?)?))
    }

    /// Whether all nodes of an instance are sending heartbeats.
    pub fn reaches_all(&self, instance: &Allocation) -> bool {
        instance
            .nodes()
            .all(|id| self.nodes().get(id).is_some_and(|node| node.liveness == Liveness::Up))
    }

    fn site_of(&self, node: &Node) -> Option<&str> {
        Some(&self.fabric().nodes[self.index().node_record(self.pos_of(node.id)?)].site)
    }
}

/// The distinct specs that a filler's instances can have. An instance's spec changes only if this list does.
fn specs(filler: &Filler) -> Vec<&Arc<FillerSpec>> {
    let mut specs = vec![&filler.spec];
    for former in &filler.former {
        if !specs.contains(&&former.spec) {
            specs.push(&former.spec);
        }
    }
    specs
}

/// The properties of a node that determine whether and where clients reach its instances.
fn contact(node: &Node) -> (&str, &str, bool, bool) {
    (&node.name, &node.addr, node.liveness == Liveness::Up, node.witnessing.is_awaited)
}
