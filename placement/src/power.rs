//! The watts that a planning cycle has taken and freed. Only preemptible work reads them.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

use rowen_state::{
    Cluster,
    commerce::Commerce,
    model::reasons::Why,
    scheduler::{
        jobs::JobSpec,
        nodes::Allocation,
        power::{PowerBudget, PowerCost, PowerDraws, ShedClass, Shedding},
    },
};
use rowen_topology::NodePos;

use crate::{ask::Ask, grant::Placement};

/// A cycle's power budget, and the work that it sheds.
pub(crate) struct Watts<'a> {
    view: &'a Cluster,
    pub(crate) budget: PowerBudget<'a>,
    pub(crate) shedding: Shedding,
    /// The work whose notice for an announced limit is not due yet.
    pub(crate) shed_soon: Vec<&'a Allocation>,
    /// Why GPU-hour jobs have found neither room nor watts. Equal jobs, such as the tasks of an array, do not search again.
    pub(crate) refused: BTreeMap<JobKey, Why>,
    without_evictable: OnceCell<PowerBudget<'a>>,
    /// The requests for which too little could be shed. Repeating the search would visit all loads again.
    hopeless: BTreeSet<(PowerCost, u64, Bid)>,
}

/// A gang's request, grace period, time limit, queue and user.
type JobKey = (Ask, u64, Option<u64>, String, String);

/// The class and the value per GPU-hour with which work takes the watts of other work.
pub(crate) type Bid = (ShedClass, u64);

impl<'a> Watts<'a> {
    pub(crate) fn new(view: &'a Cluster) -> Self {
        let (shedding, shed_soon, refused, without_evictable, hopeless) = Default::default();
        Watts {
            view,
            budget: PowerBudget::of(view),
            shedding,
            shed_soon,
            refused,
            without_evictable,
            hopeless,
        }
    }

    pub(crate) fn cost(&self, spec: &JobSpec, placement: &Placement) -> PowerCost {
        PowerDraws::cost_of_places(self.view, &placement.places, spec.resources.taken_milli())
    }

    /// The job without the nodes on which it might exceed a limit. `None` if there are no such nodes.
    pub(crate) fn confine(&self, spec: &JobSpec) -> Option<JobSpec> {
        self.without(spec, self.budget.short_nodes(milli(spec, spec.gpus()), spec.notice_ms))
    }

    /// The job without the nodes on which it might exceed a limit even if all fillers and extra replicas were shed.
    pub(crate) fn confine_after_shedding(&self, spec: &JobSpec) -> Option<JobSpec> {
        self.without(
            spec,
            self.after_shedding().short_nodes(milli(spec, spec.gpus()), spec.notice_ms),
        )
    }

    /// The job on those of the `usable` nodes that have watts for these GPUs together, so that it can span several domains.
    pub(crate) fn spread(
        &self,
        spec: &JobSpec,
        usable: &[(NodePos, u64)],
        sheds: bool,
    ) -> Option<JobSpec> {
        let mut budget = if sheds { self.after_shedding() } else { &self.budget }.clone();
        let closed = usable.iter().filter(|(pos, gpus)| {
            let cost = self.view.power().cost([(*pos, milli(spec, *gpus))]);
            budget.shortage(&cost, spec.notice_ms).is_none().then(|| budget.take(&cost)).is_none()
        });
        self.without(spec, closed.map(|(pos, _)| *pos))
    }

    fn after_shedding(&self) -> &PowerBudget<'a> {
        self.without_evictable.get_or_init(|| {
            PowerBudget::without(self.view, &|load| {
                load.allocation.is_some_and(Allocation::is_evictable)
            })
        })
    }

    fn without(&self, spec: &JobSpec, nodes: impl Iterator<Item = NodePos>) -> Option<JobSpec> {
        let mut closed = nodes.map(|pos| self.view.node_at(pos).name.clone()).peekable();
        closed.peek()?;
        let mut spec = spec.clone();
        spec.shape.nodes.exclude.extend(closed);
        Some(spec)
    }

    /// Whether a job is billed by the GPU-hour, and might exceed a limit somewhere.
    pub(crate) fn restricts(&self, spec: &JobSpec) -> bool {
        Commerce::yields_to_training(self.view, spec)
            && self.budget.short_nodes(milli(spec, spec.gpus()), spec.notice_ms).next().is_some()
    }

    /// Whether [`Watts::request`] has found too little to shed.
    pub(crate) fn is_hopeless(&self, spec: &JobSpec, placement: &Placement, bid: Bid) -> bool {
        self.hopeless.contains(&(self.cost(spec, placement), spec.notice_ms, bid))
    }

    /// The reason if a limit keeps a job off a placement. Work that yields to the bid is then shed to make room.
    pub(crate) fn request(
        &mut self,
        spec: &JobSpec,
        placement: &Placement,
        bid: Bid,
    ) -> Option<Why> {
        let cost = self.cost(spec, placement);
        let shortage = self.budget.shortage(&cost, spec.notice_ms)?;
        self.make_room((cost, spec.notice_ms, bid), placement.on[0].pos);
        Some(Why::PowerLimit(shortage.into()))
    }

    /// Reserves a cost for a minimum stay, and sheds the work that yields to the bid. `pos` is the new work's first node.
    pub(crate) fn make_room(&mut self, request: (PowerCost, u64, Bid), pos: NodePos) -> bool {
        let (view, (cost, stay_ms, bid)) = (self.view, &request);
        if self.hopeless.contains(&request) {
            return false;
        }
        let victims =
            self.budget.make_room(cost, *stay_ms, &|load| load.yields_to(view, *bid, pos));
        match &victims {
            Some(victims) => self.shedding.allocations.extend(victims.iter().map(|one| one.id)),
            None => drop(self.hopeless.insert(request)),
        }
        victims.is_some()
    }
}

fn milli(spec: &JobSpec, gpus: u64) -> u64 {
    gpus * u64::from(spec.resources.taken_milli())
}
