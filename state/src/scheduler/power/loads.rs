//! Lists the work that a power limit can stop, in the order of shedding.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rowen_derive::Deserialize;
use rowen_topology::NodePos;
use serde::Serialize;

use crate::{
    Cluster,
    model::{AllocationId, FillerId, NodeId},
    scheduler::{
        claims::{Claims, Terms},
        fillers::Filler,
        nodes::{Allocation, Liveness, Node, WHOLE_MILLI},
        power::{PowerCost, budget::MARGIN_MS, draw::stays_lent},
        sites::SiteCounts,
    },
};

/// The classes of preemptible work, in the order of shedding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShedClass {
    /// Instances that are only kept warm.
    Warm,
    /// Extra replicas, and instances above their filler's minimum.
    Surplus,
    /// Spot leases.
    Spot,
    /// The minimums of fillers, apart from reserved throughput.
    Minimum,
    /// Jobs that are billed by the GPU-hour.
    Hourly,
}

/// The work that receives its notice because of a power limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shedding {
    /// Instances, extra replicas, and jobs that are billed by the GPU-hour.
    pub allocations: Vec<AllocationId>,
    /// Nodes of spot leases. A lease that cannot shrink ends as a whole.
    pub nodes: Vec<NodeId>,
}

/// Work that stops as a whole. An instance has one load for each class that it can be in.
#[derive(Clone, Debug)]
pub struct PowerLoad<'a> {
    /// Its class.
    pub class: ShedClass,
    /// Its value per GPU-hour.
    pub value_micros: u64,
    /// `None` for a lease.
    pub allocation: Option<&'a Allocation>,
    /// Its first node.
    pub(super) pos: NodePos,
    pub(super) cost: PowerCost,
    pub(super) notice_ms: u64,
    /// An instance is in this class only while its filler has more instances than this.
    pub(super) floor: u32,
}

/// The loads in limited domains.
#[derive(Clone, Debug, Default)]
pub(super) struct Loads<'a> {
    pub(super) all: Vec<PowerLoad<'a>>,
    /// The positions in `all` by domain, in the order of shedding.
    pub(super) of_domain: BTreeMap<usize, Vec<usize>>,
    /// The longest [`PowerLoad::lead_ms`] in each domain.
    pub(super) lead_ms: BTreeMap<usize, u64>,
    /// The number of each filler's instances, and of its ready instances.
    pub(super) instances: BTreeMap<FillerId, [u32; 2]>,
}

impl<'a> PowerLoad<'a> {
    /// The time that its notice takes, after the warm-up of a successor.
    pub(super) fn lead_ms(&self, view: &Cluster) -> u64 {
        let filler = self.allocation.and_then(|one| view.fillers.get(one.owner.filler()?));
        self.notice_ms + MARGIN_MS + filler.map_or(0, |filler| filler.warm_up_ms() + MARGIN_MS)
    }

    /// Whether new work on a node may take this load's watts. Within a class, it must earn more both per watt and per
    /// GPU. Otherwise, two fillers could take each other's watts and GPUs forever.
    pub fn yields_to(
        &self,
        view: &Cluster,
        (class, value_micros): (ShedClass, u64),
        pos: NodePos,
    ) -> bool {
        let earns_less = self.value_micros < value_micros
            && per_watt(view, self.value_micros, self.pos) < per_watt(view, value_micros, pos);
        self.allocation.is_some_and(Allocation::is_evictable)
            && (self.class < class || self.class == class && earns_less)
    }

    /// `None` if stopping the allocation relieves no limit, or if a node cannot receive the notice.
    pub(super) fn of(
        view: &Cluster,
        one: &'a Allocation,
        class: ShedClass,
        value_micros: u64,
    ) -> Option<Self> {
        let mut gpus = Vec::new();
        for task in one.tasks.iter().filter(|task| !task.released && one.stop.is_none()) {
            let node = view.nodes.get(task.node).filter(|node| node.liveness == Liveness::Up)?;
            let freed =
                task.gpus.and(node.mask(|slot| slot.held.is_none() && !stays_lent(view, node)));
            gpus.push((
                view.pos_of(node.id)?,
                u64::from(freed.count() * one.resources.taken_milli()),
            ));
        }
        let (pos, cost, notice_ms) = (gpus.first()?.0, view.power().cost(gpus), one.notice_ms);
        let load = PowerLoad {
            class,
            value_micros,
            allocation: Some(one),
            pos,
            cost,
            notice_ms,
            floor: 0,
        };
        load.cost.values().any(|mw| *mw > 0).then_some(load)
    }
}

impl<'a> Loads<'a> {
    pub(super) fn of(view: &'a Cluster) -> Self {
        let mut loads = Loads::default();
        view.fillers.values().for_each(|filler| loads.add_filler(view, filler));
        view.spot_terms().for_each(|lease| loads.add_lease(view, lease));
        loads.all.extend(view.allocations.values().filter_map(
            |one| {
                match view.extra_replica(one) {
                    Some(job) => PowerLoad::of(
                        view,
                        one,
                        ShedClass::Surplus,
                        view.replica_value_micros(&job.spec.queue),
                    ),
                    None => one
                        .service
                        .billed_to
                        .and_then(|_| PowerLoad::of(view, one, ShedClass::Hourly, 0)),
                }
            },
        ));
        // Among equals, the instances that are drained or not ready stop first, and then the newest work.
        loads.all.sort_by_cached_key(|load| {
            let id = load.allocation.map(|one| one.id);
            let is_used = match id {
                Some(id) => view
                    .instance_with_filler(id)
                    .is_none_or(|(one, filler)| one.stays() && filler.is_ready(one)),
                None => !view.node_at(load.pos).owners().is_empty(),
            };
            (load.class, per_watt(view, load.value_micros, load.pos), is_used, Reverse(id))
        });
        for (at, load) in loads.all.iter().enumerate() {
            for domain in load.cost.keys() {
                loads.of_domain.entry(*domain).or_default().push(at);
                let longest_ms = loads.lead_ms.entry(*domain).or_default();
                *longest_ms = load.lead_ms(view).max(*longest_ms);
            }
        }
        loads
    }

    fn add_filler(&mut self, view: &'a Cluster, filler: &'a Filler) {
        let (reserved, has) = (view.reserved_instances(filler), view.headcount(filler));
        // During an update, reserved throughput keeps its old instances until their successors serve.
        let is_successor =
            |one: &Allocation| has.earlier > 0 && has.present <= reserved && !filler.is_former(one);
        let (successors, own): (Vec<_>, Vec<_>) = view
            .instances_of(filler)
            .filter(|one| filler.needs(one))
            .partition(|one| is_successor(one));
        let serving = successors
            .iter()
            .filter(|one| !filler.is_on_trial() && filler.serves(one, view.now_ms()));
        let reserved = reserved.saturating_sub(serving.count() as u32);
        let ready = own.iter().filter(|one| filler.is_ready(one)).count();
        self.instances.insert(filler.id, [own.len() as u32, ready as u32]);
        let value_micros = view.usual_value_micros(filler);
        // An instance that waits for its successor stands in for one that is not ready.
        let drained = view.instances_of(filler).filter(|one| one.stop.is_none() && !one.stays());
        let kept = reserved_in_sites(view, filler);
        let load = |one: &'a Allocation, class, value_micros| {
            PowerLoad::of(view, one, class, value_micros).filter(|_| !kept.contains(&one.id))
        };
        for (others, one) in (ready as u32..).zip(drained).filter(|(others, _)| *others >= reserved)
        {
            let class = if others < filler.min_instances() {
                ShedClass::Minimum
            } else {
                ShedClass::Surplus
            };
            self.all.extend(load(one, class, value_micros));
        }
        let warm = filler.warm_instances().iter().filter_map(|id| view.allocations.get(*id));
        self.all.extend(warm.filter_map(|one| load(one, ShedClass::Warm, 0)));
        let mut above = own.len() as u32;
        for (class, value_micros, floor) in [
            (ShedClass::Surplus, 0, view.demanded_instances(filler)),
            (ShedClass::Surplus, value_micros, filler.min_instances()),
            (ShedClass::Minimum, value_micros, reserved),
        ] {
            if floor < above || class == ShedClass::Minimum && floor < filler.min_instances() {
                let loads = own.iter().filter_map(|one| load(one, class, value_micros));
                self.all.extend(loads.map(|load| PowerLoad { floor, ..load }));
                above = floor;
            }
        }
    }

    fn add_lease(&mut self, view: &Cluster, lease: Terms<'_>) {
        let is_own = |node: &&Node| {
            stays_lent(view, node)
                && view.terms_on(node).is_some_and(|one| one.id == lease.id)
                && (node.liveness == Liveness::Up || lease.removes_agent)
        };
        let nodes = lease.nodes.iter().filter_map(|id| view.nodes.get(*id)).filter(is_own);
        let milli = |node: &Node| node.gpus.len() as u64 * u64::from(WHOLE_MILLI);
        let gpus: Vec<_> =
            nodes.filter_map(|node| Some((view.pos_of(node.id)?, milli(node)))).collect();
        self.all.extend(gpus.chunks(if lease.shrinks { 1 } else { usize::MAX }).map(|part| {
            PowerLoad {
                class: ShedClass::Spot,
                value_micros: view.lease_value_micros(lease.id),
                allocation: None,
                pos: part[0].0,
                cost: view.power().cost(part.iter().copied()),
                notice_ms: lease.notice_ms,
                floor: 0,
            }
        }));
    }
}

/// A value per GPU-hour, divided by the watts that a busy GPU of the node adds.
fn per_watt(view: &Cluster, value_micros: u64, pos: NodePos) -> u128 {
    (u128::from(value_micros) << 32) / u128::from(view.power().wiring[pos.0 as usize].0.max(1))
}

/// The instances that reserved throughput needs in certain sites: those that serve it, and their successors.
fn reserved_in_sites(view: &Cluster, filler: &Filler) -> BTreeSet<AllocationId> {
    let (targets, mut kept) = (view.reserved_sites(filler), BTreeSet::new());
    if targets.all.is_empty() {
        return kept;
    }
    let is_replaced = |one: &Allocation| !one.stays() || filler.is_former(one);
    let is_used = |one: &&Allocation| one.stop.is_none() && !filler.is_kept_warm(one);
    let mut all: Vec<_> = view.instances_of(filler).filter(is_used).collect();
    all.sort_by_key(|one| (!filler.is_ready(one), is_replaced(one) != filler.is_on_trial()));
    for only_successors in [false, true] {
        let mut counts = SiteCounts::default();
        for one in all.iter().filter(|one| !only_successors || !is_replaced(one)) {
            let site = SiteCounts::site_of(view, one);
            if targets.lack_in(site, &counts) > 0 {
                counts.add(site, 1);
                kept.insert(one.id);
            }
        }
    }
    kept
}
