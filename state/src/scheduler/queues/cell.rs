//! Cells: the domains that are currently assigned to queues for their guaranteed shapes.
//!
//! For example, a queue that is guaranteed two NVLink domains has two cells, one per domain. A node belongs to at most
//! one cell.
//!
//! Fillers and other queues' gangs may run in a cell as *guests*. They are evicted with their grace period when a gang
//! of the owning queue needs the resources. A queue can therefore always obtain its shapes, although no nodes are kept
//! idle for it. The planner, not this module, decides when to evict a guest.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use rowen_derive::Deserialize;
use rowen_topology::{DomainId, Level, NodePos};
use serde::Serialize;

use crate::{
    Cluster,
    model::{
        AllocationId, FieldError, GuaranteedShape, JobId, NodeId, Place, QueueId,
        reasons::{Misfit, Problem},
    },
    scheduler::{
        claims::Claims,
        jobs::JobSpec,
        nodes::{Allocation, Owner},
        queues::{Queue, QueueSpec},
    },
};

/// The nodes that are currently assigned to one guaranteed or reserved domain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cell {
    /// All nodes are inside one domain of this level.
    pub level: Level,
    /// The requested number of nodes, or `None` for the whole domain.
    pub size: Option<u32>,
    /// The nodes, in the order of the flat index.
    pub nodes: Vec<NodeId>,
}

/// The guaranteed shapes of each queue.
type Guaranteed<'a> = BTreeMap<QueueId, &'a [GuaranteedShape]>;

impl Cluster {
    /// The queue that has a node in one of its cells.
    pub fn cell_owner(&self, node: NodeId) -> Option<&Queue> {
        self.queues.get(*self.derived.cells.get(&node)?)
    }

    /// Whether any queue is guaranteed a shape.
    pub fn has_cells(&self) -> bool {
        !self.derived.cells.is_empty()
    }

    /// Whether a queue is at home on a node: the node is in a cell of the queue, or of a queue above it.
    pub fn is_home(&self, queue: &str, node: NodeId) -> bool {
        let owner = self.cell_owner(node);
        owner.is_some_and(|owner| self.queue_line(queue).iter().any(|own| own.id == owner.id))
    }

    /// Whether a node is guaranteed to another queue, which is not above this one.
    pub fn is_foreign(&self, queue: &str, node: NodeId) -> bool {
        self.has_cells() && self.cell_owner(node).is_some() && !self.is_home(queue, node)
    }

    /// Whether an allocation is a guest on a node, provided that the node is in a cell.
    pub fn is_guest_in_cell(&self, allocation: &Allocation, node: NodeId) -> bool {
        match allocation.owner {
            _ if allocation.resources.preemptible => true,
            Owner::Instance { .. } => true,
            Owner::Gang { job, .. } => {
                self.jobs.get(job).is_none_or(|job| !self.is_home(&job.spec.queue, node))
            }
        }
    }

    /// Whether a gang of `queue` is protected from the job of `spec`, because it runs on nodes that are guaranteed to
    /// its own queue and not to the job's.
    pub(crate) fn is_kept_from(&self, spec: &JobSpec, gang: &Allocation, queue: &str) -> bool {
        self.has_cells()
            && gang
                .tasks
                .iter()
                .all(|task| self.is_home(queue, task.node) && !self.is_home(&spec.queue, task.node))
    }

    /// Checks that gangs may leave as guests for a job: the job only wants nodes on which its queue is at home, and
    /// each gang is a guest on one of them.
    pub(crate) fn check_guests(
        &self,
        job: JobId,
        places: &[Place],
        gangs: &[AllocationId],
    ) -> Result<(), Misfit> {
        let queue = self.jobs.get(job).map_or("", |job| &job.spec.queue);
        let wanted = self.wanted(job, places);
        if !wanted.iter().all(|node| self.is_home(queue, *node)) {
            return Err(Misfit::NotGuaranteed);
        }
        for gang in gangs.iter().filter_map(|id| self.allocations.get(*id)) {
            let in_the_way =
                |node: &NodeId| wanted.contains(node) && self.is_guest_in_cell(gang, *node);
            if !self.reach(gang).iter().any(in_the_way) {
                return Err(Misfit::NotAGuest(gang.id));
            }
        }
        Ok(())
    }

    /// Finds cells for all queues, if one queue's settings become `spec`. Queues keep their cells as long as that
    /// leaves room for all shapes.
    pub(crate) fn cells_with(
        &self,
        id: QueueId,
        spec: &QueueSpec,
    ) -> Result<BTreeMap<QueueId, Vec<Cell>>, FieldError> {
        let with = self.with_queue(id, spec);
        let mut guaranteed = self.guaranteed();
        let before = guaranteed.insert(id, &spec.shapes);
        let had = |new: &GuaranteedShape| {
            let alike =
                before.unwrap_or_default().iter().find(|old| new.is_of(old.level, old.nodes));
            alike.map_or(0, |old| old.count)
        };
        // After nodes were removed, some guarantees may no longer fit. An operator must still be able to reduce them.
        let elsewhere = self.queues.get(id).is_some_and(|old| {
            (&old.spec.labels, &old.spec.parent) != (&spec.labels, &spec.parent)
        });
        let more = elsewhere || spec.shapes.iter().any(|new| new.count > had(new));
        let mut found = with.seat(&guaranteed, true);
        if let Some(missing) = found.1.filter(|_| more) {
            found = with.seat(&guaranteed, false);
            if found.1.is_some() {
                return Err(self.no_room(id, missing));
            }
        }
        let gpus: usize = found.0[&id].iter().map(|cell| self.gpus_in(cell).0).sum();
        match spec.quota.limit_gpus {
            Some(limit) if limit < gpus as u64 => {
                Err(FieldError::invalid("limit_gpus", Problem::LimitBelowShapes { limit, gpus }))
            }
            _ => Ok(found.0),
        }
    }

    /// A copy of the state in which a queue has the settings `spec`, to check what would follow from them.
    pub(crate) fn with_queue(&self, id: QueueId, spec: &QueueSpec) -> Cluster {
        let mut with = self.clone();
        match with.queues.get_mut(id) {
            Some(queue) => queue.spec = spec.clone(),
            None => {
                with.queues.insert(id, Queue::new(id, spec.clone(), self.meta.now_ms));
                with.derived.queues_by_name.insert(spec.name.clone(), id);
            }
        }
        with
    }

    fn no_room(&self, id: QueueId, missing: GuaranteedShape) -> FieldError {
        let others = self.queues.values().filter(|queue| queue.id != id);
        let others = others.filter(|queue| !queue.cells.is_empty()).take(4);
        let guaranteed =
            others.map(|queue| (queue.spec.name.clone(), queue.spec.shapes.clone())).collect();
        let domains = self.derived.index.domains(missing.level).len();
        FieldError::invalid(
            "shapes",
            Problem::ShapeDoesNotFit { shape: missing, domains, guaranteed },
        )
    }

    /// Moves cells away from nodes that are out of service, unless gangs of the queue run there. Called after a change
    /// of the fabric, and at every tick.
    pub(crate) fn reseat(&mut self) {
        if !self.queues.values().any(|queue| !queue.spec.shapes.is_empty()) {
            return;
        }
        let (cells, _) = self.seat(&self.guaranteed(), true);
        self.set_cells(cells);
    }

    pub(crate) fn set_cells(&mut self, cells: BTreeMap<QueueId, Vec<Cell>>) {
        let mut changed = false;
        for (id, cells) in cells {
            if self.queues.get(id).is_some_and(|queue| queue.cells != cells) {
                self.queues.get_mut(id).expect("looked up above").cells = cells;
                changed = true;
            }
        }
        if changed {
            self.derive_cells();
        }
        self.drop_foreign_spares();
    }

    /// If a node is guaranteed to another queue than that of a gang, it cannot be a spare node of the gang any more.
    pub(crate) fn drop_foreign_spares(&mut self) {
        let foreign = |(node, job): &(NodeId, JobId)| {
            self.jobs.get(*job).is_some_and(|job| self.is_foreign(&job.spec.queue, *node))
        };
        let spares: Vec<NodeId> = self.spares().filter(foreign).map(|(node, _)| node).collect();
        spares.into_iter().for_each(|node| self.drop_spare(node));
    }

    pub(crate) fn derive_cells(&mut self) {
        let nodes = self.queues.iter().flat_map(|(id, queue)| {
            let nodes = self.cells_of(queue).flat_map(|cell| &cell.nodes);
            nodes.map(move |node| (*node, id))
        });
        self.derived.cells = nodes.collect();
    }

    /// The cells of a queue, and the nodes that are reserved for it in windows that are open now.
    pub fn cells_of<'c>(&'c self, queue: &'c Queue) -> impl Iterator<Item = &'c Cell> {
        let open = self.reservations.values().filter(|one| one.is_open());
        let own = open.filter(|one| one.spec.queue.as_ref() == Some(&queue.spec.name));
        queue.cells.iter().chain(own.flat_map(|one| &one.cells))
    }

    fn guaranteed(&self) -> Guaranteed<'_> {
        self.queues.iter().map(|(id, queue)| (id, queue.spec.shapes.as_slice())).collect()
    }

    /// Finds a cell for each guaranteed shape, and returns the first shape that has none. With `keep`, queues keep
    /// their valid cells. The others are assigned from the coarsest level, so that small cells do not fragment large
    /// domains.
    fn seat(
        &self,
        guaranteed: &Guaranteed<'_>,
        keep: bool,
    ) -> (BTreeMap<QueueId, Vec<Cell>>, Option<GuaranteedShape>) {
        let mut taken = vec![false; self.derived.index.node_count() as usize];
        for one in self.reservations.values().filter(|one| one.is_on() && one.spec.queue.is_some())
        {
            let reserved = one.nodes().filter_map(|node| self.pos_of(node));
            reserved.for_each(|pos| taken[pos.0 as usize] = true);
        }
        if self.has_leases() {
            for (pos, taken) in (0..).map(NodePos).zip(&mut taken) {
                *taken |= !self.promises(pos).is_empty();
            }
        }
        let closed: BTreeMap<QueueId, Vec<bool>> =
            guaranteed.keys().filter_map(|id| Some((*id, self.closed_to(*id)?))).collect();
        let mut cells: BTreeMap<QueueId, Vec<Cell>> = BTreeMap::new();
        let mut wanted = Vec::new();
        for (id, shapes) in guaranteed {
            let own = cells.entry(*id).or_default();
            let old = self.queues.get(*id).map_or(&[][..], |queue| &queue.cells);
            for shape in *shapes {
                let alike = old.iter().filter(|cell| shape.is_of(cell.level, cell.size));
                let is_open = |cell: &&Cell| {
                    let closed = closed.get(id);
                    closed.is_none_or(|closed| !self.positions(cell).any(|pos| closed[pos]))
                };
                let good = alike.filter(|cell| keep && self.is_good(*id, cell)).filter(is_open);
                own.extend(good.take(shape.count as usize).cloned());
                let have = own.iter().filter(|cell| shape.is_of(cell.level, cell.size)).count();
                let more = shape.count as usize - have;
                wanted.extend(std::iter::repeat_n((shape.level, Reverse(shape.nodes), *id), more));
            }
            own.iter().flat_map(|cell| self.positions(cell)).for_each(|pos| taken[pos] = true);
        }
        // A whole domain takes precedence over part of one.
        wanted.sort_by_key(|(level, Reverse(nodes), id)| {
            (*level, nodes.is_some(), Reverse(*nodes), *id)
        });
        let mut missing = None;
        // The kinds of cells of which none is left without a node out of service. The taken nodes only become more, so
        // each kind is searched for only once.
        let mut scarce = BTreeSet::new();
        for (level, Reverse(nodes), id) in wanted {
            let closed = closed.get(&id);
            let kind = (level, nodes, closed.map(|_| id));
            let taken_for = match closed {
                None => Cow::Borrowed(&taken),
                Some(closed) => {
                    Cow::Owned(std::iter::zip(&taken, closed).map(|(a, b)| *a || *b).collect())
                }
            };
            let found = match scarce.contains(&kind) {
                true => self.old_cell(id, level, nodes, &taken),
                false => {
                    let old = self.queues.get(id).map_or(&[][..], |queue| &queue.cells);
                    self.best_cell(old, level, nodes, &taken_for)
                }
            };
            let is_whole = |cell: &Cell| cell.nodes.iter().all(|node| self.is_whole(*node));
            if !found.as_ref().is_some_and(is_whole) {
                scarce.insert(kind);
            }
            match found {
                Some(cell) => {
                    self.positions(&cell).for_each(|pos| taken[pos] = true);
                    cells.entry(id).or_default().push(cell);
                }
                None => missing = missing.or(Some(GuaranteedShape { count: 1, level, nodes })),
            }
        }
        cells.values_mut().for_each(|cells| cells.sort_by_key(|cell| self.positions(cell).min()));
        (cells, missing)
    }

    /// The best remaining cell for a shape. `None` if there is none, or if some of its nodes will be out of service.
    pub(crate) fn whole_cell(
        &self,
        had: &[Cell],
        shape: GuaranteedShape,
        taken: &[bool],
    ) -> Option<Cell> {
        let cell = self.best_cell(had, shape.level, shape.nodes, taken)?;
        cell.nodes.iter().all(|node| self.will_be_whole(*node)).then_some(cell)
    }

    pub(crate) fn positions(&self, cell: &Cell) -> impl Iterator<Item = usize> {
        cell.nodes.iter().filter_map(|node| Some(self.pos_of(*node)?.0 as usize))
    }

    /// Whether a cell still fits the fabric, and either all of it is in service or gangs of its queue use it.
    fn is_good(&self, id: QueueId, cell: &Cell) -> bool {
        self.is_cell(cell)
            && (cell.nodes.iter().all(|node| self.is_whole(*node)) || self.is_used(id, cell))
    }

    /// Whether a cell has the requested number of nodes, all in one domain of its level.
    pub(crate) fn is_cell(&self, cell: &Cell) -> bool {
        let index = &self.derived.index;
        let domains =
            cell.nodes.iter().map(|node| Some(index.domain_of(self.pos_of(*node)?, cell.level)));
        let mut domains: Vec<Option<DomainId>> = domains.collect();
        domains.dedup();
        let [Some(domain)] = domains[..] else { return false };
        match cell.size {
            None => cell.nodes.len() == self.with_gpus(&index.domain(domain).nodes).count(),
            Some(size) => cell.nodes.len() == size as usize,
        }
    }

    /// The positions of the nodes that have GPUs and take jobs. Only these are in cells.
    fn with_gpus(&self, nodes: &Range<u32>) -> impl Iterator<Item = u32> {
        nodes.clone().filter(|pos| {
            self.derived.index.gpu_count(NodePos(*pos)) > 0
                && self.rooms().takes_jobs(NodePos(*pos))
        })
    }

    /// Whether a node is in service with all its GPUs.
    pub(crate) fn is_whole(&self, node: NodeId) -> bool {
        let node = self.nodes.get(node);
        node.is_some_and(|node| {
            node.is_usable()
                && !self.is_on_probation(node.id)
                && node.gpus.iter().all(|slot| slot.healthy)
        })
    }

    /// Whether gangs of a queue, or of the queues below it, are in a cell or have GPUs held there.
    pub fn is_used(&self, id: QueueId, cell: &Cell) -> bool {
        let nodes = cell.nodes.iter().filter_map(|node| self.nodes.get(*node));
        let mut gangs = nodes.flat_map(|node| {
            let owners = node.owners().into_iter().filter_map(|id| self.allocations.get(id));
            let owners = owners.filter_map(|allocation| match allocation.owner {
                Owner::Gang { job, .. } => Some(job),
                Owner::Instance { .. } => None,
            });
            owners.chain(node.holders()).collect::<Vec<_>>()
        });
        gangs.any(|job| {
            let queue = self.jobs.get(job).map_or("", |job| &job.spec.queue);
            self.queue_line(queue).iter().any(|own| own.id == id)
        })
    }

    /// A free cell of this kind that the queue has already. Some of its nodes may be out of service.
    fn old_cell(
        &self,
        id: QueueId,
        level: Level,
        size: Option<u32>,
        taken: &[bool],
    ) -> Option<Cell> {
        let free = |cell: &&Cell| {
            (cell.level, cell.size) == (level, size)
                && self.is_cell(cell)
                && !self.positions(cell).any(|pos| taken[pos])
        };
        self.queues.get(id)?.cells.iter().find(free).cloned()
    }

    /// The best cell that is left for a shape. That is the one with the fewest nodes out of service; of equal ones the
    /// one that is in `old`, then the one with most GPUs, then the one where gangs have fewest, then the first.
    fn best_cell(
        &self,
        old: &[Cell],
        level: Level,
        size: Option<u32>,
        taken: &[bool],
    ) -> Option<Cell> {
        let index = &self.derived.index;
        let cells = index.domains(level).iter().filter_map(|domain| {
            let wanted =
                size.map_or(self.with_gpus(&domain.nodes).count().max(1), |size| size as usize);
            let is_whole = |pos: &u32| self.is_whole(self.node_at(NodePos(*pos)).id);
            let open = self.with_gpus(&domain.nodes).filter(|pos| !taken[*pos as usize]);
            let (mut nodes, rest): (Vec<u32>, Vec<u32>) = open.partition(is_whole);
            let broken = wanted.saturating_sub(nodes.len());
            if broken > rest.len() {
                return None;
            }
            nodes.truncate(wanted);
            nodes.extend(&rest[..broken]);
            nodes.sort_unstable();
            let ids = nodes.into_iter().map(|pos| self.node_at(NodePos(pos)).id);
            let cell = Cell { level, size, nodes: ids.collect() };
            let (gpus, by_gangs) = self.gpus_in(&cell);
            Some(((broken, !old.contains(&cell), Reverse(gpus), by_gangs), cell))
        });
        cells.min_by_key(|(key, _)| *key).map(|(_, cell)| cell)
    }

    /// How many GPUs a cell has, and how many of them gangs have or hold.
    fn gpus_in(&self, cell: &Cell) -> (usize, u32) {
        let nodes = cell.nodes.iter().filter_map(|node| self.nodes.get(*node));
        nodes.fold((0, 0), |(all, by_gangs), node| {
            let gangs = node
                .mask(|slot| slot.held.is_some() || slot.owners().any(|owner| self.is_gang(owner)));
            (all + node.gpus.len(), by_gangs + gangs.count())
        })
    }
}
