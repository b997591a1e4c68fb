//! Derived states that keep most lease logic out of the planner: a buyer's nodes as a separate cluster, and the cluster
//! as it would be after spot leases are reclaimed.

use std::{collections::BTreeSet, sync::Arc};

use rowen_topology::FabricRecord;

use crate::{
    Cluster,
    cluster::Meta,
    commerce::{
        Commerce,
        market::{Lease, LeasePhase},
    },
    model::{BuyerId, JobId, LeaseId, LeaseKind, NodeId, Outcome, TenureStage},
    scheduler::nodes::{Duty, Liveness, Node},
};

impl Commerce {
    /// The buyers that have jobs which wait for their leased nodes.
    pub fn waiting_buyers(&self) -> BTreeSet<BuyerId> {
        self.listed.waiting.iter().map(|(buyer, _)| *buyer).collect()
    }

    /// The nodes that are promised to a buyer, with his jobs on them. Those that he does not have now are cordoned.
    /// A plan for this cluster is one for the real cluster, too.
    pub fn of_buyer(view: &Cluster, buyer: BuyerId) -> Cluster {
        let listed = &view.commerce.listed;
        let mut own = Cluster::new(view.meta.incarnation);
        own.meta = Meta { power: Default::default(), ..view.meta.clone() };
        let leases = listed.promising.range((buyer, LeaseId(0))..=(buyer, LeaseId(u64::MAX)));
        let leases = leases.filter_map(|(_, id)| view.commerce.leases.get(*id));
        let mut nodes: BTreeSet<NodeId> = leases.flat_map(|lease| &lease.nodes).copied().collect();
        let jobs = listed.jobs.range((buyer, JobId(0))..=(buyer, JobId(u64::MAX)));
        for mut job in jobs.filter_map(|(_, id)| view.jobs.get(*id)).cloned() {
            if let Some(allocation) = job.allocation.and_then(|id| view.allocations.get(id)) {
                nodes.extend(allocation.tasks.iter().map(|task| task.node));
                own.allocations.insert(allocation.id, allocation.clone());
            }
            // This view has no buyers, so only the right to move remains of a declaration.
            let move_after_ms = job.move_after_ms();
            let spec = Arc::make_mut(&mut job.spec);
            spec.queue = "default".into();
            spec.shape.move_after_ms = move_after_ms;
            *spec.control.checkpoint_on_notice = None;
            own.jobs.insert(job.id, job);
        }
        let tenant = view.commerce.buyers.get(buyer).map_or("", |buyer| &buyer.spec.tenant);
        let mut records = BTreeSet::new();
        for node in nodes.into_iter().filter_map(|id| view.nodes.get(id)) {
            let mut copy = Node { sold: None, ..node.clone() };
            if !view.commerce.is_buyers(node, tenant) {
                copy.duty = Duty::Cordoned;
                copy.cpu_holds.clear();
                copy.cpu_tasks.retain(|id| own.allocations.contains(*id));
                for slot in &mut copy.gpus {
                    (slot.owner, slot.held) =
                        (slot.owner.filter(|id| own.allocations.contains(*id)), None);
                    slot.sharers.retain(|share| own.allocations.contains(share.allocation));
                }
            }
            own.nodes.insert(node.id, copy);
            records.extend(view.pos_of(node.id).map(|pos| view.index().node_record(pos)));
        }
        if !records.is_empty() {
            let nodes: Vec<_> =
                records.into_iter().map(|at| view.fabric.nodes[at].clone()).collect();
            let used: BTreeSet<&String> = nodes.iter().flat_map(|node| &node.leafs).collect();
            let leafs = view
                .fabric
                .leafs
                .iter()
                .filter(|leaf| used.contains(&leaf.name))
                .cloned()
                .collect();
            own.fabric =
                Arc::new(FabricRecord { leafs, spines: view.fabric.spines.clone(), nodes });
        }
        own.rebuild_derived();
        own
    }

    /// The spot leases that a gang could take back.
    pub fn spot_leases(&self) -> impl Iterator<Item = &Lease> {
        let all = self.listed.promising.iter().filter_map(|(_, id)| self.leases.get(*id));
        all.filter(|lease| lease.kind == LeaseKind::Spot)
    }

    /// The cluster as it would be if these leases had ended, and all nodes that are on their way back had come.
    /// The nodes in `kept` stay closed to all jobs.
    pub fn with_returned(view: &Cluster, leases: &[LeaseId], kept: &[NodeId]) -> Cluster {
        let (mut then, mut outcome) = (view.clone(), Outcome::default());
        let on_time = |node: &&Node| {
            node.sold.as_ref().is_some_and(|tenure| tenure.returns() && !tenure.is_late)
        };
        let mut nodes: Vec<NodeId> =
            Self::moving_nodes(view).filter(on_time).map(|node| node.id).collect();
        for lease in leases.iter().filter_map(|id| view.commerce.leases.get(*id)) {
            let has = |node: &Node| {
                node.sold.as_ref().is_some_and(|tenure| tenure.lease == lease.id && !tenure.is_late)
            };
            nodes.extend(lease.nodes.iter().filter(|node| view.nodes.get(**node).is_some_and(has)));
            Commerce::change_lease(&mut then, lease.id, |then| {
                then.commerce.leases.get_mut(lease.id).expect("listed").phase = LeasePhase::Over
            });
        }
        nodes
            .iter()
            .for_each(|node| Commerce::release_buyers_holds(&mut then, *node, &mut outcome));
        // Fillers that are still leaving for a lease stay until their notice is over.
        let is_buyers = |id: &&NodeId| {
            view.nodes
                .get(**id)
                .and_then(|node| node.sold.as_ref())
                .is_some_and(|tenure| tenure.stage != TenureStage::Clearing)
        };
        nodes
            .iter()
            .filter(is_buyers)
            .for_each(|node| Commerce::lose_buyers_tasks(&mut then, *node, &mut outcome));
        for id in nodes {
            let is_away = view.nodes.get(id).is_some_and(|node| {
                on_time(&node)
                    || view.commerce.lease_on(node).is_some_and(|lease| lease.removes_agent)
            });
            let node = then.nodes.get_mut(id).expect("listed");
            node.sold = None;
            // A hand-back may install the node anew. Its agent is expected when that is done.
            if is_away {
                node.liveness = Liveness::Up;
                *node.is_late = false;
            }
        }
        kept.iter()
            .for_each(|id| then.nodes.get_mut(*id).expect("it is leased").duty = Duty::Cordoned);
        then.settle(&mut outcome);
        then
    }
}
