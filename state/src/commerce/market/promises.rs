//! Tracks when each node is committed to a lease, and checks whether a node can be committed to another lease.

use imbl::{OrdMap, OrdSet};
use rowen_planted::{Bug, planted};
use rowen_topology::NodePos;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{Lease, LeasePhase, billing_index::BillingIndex},
    },
    model::{BuyerId, Earlier, JobId, LeaseId, LeaseKind, NodeId, Step, TenureStage, pages::Lists},
    scheduler::{
        claims::Promise,
        jobs::spec::MAX_NOTICE_MS,
        nodes::{Allocation, Node},
        queues::{Windows, reservation::CLEAR_MS},
    },
};

/// When a lease wants its nodes.
#[derive(Clone, Copy, Debug)]
pub struct Wish {
    /// Its windows with the time for hand-over and hand-back.
    pub span: Windows,
    /// Gangs must have ended by then.
    pub take_ms: u64,
    /// Whether fillers must have had their notice by then, too. Otherwise the lease waits for them.
    pub is_punctual: bool,
}

/// The indexes that are derived from the market's rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Listed {
    pub(crate) buyers: OrdMap<String, BuyerId>,
    /// The promises of each node by position, each list by lease.
    pub(crate) promises: Lists<Promise>,
    /// The leases that promise nodes, by buyer.
    pub(crate) promising: OrdSet<(BuyerId, LeaseId)>,
    /// The GPUs of these leases, in the order of [`LeaseKind::ALL`].
    pub(crate) sold_gpus: [u64; 3],
    /// Leases by [`Lease::due_ms`].
    pub(crate) due: OrdSet<(u64, LeaseId)>,
    /// Leases by the time from which every tick reviews their nodes, because a window is near or GPUs are missing.
    pub(crate) watched: OrdSet<(u64, LeaseId)>,
    /// Nodes that are on the way to a buyer or back.
    pub(crate) moving: OrdSet<NodeId>,
    /// Live jobs on leased nodes, by buyer.
    pub(crate) jobs: OrdSet<(BuyerId, JobId)>,
    /// Those of them that wait for GPUs, or may grow.
    pub(crate) waiting: OrdSet<(BuyerId, JobId)>,
    /// Buyers whose jobs have GPU time that is in no billing record yet.
    pub(crate) metered: OrdSet<BuyerId>,
    pub(crate) billing: BillingIndex,
}

impl Listed {
    /// Adds a lease to the lists that do not depend on its nodes, or takes it out.
    fn list(&mut self, lease: &Lease, is_in: bool) {
        let watched_ms = match lease.phase {
            LeasePhase::Planned => Some(lease.take_ms().saturating_sub(MAX_NOTICE_MS + CLEAR_MS)),
            LeasePhase::Preparing => Some(0),
            LeasePhase::Open if lease.missing_gpus() > 0 => Some(0),
            _ => None,
        };
        for (list, at_ms) in [(&mut self.due, lease.due_ms()), (&mut self.watched, watched_ms)] {
            match at_ms {
                Some(at_ms) if is_in => list.insert((at_ms, lease.id)),
                Some(at_ms) => list.remove(&(at_ms, lease.id)),
                None => None,
            };
        }
        match lease.phase.promises() {
            true if is_in => {
                self.promising.insert((lease.buyer, lease.id));
                self.sold_gpus[lease.kind as usize] += u64::from(lease.gpus);
            }
            true => {
                self.promising.remove(&(lease.buyer, lease.id));
                self.sold_gpus[lease.kind as usize] -= u64::from(lease.gpus);
            }
            false => {}
        }
    }
}

impl Commerce {
    /// Whether any node is promised to a lease, now or later.
    pub fn has_promises(&self) -> bool {
        !self.listed.promising.is_empty()
    }

    /// The GPUs of all leases that promise nodes, now or later.
    pub fn sold_gpus(&self) -> u64 {
        self.listed.sold_gpus.iter().sum()
    }

    /// The promises of a node.
    pub fn promises(&self, pos: NodePos) -> &[Promise] {
        self.listed.promises.get(pos)
    }

    /// The nodes that are on the way to a buyer or back.
    pub fn moving_nodes(view: &Cluster) -> impl Iterator<Item = &Node> {
        view.commerce.listed.moving.iter().filter_map(|id| view.nodes.get(*id))
    }

    /// Each node that waits for a command of the operator, with its lease and that command.
    pub fn awaited_steps(view: &Cluster) -> impl Iterator<Item = (LeaseId, Step, NodeId)> {
        Self::moving_nodes(view).filter_map(|node| {
            let tenure = node.sold.as_ref()?;
            Some((tenure.lease, tenure.step()?, node.id))
        })
    }

    /// The lease that a node is closed for now.
    pub fn lease_on(&self, node: &Node) -> Option<&Lease> {
        self.leases.get(node.sold.as_ref()?.lease)
    }

    /// When the SSH server of a node has to end, once that is decided.
    pub fn ssh_ends_ms(view: &Cluster, node: &Node) -> Option<u64> {
        let (tenure, lease) = node.sold.as_deref().zip(view.commerce.lease_on(node))?;
        match tenure.returns() {
            true => Some(view.meta.now_ms.min(tenure.left_ms)),
            false if view.commerce.check_buyer(&lease.tenant).is_err() => Some(view.meta.now_ms),
            false => (lease.phase == LeasePhase::Ending).then(|| lease.end_ms()),
        }
    }

    /// Whether a tenant currently leases a node, and has not been asked to vacate it.
    pub(crate) fn is_buyers(&self, node: &Node, tenant: &str) -> bool {
        node.sold.as_ref().is_some_and(|tenure| tenure.stage == TenureStage::Held)
            && self
                .lease_on(node)
                .is_some_and(|lease| lease.phase == LeasePhase::Open && lease.tenant == tenant)
    }

    /// Whether a node can be promised to a lease. Only this node and its workloads are examined.
    pub fn is_for_sale(view: &Cluster, node: &Node, wish: &Wish) -> bool {
        let meets = |promise: &Promise| promise.span.meets(&wish.span);
        let is_promised = view.promises_of(node.id).iter().any(meets) && !planted(Bug::SoldTwice);
        if is_promised || view.reserved(node.id).any(|one| one.spec.windows().meets(&wish.span)) {
            return false;
        }
        let works = match (&node.sold, view.commerce.lease_on(node)) {
            (Some(tenure), Some(lease)) if tenure.returns() => {
                !tenure.is_late && tenure.left_ms + lease.hand_back_ms <= wish.take_ms
            }
            (Some(_), Some(lease)) if lease.removes_agent => node.works(true),
            _ => node.works(false) && !*node.is_late,
        };
        let in_window = view.reserved(node.id).any(|one| one.is_open());
        let is_kept =
            (view.cell_owner(node.id).is_some() && !in_window) || view.spare_of(node.id).is_some();
        let leaves = |one: &Allocation| match one.owner {
            _ if view.is_leased(one) => true,
            _ if one.service.guaranteed.is_some() => false,
            _ if view.is_gang(one.id) => {
                view.gone_by(one).is_some_and(|by_ms| by_ms <= wish.take_ms)
            }
            _ => !wish.is_punctual || view.meta.now_ms + one.notice_ms + CLEAR_MS <= wish.take_ms,
        };
        let is_leased = |job: &JobId| view.jobs.get(*job).is_some_and(|job| job.spec.is_leased());
        let (shut_by_owners, shut_by_holders) = view.shut_by(node);
        works
            && !is_kept
            && node.takes_jobs()
            && !view.is_unfit_to_lease(node, wish.take_ms)
            && !view.commerce.partitions.cannot_isolate(node.id)
            && view.commerce.sale_rules().sells(node)
            && !node.gpus.is_empty()
            && node.holders().iter().all(is_leased)
            && node.owners().into_iter().filter_map(|id| view.allocations.get(id)).all(leaves)
            && (node.sold.is_some() || shut_by_owners.is_empty())
            && shut_by_holders.iter().all(is_leased)
    }

    /// Changes a lease, and updates the indexes. Its nodes are reviewed again if its phase or its times have changed.
    pub(crate) fn change_lease(
        cluster: &mut Cluster,
        id: LeaseId,
        change: impl FnOnce(&mut Cluster),
    ) {
        let key = |lease: &Lease| (lease.phase, lease.span(), lease.take_ms());
        let lease = cluster.commerce.leases.get(id).expect("the caller looked it up");
        let before = key(lease);
        cluster.commerce.listed.list(lease, false);
        change(cluster);
        let Some(lease) = cluster.commerce.leases.get(id) else { return };
        cluster.commerce.listed.list(lease, true);
        if key(lease) != before {
            lease.nodes.clone().into_iter().for_each(|node| Self::promise(cluster, id, node, true));
        }
    }

    /// Lists a lease that is new.
    pub(crate) fn list_lease(cluster: &mut Cluster, id: LeaseId) {
        let lease = cluster.commerce.leases.get(id).expect("the caller looked it up");
        cluster.commerce.listed.list(lease, true);
        lease.nodes.clone().into_iter().for_each(|node| Self::promise(cluster, id, node, true));
    }

    /// Updates a node's promise to a lease. `is_its` is whether the node belongs to the lease.
    pub(crate) fn promise(cluster: &mut Cluster, id: LeaseId, node: NodeId, is_its: bool) {
        Self::set_promise(cluster, id, node, is_its);
        cluster.nodes.touch(node);
    }

    fn set_promise(cluster: &mut Cluster, id: LeaseId, node: NodeId, is_its: bool) {
        let (Some(pos), Some(lease)) = (cluster.pos_of(node), cluster.commerce.leases.get(id))
        else {
            return;
        };
        let mut list = cluster.commerce.promises(pos).to_vec();
        list.retain(|promise| promise.lease != id);
        if is_its && lease.phase.promises() {
            let at = list.partition_point(|promise| promise.lease < id);
            let (span, take_ms, is_firm) =
                (lease.span(), lease.take_ms(), lease.kind != LeaseKind::Spot);
            list.insert(at, Promise { lease: id, span, take_ms, is_firm });
        }
        cluster.commerce.listed.promises.set(pos, list);
    }

    /// Derives all lists but those of jobs.
    pub(crate) fn derive_market(cluster: &mut Cluster) {
        let promises = Lists::new(cluster.index().node_count() as usize);
        cluster.commerce.listed = Listed { promises, ..Listed::default() };
        let listed = &mut cluster.commerce.listed;
        listed.buyers =
            cluster.commerce.buyers.values().map(|one| (one.spec.tenant.clone(), one.id)).collect();
        listed.metered = cluster
            .commerce
            .buyers
            .values()
            .filter(|one| !one.job_time.is_idle())
            .map(|one| one.id)
            .collect();
        cluster.commerce.billing.values().for_each(|record| listed.billing.add(record));
        let moving = cluster
            .nodes
            .values()
            .filter(|node| node.sold.as_ref().is_some_and(|tenure| tenure.is_moving()));
        listed.moving = moving.map(|node| node.id).collect();
        for lease in cluster.commerce.leases.clone().values() {
            cluster.commerce.listed.list(lease, true);
            lease.nodes.iter().for_each(|node| Self::set_promise(cluster, lease.id, *node, true));
        }
    }

    /// Pauses or resumes the waits of a buyer's jobs, after one of its leases has opened or closed.
    pub(crate) fn meter_buyers_waits(cluster: &mut Cluster, buyer: BuyerId) {
        if !cluster.has(Earlier::GoodputCauses) {
            return;
        }
        let own = cluster.commerce.listed.jobs.range((buyer, JobId(0))..=(buyer, JobId(u64::MAX)));
        cluster.meter_leased_waits(&own.map(|(_, id)| *id).collect::<Vec<_>>());
    }
}
