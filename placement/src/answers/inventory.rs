//! Reports which GPUs can be sold now, for how long, and in which shapes. A GPU is for sale if it is not assigned to a
//! gang, not reserved, and not needed by a waiting gang or by the demand forecast.

use rowen_state::{
    model::GpuMask,
    scheduler::{
        accounting::{Forecast, HOUR_MS},
        nodes::{Node, WHOLE_MILLI},
        power::PowerBudget,
        queues::Reservation,
    },
};
use rowen_topology::{Level, ModelId, NodePos};

use crate::{
    basis::Basis,
    capacity::{domains::domains, draft::Draft, overlay::Overlay},
    timeline::periods::{Booking, UNKNOWN},
};

/// The sellable capacity of one GPU model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Surplus {
    /// The GPU model.
    pub gpu_model: String,
    /// The number of GPUs in service.
    pub gpus: u32,
    /// How many of these GPUs gangs use, or receive in the next plan.
    pub used: u32,
    /// One offer for each requested duration.
    pub offers: Vec<Offer>,
}

/// The capacity that is available for a duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// How long a buyer can use the GPUs before the preemption notice.
    pub for_ms: u64,
    /// Single GPUs, followed by completely free domains from the smallest level to the largest.
    pub shapes: Vec<Available>,
    /// The expected demand of gangs. `None` if there is not enough history.
    pub forecast: Option<Forecast>,
    /// How many of the open GPUs spot leases can use, if power limits allow fewer than all.
    pub powered_gpus: Option<u32>,
}

/// The available number of one shape.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Available {
    /// The level of the counted domains, or `None` for single GPUs.
    pub level: Option<Level>,
    /// The number that is neither used nor reserved.
    pub open: u32,
    /// The number that remains if demand reaches the forecast.
    pub likely: u32,
}

/// The sellable capacity of each GPU model for each duration in `times_ms`, with a grace period of `notice_ms`.
pub fn inventory<'a>(
    basis: impl Into<Basis<'a>>,
    times_ms: &[u64],
    notice_ms: u64,
) -> Vec<Surplus> {
    inventory_on(&basis.into(), times_ms, notice_ms)
}

fn inventory_on(basis: &Basis<'_>, times_ms: &[u64], notice_ms: u64) -> Vec<Surplus> {
    let (view, mut cycle) = (basis.view(), basis.cycle());
    cycle.gangs_before(|_, _| false);
    let unbooked = cycle.unbooked();
    let draft = unbooked.as_ref().unwrap_or(&cycle.trial.draft);
    let capacity = Capacity {
        draft,
        open: draft.positions().map(|pos| open(draft, pos)).collect(),
        in_service: draft.positions().map(|pos| in_service(view.node_at(pos))).collect(),
        power: PowerBudget::for_spot(view),
        bookings: cycle.trial.reuse.gang_bookings().collect(),
    };
    let models = (0..view.index().model_count()).map(ModelId);
    let models = models.filter(|model| !view.index().model_name(*model).is_empty()); // Nodes without GPUs have an unnamed model.
    models.map(|model| capacity.surplus(model, times_ms, notice_ms)).collect()
}

/// The GPUs that are free, used by fillers, or being released.
fn open(draft: &Overlay<'_>, pos: NodePos) -> GpuMask {
    if !draft.rooms().takes_jobs(pos) {
        return GpuMask::NONE;
    }
    let is_provisional = |id| {
        draft
            .view
            .allocations()
            .get(id)
            .is_some_and(|one| one.is_provisional() && one.stop.is_none())
    };
    let provisional = match rowen_state::scheduler::jobs::provisional_jobs(draft.view).next() {
        Some(_) => draft.view.node_at(pos).mask(|slot| slot.owner.is_some_and(is_provisional)),
        None => GpuMask::NONE,
    };
    draft
        .room(pos)
        .free
        .or(draft.evictable(pos).gpus.without(provisional))
        .or(draft.leaving_at(pos).gpus)
}

fn in_service(node: &Node) -> u32 {
    if node.schedulable() && node.takes_jobs() { node.mask(|slot| slot.healthy).count() } else { 0 }
}

struct Capacity<'c> {
    /// Contains the placements of all waiting gangs that can start now.
    draft: &'c Draft<'c>,
    /// The result of [`open`] for each node position.
    open: Vec<GpuMask>,
    /// GPUs in service, by position.
    in_service: Vec<u32>,
    /// The backfill reservations of waiting gangs.
    bookings: Vec<&'c Booking>,
    power: PowerBudget<'c>,
}

impl Capacity<'_> {
    fn surplus(&self, model: ModelId, times_ms: &[u64], notice_ms: u64) -> Surplus {
        let (view, index) = (self.draft.view, self.draft.index());
        let nodes = || self.draft.positions().filter(|pos| index.model(*pos) == model);
        let gpus: u32 = nodes().map(|pos| self.in_service[pos.0 as usize]).sum();
        let open: u32 = nodes().map(|pos| self.open[pos.0 as usize].count()).sum();
        let gpu_model = index.model_name(model).to_owned();
        let load_milli = view.load_milli(&gpu_model);
        let offer = |for_ms: u64| {
            let hours = for_ms.div_ceil(HOUR_MS) as usize;
            let forecast = Forecast::of(&load_milli, hours);
            let most = forecast.map_or(0, |forecast| forecast.most_gpus);
            let stay_ms = for_ms + notice_ms;
            let (unbooked, mut promised) = (self.unbooked(stay_ms), 0);
            let mut free = vec![0; unbooked.len()];
            for pos in nodes() {
                match self.promised(pos, stay_ms) {
                    0 => free[pos.0 as usize] = unbooked[pos.0 as usize].count(),
                    gpus => promised += gpus,
                }
            }
            let shapes = self.shapes(&free, gpus.saturating_sub(most + promised));
            let (mut power, mut powered) = (self.power.clone(), 0);
            for pos in nodes() {
                let gpus =
                    power.spare_gpus(pos, stay_ms).unwrap_or(0).min(free[pos.0 as usize].into());
                power.take(&view.power().cost([(pos, gpus * u64::from(WHOLE_MILLI))]));
                powered += gpus as u32;
            }
            let powered_gpus = (powered < shapes[0].open).then_some(powered);
            Offer { for_ms, shapes, forecast, powered_gpus }
        };
        let offers = times_ms.iter().copied().map(offer).collect();
        Surplus { gpu_model, gpus, used: gpus.saturating_sub(open), offers }
    }

    /// The shapes that the `free` GPUs of each node form. According to the forecast, gangs leave at least `left` unused.
    fn shapes(&self, free: &[u32], left: u32) -> Vec<Available> {
        let index = self.draft.index();
        let free = |pos: NodePos| free[pos.0 as usize];
        let open: u32 = self.draft.positions().map(free).sum();
        let likely = open.min(left);
        let mut shapes = vec![Available { level: None, open, likely }];
        let mut finer = 0;
        for level in [Level::Node, Level::Nvlink, Level::Block] {
            if std::mem::replace(&mut finer, index.domains(level).len()) == finer {
                continue; // This level has the same domains as the previous one.
            }
            let whole = |pos: NodePos| free(pos) == u32::from(index.gpu_count(pos));
            let wholes = domains(index, level)
                .filter(|domain| self.draft.nodes_of(*domain).all(whole))
                .map(|domain| self.draft.nodes_of(domain).map(free).sum::<u32>())
                .filter(|gpus| *gpus > 0);
            let (count, gpus) =
                wholes.fold((0u32, 0), |(count, gpus), one| (count + 1, gpus + one));
            // Future gangs are assumed to take whole domains.
            let lost =
                (u64::from(open - likely) * u64::from(count)).div_ceil(u64::from(gpus.max(1)));
            let likely = count.saturating_sub(lost.min(u64::from(u32::MAX)) as u32);
            shapes.push(Available { level: Some(level), open: count, likely });
        }
        shapes
    }

    /// The GPUs of a node that a reservation or a lease takes within `stay_ms`. During a reservation, only its unused
    /// GPUs count.
    fn promised(&self, pos: NodePos, stay_ms: u64) -> u32 {
        let (view, node) = (self.draft.view, self.draft.rooms().node(pos));
        match view.reserved(node).any(Reservation::is_open) {
            true => self.open[pos.0 as usize].count(),
            false
                if view.kept_empty(node, stay_ms).is_some()
                    || view.is_sold_within(node, stay_ms) =>
            {
                self.in_service[pos.0 as usize]
            }
            false => 0,
        }
    }

    /// The open GPUs of each node that no waiting gang needs within `stay_ms`, or at an unknown time.
    fn unbooked(&self, stay_ms: u64) -> Vec<GpuMask> {
        let (mut open, by_ms) = (self.open.clone(), self.draft.view.now_ms() + stay_ms);
        let is_soon = |one: &&&Booking| one.start_ms < by_ms || one.start_ms == UNKNOWN;
        for grant in self.bookings.iter().filter(is_soon).flat_map(|booking| booking.on.iter()) {
            let gpus = &mut open[grant.pos.0 as usize];
            *gpus = gpus.without(grant.gpus);
        }
        open
    }
}
