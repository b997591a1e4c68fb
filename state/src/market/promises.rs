//! Tracks when each node is committed to a lease, and checks whether a node can be committed to another lease.

use imbl::{OrdMap, OrdSet};
use rowen_planted::{Bug, planted};
use rowen_topology::NodePos;

use super::{Lease, LeaseKind, LeasePhase, Step, TenureStage};
use crate::{
    Allocation, BuyerId, Cluster, End, Feature, Job, JobId, JobSpec, LeaseId, Node, NodeId, Owner,
    Windows, index::pages::Lists, jobs::spec::MAX_NOTICE_MS, queues::reservation::CLEAR_MS,
};

/// That a node is promised to a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The lease.
    pub lease: LeaseId,
    /// See [`Lease::span`].
    pub span: Windows,
    /// See [`Lease::take_ms`].
    pub take_ms: u64,
    /// Whether the lease is on-demand or reserved, so that no job can end it.
    pub is_firm: bool,
}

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
    pub(crate) billing: super::billing_index::BillingIndex,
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

impl Cluster {
    /// Whether any node is promised to a lease, now or later.
    pub fn has_promises(&self) -> bool {
        !self.derived.market.promising.is_empty()
    }

    /// The GPUs of all leases that promise nodes, now or later.
    pub fn sold_gpus(&self) -> u64 {
        self.derived.market.sold_gpus.iter().sum()
    }

    /// The promises of a node.
    pub fn promises(&self, pos: NodePos) -> &[Promise] {
        self.derived.market.promises.get(pos)
    }

    pub(crate) fn promises_of(&self, node: NodeId) -> &[Promise] {
        self.has_promises()
            .then(|| self.pos_of(node))
            .flatten()
            .map_or(&[], |pos| self.promises(pos))
    }

    /// When the next lease closes a node to others. That may be in the past.
    pub fn sold_from_ms(&self, node: NodeId) -> Option<u64> {
        self.promises_of(node).iter().map(|promise| promise.take_ms).min()
    }

    /// When a job that starts now could have left its nodes for a lease. It may not start where a lease begins earlier.
    pub fn leaves_for_lease_ms(&self, spec: &JobSpec) -> u64 {
        match self.has(Feature::LeasePreemption) {
            true => self.meta.now_ms + spec.notice_ms + CLEAR_MS,
            false => End::of_new(spec, self.meta.now_ms).unwrap_or(u64::MAX),
        }
    }

    /// When the grace period of a running job begins because a lease takes one of its nodes. `None`: no lease does so
    /// before the job's time limit.
    pub fn preempted_for_lease_ms(&self, job: &Job) -> Option<u64> {
        let may_be =
            self.has_promises() && self.has(Feature::LeasePreemption) && !job.spec.is_leased();
        let own = self.allocations.get(job.allocation.filter(|_| may_be)?)?;
        let take_ms =
            self.reach(own).into_iter().filter_map(|node| self.sold_from_ms(node)).min()?;
        let is_in_the_way =
            own.stop.is_none() && self.gone_by(own).is_none_or(|by_ms| by_ms > take_ms);
        is_in_the_way.then(|| take_ms.saturating_sub(own.notice_ms + CLEAR_MS))
    }

    /// Whether a lease wants a node before a new instance of a filler has been there for `stay_ms`.
    pub fn is_sold_within(&self, node: NodeId, stay_ms: u64) -> bool {
        self.sold_from_ms(node)
            .is_some_and(|take_ms| self.meta.now_ms + stay_ms + CLEAR_MS >= take_ms)
    }

    /// The nodes that are on the way to a buyer or back.
    pub fn moving_nodes(&self) -> impl Iterator<Item = &Node> {
        self.derived.market.moving.iter().filter_map(|id| self.nodes.get(*id))
    }

    /// Each node that waits for a command of the operator, with its lease and that command.
    pub fn awaited_steps(&self) -> impl Iterator<Item = (LeaseId, Step, NodeId)> {
        self.moving_nodes().filter_map(|node| {
            let tenure = node.sold.as_ref()?;
            Some((tenure.lease, tenure.step()?, node.id))
        })
    }

    /// The lease that a node is closed for now.
    pub fn lease_on(&self, node: &Node) -> Option<&Lease> {
        self.leases.get(node.sold.as_ref()?.lease)
    }

    /// When the SSH server of a node has to end, once that is decided.
    pub fn ssh_ends_ms(&self, node: &Node) -> Option<u64> {
        let (tenure, lease) = node.sold.as_deref().zip(self.lease_on(node))?;
        match tenure.returns() {
            true => Some(self.meta.now_ms.min(tenure.left_ms)),
            false if self.check_buyer(&lease.tenant).is_err() => Some(self.meta.now_ms),
            false => (lease.phase == LeasePhase::Ending).then(|| lease.end_ms()),
        }
    }

    /// Whether a job may be given GPUs of a node now. A buyer's nodes are open to his jobs alone.
    pub(crate) fn is_open_to(&self, node: &Node, spec: &JobSpec) -> bool {
        !*node.is_late && self.is_usable_by(node, spec)
    }

    /// Like [`Cluster::is_open_to`], but the node may be late.
    pub(crate) fn is_usable_by(&self, node: &Node, spec: &JobSpec) -> bool {
        match spec.is_leased() {
            true => node.in_service() && self.is_buyers(node, &spec.tenant),
            false => node.is_usable() && (node.takes_jobs() || planted(Bug::GuestRunsJobs)),
        }
    }

    /// Whether a tenant currently leases a node, and has not been asked to vacate it.
    pub(crate) fn is_buyers(&self, node: &Node, tenant: &str) -> bool {
        node.sold.as_ref().is_some_and(|tenure| tenure.stage == TenureStage::Held)
            && self
                .lease_on(node)
                .is_some_and(|lease| lease.phase == LeasePhase::Open && lease.tenant == tenant)
    }

    /// Whether an allocation is a job in the queue of leased nodes.
    pub(crate) fn is_leased(&self, allocation: &Allocation) -> bool {
        let Owner::Gang { job, .. } = allocation.owner else { return false };
        self.jobs.get(job).is_some_and(|job| job.spec.is_leased())
    }

    /// Whether a node can be promised to a lease. Only this node and its workloads are examined.
    pub fn is_for_sale(&self, node: &Node, wish: &Wish) -> bool {
        let meets = |promise: &Promise| promise.span.meets(&wish.span);
        let is_promised = self.promises_of(node.id).iter().any(meets) && !planted(Bug::SoldTwice);
        if is_promised || self.reserved(node.id).any(|one| one.spec.windows().meets(&wish.span)) {
            return false;
        }
        let works = match (&node.sold, self.lease_on(node)) {
            (Some(tenure), Some(lease)) if tenure.returns() => {
                !tenure.is_late && tenure.left_ms + lease.hand_back_ms <= wish.take_ms
            }
            (Some(_), Some(lease)) if lease.removes_agent => node.works(true),
            _ => node.works(false) && !*node.is_late,
        };
        let in_window = self.reserved(node.id).any(|one| one.is_open());
        let is_kept =
            (self.cell_owner(node.id).is_some() && !in_window) || self.spare_of(node.id).is_some();
        let leaves = |one: &Allocation| match one.owner {
            _ if self.is_leased(one) => true,
            _ if one.service.guaranteed.is_some() => false,
            _ if self.is_gang(one.id) => {
                self.gone_by(one).is_some_and(|by_ms| by_ms <= wish.take_ms)
            }
            _ => !wish.is_punctual || self.meta.now_ms + one.notice_ms + CLEAR_MS <= wish.take_ms,
        };
        let is_leased = |job: &JobId| self.jobs.get(*job).is_some_and(|job| job.spec.is_leased());
        let (shut_by_owners, shut_by_holders) = self.shut_by(node);
        works
            && !is_kept
            && node.takes_jobs()
            && !self.is_unfit_to_lease(node, wish.take_ms)
            && !self.partitions.cannot_isolate(node.id)
            && self.sale_rules().sells(node)
            && !node.gpus.is_empty()
            && node.holders().iter().all(is_leased)
            && node.owners().into_iter().filter_map(|id| self.allocations.get(id)).all(leaves)
            && (node.sold.is_some() || shut_by_owners.is_empty())
            && shut_by_holders.iter().all(is_leased)
    }

    /// How long the fillers and preemptible jobs on these nodes take to stop, from now.
    pub fn clear_ms(&self, nodes: &[NodeId]) -> u64 {
        let owners = nodes.iter().filter_map(|id| self.nodes.get(*id)).flat_map(Node::owners);
        let guests =
            owners.filter(|id| !self.is_gang(*id)).filter_map(|id| self.allocations.get(id));
        guests.map(|one| one.notice_ms + CLEAR_MS).max().unwrap_or(0)
    }

    /// The same for the filler with the longest notice.
    pub fn longest_clear_ms(&self) -> u64 {
        self.fillers.values().map(|filler| filler.spec.notice_ms + CLEAR_MS).max().unwrap_or(0)
    }

    /// The same for the preemptible job with the longest grace period. Extra replicas do not affect sales.
    pub fn longest_job_clear_ms(&self) -> u64 {
        let all = self.has_cpu_tasks().then(|| self.allocations.values()).into_iter().flatten();
        all.filter(|one| one.resources.preemptible && !one.resources.is_extra())
            .map(|one| one.notice_ms + CLEAR_MS)
            .max()
            .unwrap_or(0)
    }

    /// Changes a lease, and updates the indexes. Its nodes are reviewed again if its phase or its times have changed.
    pub(crate) fn change_lease(&mut self, id: LeaseId, change: impl FnOnce(&mut Cluster)) {
        let key = |lease: &Lease| (lease.phase, lease.span(), lease.take_ms());
        let lease = self.leases.get(id).expect("the caller looked it up");
        let before = key(lease);
        self.derived.market.list(lease, false);
        change(self);
        let Some(lease) = self.leases.get(id) else { return };
        self.derived.market.list(lease, true);
        if key(lease) != before {
            lease.nodes.clone().into_iter().for_each(|node| self.promise(id, node, true));
        }
    }

    /// Lists a lease that is new.
    pub(crate) fn list_lease(&mut self, id: LeaseId) {
        let lease = self.leases.get(id).expect("the caller looked it up");
        self.derived.market.list(lease, true);
        lease.nodes.clone().into_iter().for_each(|node| self.promise(id, node, true));
    }

    /// Updates a node's promise to a lease. `is_its` is whether the node belongs to the lease.
    pub(crate) fn promise(&mut self, id: LeaseId, node: NodeId, is_its: bool) {
        self.set_promise(id, node, is_its);
        self.nodes.touch(node);
    }

    fn set_promise(&mut self, id: LeaseId, node: NodeId, is_its: bool) {
        let (Some(pos), Some(lease)) = (self.pos_of(node), self.leases.get(id)) else { return };
        let mut list = self.promises(pos).to_vec();
        list.retain(|promise| promise.lease != id);
        if is_its && lease.phase.promises() {
            let at = list.partition_point(|promise| promise.lease < id);
            let (span, take_ms, is_firm) =
                (lease.span(), lease.take_ms(), lease.kind != LeaseKind::Spot);
            list.insert(at, Promise { lease: id, span, take_ms, is_firm });
        }
        self.derived.market.promises.set(pos, list);
    }

    /// Derives all lists but those of jobs.
    pub(crate) fn derive_market(&mut self) {
        let listed = &mut self.derived.market;
        listed.buyers = self.buyers.values().map(|one| (one.spec.tenant.clone(), one.id)).collect();
        listed.metered =
            self.buyers.values().filter(|one| !one.job_time.is_idle()).map(|one| one.id).collect();
        listed.billing = Default::default();
        self.billing.values().for_each(|record| listed.billing.add(record));
        let moving = self
            .nodes
            .values()
            .filter(|node| node.sold.as_ref().is_some_and(|tenure| tenure.is_moving()));
        listed.moving = moving.map(|node| node.id).collect();
        for lease in self.leases.clone().values() {
            self.derived.market.list(lease, true);
            lease.nodes.iter().for_each(|node| self.set_promise(lease.id, *node, true));
        }
    }
}
