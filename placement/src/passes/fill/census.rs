//! Counts each filler's instances, including the starts and evictions in the current plan.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    model::{AllocationId, FillerId},
    scheduler::{
        fillers::{Filler, Headcount, Revision},
        nodes::{Allocation, StopReason},
    },
};

pub(super) struct Census<'a> {
    view: &'a Cluster,
    rows: BTreeMap<FillerId, Row>,
    /// The allocations that this plan stops.
    evicted: BTreeSet<AllocationId>,
    /// The filler with the lowest value among those with instances.
    cheapest: Option<&'a Filler>,
    /// The fillers that had warm instances before this plan.
    with_warm: Vec<&'a Filler>,
    /// The lowest value of a running extra replica.
    least_replica_value_micros: Option<u64>,
}

#[derive(Default)]
struct Row {
    /// The instances that keep running, start in this plan, or wait for GPUs that are being released.
    has: Headcount,
    /// The warm instances that this plan neither stops nor relies on. They are not part of `has`.
    warm: u32,
    /// How many of these are new in this plan, and run the current revision.
    new: u32,
    /// Some instances wait for GPUs that are being released.
    is_promised_room: bool,
    /// Instances that an earlier plan evicted for this filler are still stopping.
    awaits: bool,
    /// Evictions for gangs and extra replicas in this plan.
    evictions: u64,
    /// How many of those that stay are ready. It is counted when it is first needed.
    ready: Option<u32>,
}

/// What takes the place of an instance that a plan stops.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Successor {
    /// One of the filler's warm instances, if it has any.
    Warm,
    /// An instance that the plan starts.
    New,
}

impl<'a> Census<'a> {
    /// `evicted` are the victims of the gangs of this plan.
    pub(super) fn new(view: &'a Cluster, evicted: BTreeSet<AllocationId>) -> Self {
        let row = |(id, filler): (_, &Filler)| {
            let warm = filler.warm_instances().len() as u32;
            (id, Row { has: view.headcount(filler), warm, ..Row::default() })
        };
        let with_warm =
            view.fillers().values().filter(|one| !one.warm_instances().is_empty()).collect();
        let rows = view.fillers().iter().map(row).collect();
        let with_instances = view.fillers().values().filter(|filler| !filler.instances.is_empty());
        let cheapest =
            with_instances.reduce(|one, other| if one.outbids(other) { other } else { one });
        let queues: BTreeSet<&str> =
            view.running_extras().map(|job| job.spec.queue.as_str()).collect();
        let least_replica_value_micros =
            queues.into_iter().map(|queue| view.replica_value_micros(queue)).min();
        let mut census = Census {
            view,
            rows,
            evicted: BTreeSet::new(),
            cheapest,
            with_warm,
            least_replica_value_micros,
        };
        let mut counted = Vec::with_capacity(evicted.len());
        for victim in evicted.into_iter().filter_map(|id| view.allocations().get(id)) {
            if victim.owner.filler().is_some() && victim.stays() {
                census.subtract(victim, Successor::Warm);
                counted.push(victim.id);
                if !planted(Bug::ForgetsOwnEvictions) {
                    census.count_eviction(victim);
                }
            }
        }
        census.evicted = BTreeSet::from_iter(counted);
        for leaver in view.stopping() {
            let makes_room_for = match leaver.stop.map(|stop| stop.reason) {
                Some(StopReason::Outbid { by }) => Some(by),
                Some(StopReason::Redeployed | StopReason::GivesWay) => leaver.owner.filler(),
                _ => None,
            };
            if let Some(row) = makes_room_for.and_then(|id| census.rows.get_mut(&id)) {
                row.awaits = true;
            }
        }
        census
    }

    fn row_mut(&mut self, id: FillerId) -> &mut Row {
        self.rows.get_mut(&id).expect("every filler has a row")
    }

    pub(super) fn has(&self, filler: &Filler) -> Headcount {
        self.rows[&filler.id].has
    }

    /// Whether a filler has reached its limit of evictions per hour.
    pub(super) fn is_at_eviction_limit(&self, filler: &Filler) -> bool {
        filler.is_worn_after(self.rows[&filler.id].evictions, self.view.now_ms())
    }

    pub(super) fn may_have(&self, filler: &Filler) -> u32 {
        if self.is_at_eviction_limit(filler) {
            filler.min_instances()
        } else {
            filler.max_instances()
        }
    }

    /// Whether a filler that earns less has instances.
    pub(super) fn has_cheaper(&self, filler: &Filler) -> bool {
        self.cheapest.is_some_and(|cheapest| filler.outbids(cheapest))
    }

    /// How many warm instances of a filler other work can still take.
    pub(super) fn warm(&self, filler: &Filler) -> u32 {
        self.rows[&filler.id].warm
    }

    /// The other fillers whose warm instances a filler can take.
    pub(super) fn warm_rivals(&self, filler: &Filler) -> impl Iterator<Item = &'a Filler> {
        self.with_warm.iter().copied().filter(|one| one.id != filler.id && self.warm(one) > 0)
    }

    /// A filler's warm instances that this plan does not stop, newest first.
    pub(super) fn kept_warm(&self, filler: &'a Filler) -> impl Iterator<Item = &'a Allocation> {
        let ids = filler.warm_instances().iter().rev().filter(|id| !self.evicted.contains(id));
        ids.filter_map(|id| self.view.allocations().get(*id))
    }

    /// Whether a filler may preempt any running extra replica. Its minimum outranks all of them.
    pub(super) fn outbids_extras(&self, filler: &Filler, is_for_minimum: bool) -> bool {
        self.least_replica_value_micros
            .is_some_and(|least| is_for_minimum || filler.value_micros() > least)
    }

    /// Whether an instance neither is stopping nor has been evicted by this plan.
    pub(super) fn stays(&self, instance: &Allocation) -> bool {
        instance.stop.is_none() && !self.evicted.contains(&instance.id)
    }

    /// Whether instances that were evicted for a filler are still stopping.
    pub(super) fn awaits(&self, filler: &Filler) -> bool {
        self.rows[&filler.id].awaits
    }

    /// Whether GPUs that are being released are set aside for a filler.
    pub(super) fn is_promised_room(&self, filler: &Filler) -> bool {
        self.rows[&filler.id].is_promised_room
    }

    /// A filler's existing instances that are neither stopping nor warm.
    pub(super) fn staying(&self, filler: &'a Filler) -> impl Iterator<Item = &'a Allocation> {
        let all = self.view.instances_of(filler);
        all.filter(|one| filler.needs(one) && !self.evicted.contains(&one.id))
    }

    /// How many instances of the current revision do not serve yet.
    pub(super) fn in_progress(&self, filler: &'a Filler) -> u32 {
        let warms =
            |one: &&Allocation| !filler.is_former(one) && !filler.serves(one, self.view.now_ms());
        self.rows[&filler.id].new + self.staying(filler).filter(warms).count() as u32
    }

    /// How many of a filler's instances, and how many of its ready instances, exceed its minimum.
    pub(super) fn beyond_minimum(&mut self, filler: &'a Filler) -> (u32, u32) {
        let all = self.has(filler).all();
        // The value of 0 applies only to the spare instances.
        let least = match self.view.commerce().spare_instances(filler).is_running {
            true => self.view.commerce().demanded_instances(filler),
            false => filler.min_instances(),
        };
        if least == 0 {
            return (all, all);
        }
        let count = || self.staying(filler).filter(|one| filler.is_ready(one)).count() as u32;
        let ready = self.rows[&filler.id].ready.unwrap_or_else(count);
        self.row_mut(filler.id).ready = Some(ready);
        // The instance of a revision on trial does not count toward the minimum.
        let all = if filler.is_on_trial() { self.has(filler).earlier } else { all };
        (all.saturating_sub(least), ready.saturating_sub(least))
    }

    /// Counts an instance that starts.
    pub(super) fn starts(&mut self, filler: &Filler, revision: Revision) {
        let row = self.row_mut(filler.id);
        row.has.add(revision);
        row.new += u32::from(revision == Revision::Present);
    }

    /// Counts instances that will start when others have stopped.
    pub(super) fn will_start(&mut self, filler: &Filler, revision: Revision, count: u32) {
        (0..count).for_each(|_| self.starts(filler, revision));
        self.row_mut(filler.id).is_promised_room |= count > 0;
    }

    /// Reverses [`Census::leaves`] for an instance of the current revision.
    pub(super) fn returns(&mut self, filler: &Filler, instance: &Allocation) {
        self.evicted.remove(&instance.id);
        let row = self.row_mut(filler.id);
        row.has.add(Revision::Present);
        row.ready = None;
    }

    /// Stops counting an instance that this plan stops.
    pub(super) fn leaves(&mut self, instance: &Allocation, successor: Successor) {
        // An instance that waits for its successor is not counted.
        if self.evicted.insert(instance.id) && instance.stays() {
            self.subtract(instance, successor);
        }
    }

    /// Like [`Census::leaves`], for a victim of an extra replica. It counts toward its filler's limit of evictions.
    pub(super) fn evicts(&mut self, instance: &Allocation) {
        self.leaves(instance, Successor::Warm);
        self.count_eviction(instance);
    }

    fn count_eviction(&mut self, instance: &Allocation) {
        if let Some(filler) = instance.owner.filler().and_then(|id| self.view.fillers().get(id)) {
            self.row_mut(filler.id).evictions += u64::from(!filler.is_kept_warm(instance));
        }
    }

    fn subtract(&mut self, instance: &Allocation, successor: Successor) {
        let filler = instance.owner.filler().and_then(|id| self.view.fillers().get(id));
        let Some(filler) = filler else { return }; // It is an extra replica.
        let row = self.row_mut(filler.id);
        let is_warm = filler.is_kept_warm(instance);
        // The warm instances may be in other sites than the one that has lost an instance.
        let is_replaced = successor == Successor::Warm && filler.site_targets().is_none();
        if row.warm > 0 && (is_warm || is_replaced) {
            row.warm -= 1;
        } else {
            row.has.remove(filler, instance);
        }
        row.ready = row.ready.map(|ready| ready - u32::from(!is_warm && filler.is_ready(instance)));
    }
}
