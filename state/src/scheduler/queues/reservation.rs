//! The calendar, which reserves nodes for periods of time.
//!
//! A *reservation* has nodes and one or more *windows*. Before a window opens, no gang that would still be running at
//! its start is placed on the nodes. If the reservation evicts jobs or is for maintenance, this rule applies only in
//! the last hour, and gangs placed earlier are preempted. Fillers are evicted early enough for their grace period, so
//! that all GPUs are free when the window opens.
//!
//! While the window is open, the nodes belong to a queue and count as one of its cells (see [`Cell`]). A reservation
//! without a queue is for maintenance: its nodes are out of service during the window. Any failure to deliver the
//! reserved resources is recorded as an SLA violation, called a *breach* in the code.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{
        FieldError, GuaranteedShape, NodeId, ReservationId, Table,
        bounds::MAX_CELLS,
        reasons::{Barred, Missing, Problem},
        rules,
    },
    scheduler::{
        nodes::{Allocation, Owner},
        queues::{Cell, Windows},
    },
};

/// How many reservations there may be.
pub(crate) const RESERVATIONS: usize = 1_024;
/// Workloads stop for a window this much earlier than their grace period requires, so that agents can report their
/// exit.
pub(crate) const CLEAR_MS: u64 = 3_000;
/// In the last hour before a window opens, its nodes receive no gang that would still be running then, even if it could
/// be preempted.
const SOON_MS: u64 = 3_600_000;
const MINUTE_MS: u64 = 60_000;
const MAX_WINDOW_MS: u64 = 90 * 86_400_000;
const MAX_PERIOD_MS: u64 = 366 * 86_400_000;
const MAX_NAMED: usize = 16_384;

/// The settings of a reservation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReservationSpec {
    /// Its name, which no other reservation has that is not over.
    pub name: String,
    /// The queue that receives the nodes, together with its child queues. If absent, the nodes are taken out of service
    /// for maintenance.
    pub queue: Option<String>,
    /// The reserved domains, whole or in part. If absent, `nodes` applies.
    pub shape: Option<GuaranteedShape>,
    /// The reserved nodes, if there is no shape.
    pub nodes: Vec<NodeId>,
    /// The Unix time at which the first window opens. If absent, apply sets the earliest time that gives all workloads
    /// their grace period.
    pub start_ms: Option<u64>,
    /// How long each window is open.
    pub duration_ms: u64,
    /// The interval between the starts of two windows. If absent, there is only one window.
    pub every_ms: Option<u64>,
    /// How long after a window opens the unused nodes are kept empty. Afterward, fillers can use them.
    pub keep_empty_ms: u64,
    /// Whether gangs without a time limit can run on the nodes, to be preempted and requeued when a window opens. This
    /// always applies to maintenance. Otherwise, only gangs that finish before the window run there.
    pub evicts: bool,
}

/// How far a reservation is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The next window has not opened yet.
    Planned,
    /// A window is open.
    Open,
    /// The last window has closed.
    Over,
}

/// A reservation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// Its id.
    pub id: ReservationId,
    /// Its settings.
    pub spec: ReservationSpec,
    /// How far it is.
    pub phase: Phase,
    /// When the next window opens, or when the open one did, unix time.
    pub start_ms: u64,
    /// The reserved nodes.
    pub cells: Vec<Cell>,
    /// How many windows have opened.
    pub windows: u64,
    /// How many of them were breaches, because something was missing that was promised.
    pub breaches: u64,
    /// The shortfall when the latest window opened. For an upcoming window, it is the current shortfall.
    pub missing: Option<Missing>,
}

impl ReservationSpec {
    /// Validates each setting without regard to other reservations, and returns the first error.
    pub fn validate(&self) -> Result<(), FieldError> {
        rules::name("name", &self.name)?;
        if let Some(queue) = &self.queue {
            rules::name("queue", queue)?;
        }
        rules::time("duration", self.duration_ms, MINUTE_MS, MAX_WINDOW_MS)?;
        if let Some(every_ms) = self.every_ms {
            rules::time("every", every_ms, self.duration_ms + MINUTE_MS, MAX_PERIOD_MS)?;
        }
        rules::time("keep_empty", self.keep_empty_ms, 0, MAX_WINDOW_MS)?;
        rules::range("start", self.first_ms(), 0, u64::MAX / 4)?;
        rules::length("nodes", self.nodes.len(), MAX_NAMED)?;
        match self.shape {
            Some(_) if !self.nodes.is_empty() => {
                Err(FieldError::invalid("nodes", Problem::NodesAndShape))
            }
            Some(shape) => rules::range("shape", shape.count.into(), 1, MAX_CELLS),
            None if self.nodes.is_empty() => {
                Err(FieldError::invalid("shape", Problem::NoNodesOrShape))
            }
            None => Ok(()),
        }
    }

    /// When the first window opens.
    pub(crate) fn first_ms(&self) -> u64 {
        self.start_ms.unwrap_or(0)
    }

    /// Its windows.
    pub fn windows(&self) -> Windows {
        let ReservationSpec { duration_ms, every_ms, .. } = *self;
        Windows { first_ms: self.first_ms(), duration_ms, every_ms, times: None }
    }

    /// Whether windows of two reservations are ever open at the same time.
    pub(crate) fn meets(&self, other: &ReservationSpec) -> bool {
        self.windows().meets(&other.windows())
    }
}

impl Reservation {
    /// When its window closes, unix time.
    pub fn end_ms(&self) -> u64 {
        self.start_ms + self.spec.duration_ms
    }

    /// Every reserved node.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.cells.iter().flat_map(|cell| cell.nodes.iter().copied())
    }

    /// Whether it is not over yet, and may keep jobs and fillers from its nodes.
    pub(crate) fn is_on(&self) -> bool {
        self.phase != Phase::Over
    }

    /// Whether a window is open.
    pub fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Whether its nodes are closed to fillers, or will be before a new instance has been there for `stay_ms`.
    pub fn keeps_empty(&self, now_ms: u64, stay_ms: u64) -> bool {
        match self.phase {
            Phase::Planned => now_ms + stay_ms + CLEAR_MS >= self.start_ms,
            Phase::Open => now_ms < self.start_ms + self.spec.keep_empty_ms,
            Phase::Over => false,
        }
    }

    /// The Unix time by which a gang that is placed now must have left the nodes. It is 0 if no gang may be placed, and
    /// `None` if any gang may, because it can be preempted.
    pub fn gone_by_ms(&self, now_ms: u64) -> Option<u64> {
        let told = self.spec.evicts || self.spec.queue.is_none();
        match self.phase {
            Phase::Planned if told && now_ms + SOON_MS < self.start_ms => None,
            Phase::Planned => Some(self.start_ms),
            Phase::Open => Some(0),
            Phase::Over => None,
        }
    }
}

impl Cluster {
    /// The calendar: all reservations, by id. Those that are over stay in it for some days.
    pub fn reservations(&self) -> &Table<ReservationId, Reservation> {
        &self.reservations
    }

    /// The reservation with this name.
    pub fn reservation_named(&self, name: &str) -> Option<&Reservation> {
        self.reservations.values().find(|one| one.spec.name == name)
    }

    /// The reservations of a node that are not over, by id.
    pub fn reserved(&self, node: NodeId) -> impl Iterator<Item = &Reservation> {
        let all = (node, ReservationId(0))..=(node, ReservationId(u64::MAX));
        self.derived.reserved.range(all).filter_map(|(_, id)| self.reservations.get(*id))
    }

    /// The reservation that keeps a gang of `queue` off a node if it would run until `until_ms`, if there is one.
    pub fn kept_from_gang(&self, queue: &str, node: NodeId, until_ms: u64) -> Option<&Reservation> {
        let own = |one: &Reservation| one.is_open() && self.is_for(one, queue);
        let now_ms = self.meta.now_ms;
        let too_long = |one: &Reservation| one.gone_by_ms(now_ms).is_some_and(|by| by < until_ms);
        self.reserved(node).find(|one| too_long(one) && !own(one))
    }

    /// The reservation that closes a node to fillers within the next `stay_ms`, if there is one.
    pub fn kept_empty(&self, node: NodeId, stay_ms: u64) -> Option<&Reservation> {
        self.reserved(node).find(|one| one.keeps_empty(self.meta.now_ms, stay_ms))
    }

    /// Whether a node is in service with all its GPUs, or is out of service only for maintenance or a lease that ends.
    pub(crate) fn will_be_whole(&self, node: NodeId) -> bool {
        let aside = |one: &Reservation| one.is_open() && one.spec.queue.is_none();
        let is_leased = self
            .nodes
            .get(node)
            .and_then(|node| node.sold.as_ref())
            .is_some_and(|tenure| !tenure.is_late);
        self.is_whole(node) || is_leased || self.reserved(node).any(aside)
    }

    /// Whether a reservation is for a queue, or for one above it.
    pub fn is_for(&self, one: &Reservation, queue: &str) -> bool {
        let is_among =
            |theirs: &String| self.queue_line(queue).iter().any(|own| own.spec.name == *theirs);
        one.spec.queue.as_ref().is_some_and(is_among)
    }

    /// Finds nodes for a new reservation.
    pub(crate) fn seat_window(
        &self,
        id: ReservationId,
        spec: &ReservationSpec,
    ) -> Result<Vec<Cell>, FieldError> {
        let start_ms = spec.first_ms();
        if let Some(shape) = spec.shape {
            return self.seat_shape(id, spec, shape, start_ms, &[]).map_err(|cause| {
                FieldError::invalid("shape", Problem::ShapeUnavailable { cause })
            });
        }
        if let Some(barred) =
            spec.nodes.iter().find_map(|node| self.barred(id, spec, start_ms, *node))
        {
            return Err(FieldError::invalid("nodes", Problem::NodeUnavailable { cause: barred }));
        }
        let (level, size) = (rowen_topology::Level::Site, Some(spec.nodes.len() as u32));
        Ok(vec![Cell { level, size, nodes: spec.nodes.clone() }])
    }

    /// Finds nodes for a reservation of a shape, whose next window opens at `start_ms`. It keeps those of `had` if
    /// possible.
    pub(crate) fn seat_shape(
        &self,
        id: ReservationId,
        spec: &ReservationSpec,
        shape: GuaranteedShape,
        start_ms: u64,
        had: &[Cell],
    ) -> Result<Vec<Cell>, Missing> {
        let barred = |(node, _): (&NodeId, _)| self.barred(id, spec, start_ms, *node);
        let barred: Vec<Option<Barred>> = self.derived.pos_of.iter().map(barred).collect();
        let mut taken = vec![false; barred.len()];
        for ((_, pos), barred) in self.derived.pos_of.iter().zip(&barred) {
            taken[pos.0 as usize] = barred.is_some();
        }
        let mut cells = Vec::new();
        for found in 0..shape.count {
            let Some(cell) = self.whole_cell(had, shape, &taken) else {
                let free = barred.iter().filter(|barred| barred.is_none()).count() as u32;
                let (nodes, first) = (barred.len() as u32, barred.into_iter().flatten().next());
                return Err(Missing::NoRoom { shape, found, free, nodes, first });
            };
            self.positions(&cell).for_each(|pos| taken[pos] = true);
            cells.push(cell);
        }
        Ok(cells)
    }

    /// Why a node cannot be reserved, or `None` if it can.
    fn barred(
        &self,
        id: ReservationId,
        spec: &ReservationSpec,
        start_ms: u64,
        node: NodeId,
    ) -> Option<Barred> {
        let Some(row) = self.nodes.get(node) else { return Some(Barred::NoNode(node)) };
        let meets = |one: &&Reservation| one.id != id && one.is_on() && one.spec.meets(spec);
        if let Some(other) = self.reserved(node).find(meets) {
            return Some(Barred::Reserved { node, by: other.id });
        }
        if self.promises_of(node).iter().any(|promise| promise.span.meets(&spec.windows())) {
            return Some(Barred::Leased(node));
        }
        let queue = self.queue_named(spec.queue.as_ref()?)?;
        if !row.takes_jobs() || !self.is_in_pool(&queue.spec.name, node) {
            return Some(Barred::Closed { node, queue: queue.id });
        }
        let is_open = || self.reserved(node).any(Reservation::is_open);
        if let Some(queue) = self.cell_owner(node).filter(|_| !is_open()) {
            return Some(Barred::Guaranteed { node, queue: queue.id });
        }
        if spec.evicts || row.sold.is_some() {
            return None;
        }
        let owners = row.owners().into_iter().filter_map(|owner| self.allocations.get(owner));
        let gangs =
            owners.filter(|owner| self.is_gang(owner.id)).filter_map(|owner| match owner.owner {
                Owner::Gang { job, .. } => Some((job, self.gone_by(owner))),
                Owner::Instance { .. } => None,
            });
        let held = row.holders().into_iter().map(|job| (job, None));
        let mut late = gangs.chain(held).filter(|(_, by_ms)| by_ms.is_none_or(|at| at > start_ms));
        late.next().map(|(job, by_ms)| Barred::Busy { node, job, ends: by_ms.is_some() })
    }

    /// Whether an allocation has to leave a node before a window opens there.
    pub(crate) fn must_leave(&self, one: &Reservation, owner: Owner) -> bool {
        match owner {
            Owner::Instance { .. } => true,
            Owner::Gang { job, .. } => {
                self.jobs.get(job).is_none_or(|job| !self.is_for(one, &job.spec.queue))
            }
        }
    }

    /// Whether an allocation with this grace period must stop now for a window.
    pub(crate) fn is_due(&self, one: &Reservation, notice_ms: u64) -> bool {
        self.meta.now_ms + notice_ms + CLEAR_MS >= one.start_ms
    }

    /// The earliest time at which a window can open, if all affected workloads are stopped now.
    pub(crate) fn earliest_window(&self, spec: &ReservationSpec) -> u64 {
        let gangs = spec.evicts || spec.queue.is_none();
        let leaves = |owner: &&Allocation| gangs || !self.is_gang(owner.id);
        let notices = self.allocations.values().filter(leaves).map(|owner| owner.notice_ms);
        self.meta.now_ms + notices.max().unwrap_or(0) + CLEAR_MS
    }

    pub(crate) fn derive_reserved(&mut self) {
        let on = self.reservations.iter().filter(|(_, one)| one.is_on());
        let nodes = on.flat_map(|(id, one)| one.nodes().map(move |node| (node, id)));
        self.derived.reserved = nodes.collect();
    }
}
