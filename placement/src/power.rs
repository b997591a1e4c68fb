//! The watts that a planning cycle has taken and freed. Only preemptible work reads them.

use std::{cell::OnceCell, collections::BTreeSet};

use rowen_state::{
    Allocation, Cluster, JobSpec, PowerBudget, PowerCost, PowerDraws, ShedClass, Shedding, Why,
};
use rowen_topology::NodePos;

use crate::grant::Placement;

/// A cycle's power budget, and the work that it sheds.
pub(crate) struct Watts<'a> {
    view: &'a Cluster,
    pub(crate) budget: PowerBudget<'a>,
    pub(crate) shedding: Shedding,
    /// The work whose notice for an announced limit is not due yet.
    pub(crate) shed_soon: Vec<&'a Allocation>,
    without_evictable: OnceCell<PowerBudget<'a>>,
    /// The requests for which too little could be shed. Repeating the search would visit all loads again.
    hopeless: BTreeSet<(PowerCost, u64, Option<Bid>)>,
}

/// The class and the value per GPU-hour with which work takes the watts of other work.
pub(crate) type Bid = (ShedClass, u64);

impl<'a> Watts<'a> {
    pub(crate) fn new(view: &'a Cluster) -> Self {
        let (shedding, shed_soon, without_evictable, hopeless) = Default::default();
        Watts {
            view,
            budget: PowerBudget::of(view),
            shedding,
            shed_soon,
            without_evictable,
            hopeless,
        }
    }

    pub(crate) fn cost(&self, spec: &JobSpec, placement: &Placement) -> PowerCost {
        PowerDraws::cost_of_places(self.view, &placement.places, spec.resources.taken_milli())
    }

    /// The job without the nodes on which it might exceed a limit. `None` if there are no such nodes.
    pub(crate) fn confine(&self, spec: &JobSpec) -> Option<JobSpec> {
        self.confine_to(&self.budget, spec)
    }

    /// The job without the nodes on which it might exceed a limit even if all fillers and extra replicas were shed.
    pub(crate) fn confine_after_shedding(&self, spec: &JobSpec) -> Option<JobSpec> {
        let shed = || {
            PowerBudget::without(self.view, &|load| {
                load.allocation.is_some_and(Allocation::is_evictable)
            })
        };
        self.confine_to(self.without_evictable.get_or_init(shed), spec)
    }

    fn confine_to(&self, budget: &PowerBudget<'_>, spec: &JobSpec) -> Option<JobSpec> {
        let (view, milli) = (self.view, spec.gpus() * u64::from(spec.resources.taken_milli()));
        let nodes =
            (0..view.index().node_count()).map(NodePos).take_while(|_| !view.power().is_empty());
        let is_short = |pos: &NodePos| {
            view.index().gpu_count(*pos) > 0
                && budget.shortage(&view.power().cost([(*pos, milli)]), spec.notice_ms).is_some()
        };
        let mut closed =
            nodes.filter(is_short).map(|pos| view.node_at(pos).name.clone()).peekable();
        closed.peek()?;
        let mut spec = spec.clone();
        spec.shape.nodes.exclude.extend(closed);
        Some(spec)
    }

    /// Whether a job is billed by the GPU-hour, and might exceed a limit somewhere.
    pub(crate) fn restricts(&self, spec: &JobSpec) -> bool {
        self.view.yields_to_training(spec) && self.confine(spec).is_some()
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
        self.make_room((cost, spec.notice_ms, Some(bid)), placement.on[0].pos);
        Some(Why::PowerLimit(shortage.into()))
    }

    /// Reserves a cost for a minimum stay, and sheds the work that yields to the bid. `pos` is the new work's first node.
    pub(crate) fn make_room(
        &mut self,
        request: (PowerCost, u64, Option<Bid>),
        pos: NodePos,
    ) -> bool {
        let (view, (cost, stay_ms, bid)) = (self.view, &request);
        if self.hopeless.contains(&request) {
            return false;
        }
        let victims = self.budget.make_room(cost, *stay_ms, &|load| {
            bid.is_some_and(|bid| load.yields_to(view, bid, pos))
        });
        match &victims {
            Some(victims) => self.shedding.allocations.extend(victims.iter().map(|one| one.id)),
            None => drop(self.hopeless.insert(request)),
        }
        victims.is_some()
    }
}
