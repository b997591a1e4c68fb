//! Tracks the watts that one plan or sale takes and frees, and chooses the work to shed. It never changes the state.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use rowen_planted::{Bug, planted};
use rowen_topology::NodePos;

use crate::{
    Cluster,
    model::{
        AllocationId, FillerId, NodeId, PowerDomain, PowerLimit, PowerShortage, reasons::NoSale,
    },
    scheduler::{
        claims::Claims,
        nodes::{Allocation, WHOLE_MILLI},
        power::{DomainDraw, PowerLoad, ShedClass, Shedding, loads::Loads},
        queues::Windows,
    },
};

/// Work receives its notice this much earlier than its grace period requires, to cover planning and the exit.
pub(super) const MARGIN_MS: u64 = 5_000;

/// Milliwatts by the position of a limited domain.
pub type PowerCost = BTreeMap<usize, u64>;

/// The draws of the limited domains, with tentative changes.
#[derive(Clone, Debug)]
pub struct PowerBudget<'a> {
    view: &'a Cluster,
    draws: imbl::Vector<DomainDraw>,
    /// See [`PowerBudget::lead_ms`].
    lead_ms: u64,
    loads: OnceCell<Rc<Loads<'a>>>,
    /// The stopped loads, by allocation and first node.
    stopped: BTreeSet<(Option<AllocationId>, NodePos)>,
    /// How many instances of each filler are stopped, and how many of these were ready.
    lost: BTreeMap<FillerId, [u32; 2]>,
}

impl<'a> PowerBudget<'a> {
    /// A budget without changes.
    pub fn of(view: &'a Cluster) -> Self {
        let lead_ms = if view.power().is_empty() { 0 } else { Self::lead_ms(view) };
        let (loads, stopped, lost) = Default::default();
        PowerBudget { view, draws: view.power().domains.clone(), lead_ms, loads, stopped, lost }
    }

    /// The budget for spot leases, which take the watts of [`ShedClass::Warm`] and [`ShedClass::Surplus`].
    pub fn for_spot(view: &'a Cluster) -> Self {
        Self::without(view, &|load| load.class <= ShedClass::Surplus)
    }

    /// The budget after all stopping work and these loads have exited.
    pub fn without(view: &'a Cluster, is_gone: &dyn Fn(&PowerLoad<'a>) -> bool) -> Self {
        let mut budget = Self::of(view);
        for at in 0..budget.draws.len() {
            budget.relieve(at, 0, is_gone);
        }
        budget.draws.iter_mut().for_each(|draw| draw.now_mw = draw.staying_mw);
        PowerBudget { lead_ms: 0, ..budget }
    }

    /// The time that starting successors and shedding can take. No limit has any effect earlier.
    pub fn lead_ms(view: &Cluster) -> u64 {
        let warm_ups = view.fillers.values().map(|filler| filler.warm_up_ms() + MARGIN_MS);
        Self::shedding_ms(view) + warm_ups.max().unwrap_or(0)
    }

    /// The time that shedding can take.
    pub(crate) fn shedding_ms(view: &Cluster) -> u64 {
        let specs = view.fillers.values().flat_map(|filler| {
            filler.former.iter().map(|former| &former.spec).chain([&filler.spec])
        });
        let hourly = view.has_hourly_jobs().then(|| view.longest_notice_ms());
        let extras = view.derived.running_extras.get_max().map(|(notice_ms, _)| *notice_ms);
        let others = view.spot_terms().map(|lease| lease.notice_ms).chain(hourly).chain(extras);
        specs.map(|spec| spec.notice_ms).chain(others).max().unwrap_or(0) + MARGIN_MS
    }

    /// The limit that keeps work from starting now and running for `stay_ms`.
    pub fn shortage(&self, cost: &PowerCost, stay_ms: u64) -> Option<PowerShortage> {
        cost.iter().find_map(|(at, mw)| {
            let draw = &self.draws[*at];
            let (ceiling_mw, limit) = draw.ceiling(self.view, self.until_ms(*at, stay_ms))?;
            let is_short = draw.now_mw.max(draw.staying_mw) + mw > ceiling_mw;
            (is_short && !planted(Bug::PowerIgnored)).then(|| draw.shortage(limit))
        })
    }

    /// The nodes with GPUs that have a domain without the watts for `milli` thousandths of such GPUs.
    pub fn short_nodes(&self, milli: u64, stay_ms: u64) -> impl Iterator<Item = NodePos> {
        let left = self.draws.iter().enumerate().map(|(at, draw)| {
            let ceiling = draw
                .ceiling(self.view, self.until_ms(at, stay_ms))
                .filter(|_| !planted(Bug::PowerIgnored));
            ceiling.map_or(u64::MAX, |(mw, _)| mw).checked_sub(draw.now_mw.max(draw.staying_mw))
        });
        let (left, nodes): (Vec<_>, _) =
            (left.collect(), (0..).map(NodePos).zip(self.view.power().wiring.iter()));
        nodes
            .filter(move |(pos, (watts, domains))| {
                self.view.index().gpu_count(*pos) > 0
                    && domains.iter().any(|at| left[*at] < Some(milli * watts))
            })
            .map(|(pos, _)| pos)
    }

    /// How many more GPUs of a node can be busy once the stopping work has exited. `None`: too many are busy already.
    pub fn spare_gpus(&self, pos: NodePos, stay_ms: u64) -> Option<u64> {
        let cost = self.view.power().cost([(pos, WHOLE_MILLI.into())]);
        let each = cost.iter().filter_map(|(at, mw)| {
            let (ceiling_mw, _) =
                self.draws[*at].ceiling(self.view, self.until_ms(*at, stay_ms))?;
            Some(ceiling_mw.checked_sub(self.draws[*at].staying_mw).map(|left| left / mw.max(&1)))
        });
        each.min().unwrap_or(Some(u64::MAX))
    }

    /// Counts work that starts.
    pub fn take(&mut self, cost: &PowerCost) {
        cost.iter().for_each(|(at, mw)| self.draws[*at].now_mw += mw);
        self.reserve(cost);
    }

    /// Counts work that starts when the stopping work has exited.
    pub fn reserve(&mut self, cost: &PowerCost) {
        cost.iter().for_each(|(at, mw)| self.draws[*at].staying_mw += mw);
    }

    /// Counts an allocation that the plan stops for another reason.
    pub fn release(&mut self, one: &'a Allocation) {
        if !self.draws.is_empty()
            && let Some(load) = PowerLoad::of(self.view, one, ShedClass::Surplus, 0)
        {
            self.set_stopped(&load, true);
        }
    }

    /// Checks that these whole nodes can be added to the spot leases until a time.
    pub fn check_spot(&self, nodes: &[NodeId], until_ms: u64) -> Result<(), NoSale> {
        self.check_term(&self.cost_of_nodes(nodes), until_ms)
    }

    /// Checks that a spot lease can keep its nodes for another period.
    pub(crate) fn check_extension(&self, nodes: &[NodeId], added: &Windows) -> Result<(), NoSale> {
        let exceeded =
            self.cost_of_nodes(nodes).into_keys().map(|at| &self.draws[at]).find_map(|draw| {
                draw.limits(self.view).iter().find(|limit| {
                    draw.staying_mw > limit.watts * 1_000
                        && added.within(limit.start_ms, limit.end_ms).next().is_some()
                })
            });
        exceeded.map_or(Ok(()), refuse)
    }

    /// Adds a whole node to `cost` if the sum fits until a time. Returns whether it does.
    pub fn add_node(&self, cost: &mut PowerCost, node: NodeId, until_ms: u64) -> bool {
        let mut sum = self.cost_of_nodes(&[node]);
        sum.iter_mut().for_each(|(at, mw)| *mw += cost.get(at).unwrap_or(&0));
        self.check_term(&sum, until_ms).map(|()| cost.extend(sum)).is_ok()
    }

    fn cost_of_nodes(&self, nodes: &[NodeId]) -> PowerCost {
        let milli = |pos| u64::from(self.view.index().gpu_count(pos)) * u64::from(WHOLE_MILLI);
        let all = nodes.iter().filter_map(|node| self.view.pos_of(*node));
        self.view.power().cost(all.map(|pos| (pos, milli(pos))))
    }

    /// Reserves watts, and returns the allocations that must stop for them. If the loads that `may_stop` accepts are not
    /// enough, it returns `None` and changes nothing.
    pub fn make_room(
        &mut self,
        cost: &PowerCost,
        stay_ms: u64,
        may_stop: &dyn Fn(&PowerLoad<'a>) -> bool,
    ) -> Option<Vec<&'a Allocation>> {
        let mut victims = Vec::new();
        for (at, mw) in cost {
            let Some((ceiling_mw, _)) =
                self.draws[*at].ceiling(self.view, self.until_ms(*at, stay_ms))
            else {
                continue;
            };
            victims.extend(self.relieve(*at, ceiling_mw.saturating_sub(*mw), may_stop));
            if self.draws[*at].staying_mw + mw > ceiling_mw {
                victims.iter().for_each(|load| self.set_stopped(load, false));
                return None;
            }
        }
        self.reserve(cost);
        Some(victims.iter().filter_map(|load| load.allocation).collect())
    }

    /// The work that must receive its notice now, for a limit that is in force or announced, and the allocations whose
    /// notice is due within a warm-up.
    pub fn shed(&mut self) -> (Shedding, Vec<&'a Allocation>) {
        let (view, now_ms, mut due) = (self.view, self.view.now_ms(), Vec::new());
        for (at, draw) in self.draws.iter().enumerate() {
            let near = draw
                .limits(view)
                .iter()
                .filter(|one| one.start_ms <= now_ms + self.lead_ms && one.end_ms > now_ms);
            due.extend(near.map(|one| (one.start_ms.max(now_ms), draw.peak_mw, one.watts, at)));
        }
        // Smaller domains come first, because their victims also relieve the domains around them.
        due.sort_unstable();
        let (mut shedding, mut later) = (Shedding::default(), Vec::new());
        for (start_ms, _, watts, at) in due {
            for load in self.relieve(at, watts * 1_000, &|_| true) {
                match load.allocation {
                    _ if now_ms + load.notice_ms + MARGIN_MS < start_ms => {
                        later.push((now_ms + load.lead_ms(view) >= start_ms, load))
                    }
                    Some(one) => shedding.allocations.push(one.id),
                    None => shedding.nodes.push(view.rooms().node(load.pos)),
                }
            }
        }
        later.iter().for_each(|(_, load)| self.set_stopped(load, false));
        (
            shedding,
            later
                .iter()
                .filter_map(|(is_soon, load)| load.allocation.filter(|_| *is_soon))
                .collect(),
        )
    }

    /// The current work that a limit would stop if nothing else changed until its start.
    pub fn forecast(&self, domain: &PowerDomain, watts: u64) -> Shedding {
        self.loads(); // The copies share them.
        let at = self.draws.iter().position(|draw| *draw.domain == *domain);
        let mut shedding = Shedding::default();
        for load in at.into_iter().flat_map(|at| self.clone().relieve(at, watts * 1_000, &|_| true))
        {
            match load.allocation {
                Some(one) => shedding.allocations.push(one.id),
                None => shedding.nodes.push(self.view.rooms().node(load.pos)),
            }
        }
        shedding
    }

    fn check_term(&self, cost: &PowerCost, until_ms: u64) -> Result<(), NoSale> {
        self.shortage(cost, until_ms.saturating_sub(self.view.now_ms()))
            .map_or(Ok(()), |found| refuse(&found.limit))
    }

    /// Until when a start must fit. New work must not displace work in its domain whose notice would then end too late.
    fn until_ms(&self, at: usize, stay_ms: u64) -> u64 {
        let now_ms = self.view.now_ms();
        let own_ms = now_ms.saturating_add(stay_ms).saturating_add(MARGIN_MS);
        let mut near = self.draws[at]
            .limits(self.view)
            .iter()
            .take_while(|limit| limit.start_ms <= now_ms + self.lead_ms);
        match near.any(|limit| limit.start_ms > own_ms) {
            true => own_ms.max(now_ms + self.loads().lead_ms.get(&at).unwrap_or(&0)),
            false => own_ms,
        }
    }

    fn loads(&self) -> &Rc<Loads<'a>> {
        self.loads.get_or_init(|| Rc::new(Loads::of(self.view)))
    }

    /// Stops loads in order until a domain stays within `target_mw`, or none is left.
    fn relieve(
        &mut self,
        at: usize,
        target_mw: u64,
        may_stop: &dyn Fn(&PowerLoad<'a>) -> bool,
    ) -> Vec<PowerLoad<'a>> {
        let mut victims = Vec::new();
        if self.draws[at].staying_mw <= target_mw {
            return victims;
        }
        let loads = self.loads().clone();
        for load in loads.of_domain.get(&at).into_iter().flatten().map(|one| &loads.all[*one]) {
            if self.draws[at].staying_mw <= target_mw {
                break;
            }
            if may_stop(load)
                && !self.stopped.contains(&key(load))
                && self.is_above_floor(&loads, load)
            {
                self.set_stopped(load, true);
                victims.push(load.clone());
            }
        }
        // A large victim can make earlier ones unnecessary.
        victims.reverse();
        victims.retain(|load| {
            let is_needed = self.draws[at].staying_mw + load.cost[&at] > target_mw;
            self.set_stopped(load, is_needed);
            is_needed
        });
        victims
    }

    fn is_above_floor(&self, loads: &Loads<'_>, load: &PowerLoad<'_>) -> bool {
        let Some((filler, counts)) = self.counts_of(load) else { return true };
        let (had, lost) =
            (loads.instances[&filler], self.lost.get(&filler).copied().unwrap_or_default());
        (0..2).all(|at| counts[at] == 0 || had[at] > lost[at] + load.floor)
    }

    /// An instance's filler, and what the instance adds to [`Loads::instances`].
    fn counts_of(&self, load: &PowerLoad<'_>) -> Option<(FillerId, [u32; 2])> {
        let (one, filler) = self.view.instance_with_filler(load.allocation?.id)?;
        filler.needs(one).then(|| (filler.id, [1, filler.is_ready(one).into()]))
    }

    fn set_stopped(&mut self, load: &PowerLoad<'_>, is_stopped: bool) {
        let sign = match is_stopped {
            true if self.stopped.insert(key(load)) => 1,
            false if self.stopped.remove(&key(load)) => -1,
            _ => return,
        };
        for (at, mw) in &load.cost {
            let staying_mw = &mut self.draws[*at].staying_mw;
            *staying_mw = staying_mw.saturating_add_signed(-i64::from(sign) * *mw as i64);
        }
        if let Some((filler, counts)) = self.counts_of(load) {
            let lost = self.lost.entry(filler).or_default().iter_mut().zip(counts);
            lost.for_each(|(lost, count)| *lost = lost.saturating_add_signed(sign * count as i32));
        }
    }
}

fn key(load: &PowerLoad<'_>) -> (Option<AllocationId>, NodePos) {
    (load.allocation.map(|one| one.id), load.pos)
}

fn refuse(limit: &PowerLimit) -> Result<(), NoSale> {
    let until_ms = Some(limit.ramp_end_ms()).filter(|ms| *ms < u64::MAX);
    Err(NoSale::PowerLimit { from_ms: limit.start_ms, until_ms })
}
