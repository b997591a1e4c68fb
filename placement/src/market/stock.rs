//! Finds nodes for a lease. A scan of the dense per-node rows eliminates most nodes, and the state's own check
//! validates the few that are selected.

use std::{cell::OnceCell, collections::BTreeSet, sync::Arc};

use rowen_state::{
    Cluster,
    commerce::{Commerce, market::Wish},
    model::{GuaranteedShape, LeaseKind, NodeId},
    scheduler::{
        claims::Promise,
        power::{PowerBudget, PowerCost},
    },
};
use rowen_topology::{Level, ModelId, NodePos};

use crate::{basis::Basis, cycle::Cycle, grant::NEVER, timeline::periods::UNKNOWN};

/// The nodes of a cluster, and when waiting gangs need them.
pub(super) struct Stock<'a> {
    pub(super) view: &'a Cluster,
    /// The start of each node's first backfill reservation, or 0 if the next plan assigns the node. Empty if no gang waits.
    runs_ms: Arc<[u64]>,
    /// A quote tries many starts, so these are read from the state only once.
    rows: OnceCell<Vec<Row<'a>>>,
    spot_power: OnceCell<PowerBudget<'a>>,
}

/// The nodes that a lease may have.
#[derive(Clone, Copy)]
pub(super) struct Selection<'s> {
    pub(super) model: ModelId,
    pub(super) kind: LeaseKind,
    /// Whether each site is acceptable, by ordinal.
    pub(super) sites: &'s [bool],
    /// The nodes must fit under the power limits until this time.
    pub(super) power_until_ms: Option<u64>,
}

/// The data that decides whether a node is a candidate for a lease.
struct Row<'a> {
    model: ModelId,
    site: u32,
    promises: &'a [Promise],
    run_ms: u64,
    clear_ms: Option<u64>,
}

impl Row<'_> {
    /// No waiting gang may need the node before `run_ms`.
    fn is_candidate(&self, model: ModelId, wish: &Wish, run_ms: u64) -> bool {
        self.model == model
            && self.run_ms >= run_ms
            && self.clear_ms.is_some_and(|at_ms| at_ms <= wish.take_ms)
            && !self.promises.iter().any(|promise| promise.span.meets(&wish.span))
    }
}

/// The shape of `count` nodes anywhere in the cluster.
pub(super) fn single_nodes(count: u32) -> GuaranteedShape {
    GuaranteedShape { count, level: Level::Node, nodes: None }
}

/// Lowers each node's time to when a waiting gang needs it. Nodes that a gang receives in this cycle get `given_ms`.
fn mark_needed(mut cycle: Cycle<'_>, given_ms: u64, runs_ms: &mut [u64]) {
    cycle.ledger.is_for_sales = true;
    cycle.walk(|cycle, job| {
        // A buyer's job keeps nodes from sale only if it starts now.
        if given_ms == 0 || !Commerce::yields_to_training(cycle.ledger.view, &job.spec) {
            let candidate = cycle.trial.draft.candidate(job);
            cycle.consider(&candidate);
        }
        true
    });
    let mut mark = |pos: NodePos, at_ms: u64| {
        let run_ms = &mut runs_ms[pos.0 as usize];
        *run_ms = at_ms.min(*run_ms);
    };
    for booking in cycle.trial.reuse.gang_bookings() {
        // A gang without a known start time may need its nodes at any moment.
        let start_ms = if booking.start_ms == UNKNOWN { 1 } else { booking.start_ms };
        booking.on.iter().for_each(|grant| mark(grant.pos, start_ms));
    }
    let given = cycle.ledger.given.iter().flat_map(|given| given.reach(&cycle.trial.draft));
    given.for_each(|pos| mark(pos, given_ms));
}

/// Plans the waiting gangs on the cluster as it is, and again without outages if it has any.
fn find_needed(basis: &Basis<'_>) -> Arc<[u64]> {
    let view = basis.view();
    let mut runs_ms = vec![NEVER; view.index().node_count() as usize];
    mark_needed(basis.cycle(), 0, &mut runs_ms);
    // A gang that waits for a repair has no reservation, but may need its nodes at any moment.
    if let Some(repaired) = Commerce::after_repairs(view) {
        mark_needed(basis.cycle_on(&repaired), 1, &mut runs_ms);
    }
    runs_ms.into()
}

impl<'a> Stock<'a> {
    pub(super) fn new(basis: &Basis<'a>) -> Self {
        let view = basis.view();
        let runs_ms = match view.queue_len() {
            0 => Arc::default(),
            _ => basis.needed.0.get_or_init(|| find_needed(basis)).clone(),
        };
        Stock { view, runs_ms, rows: OnceCell::new(), spot_power: OnceCell::new() }
    }

    pub(super) fn spot_power(&self) -> &PowerBudget<'a> {
        self.spot_power.get_or_init(|| PowerBudget::for_spot(self.view))
    }

    pub(super) fn positions(&self) -> impl Iterator<Item = NodePos> + use<> {
        (0..self.view.index().node_count()).map(NodePos)
    }

    /// When a lease of this kind must have left a node for a waiting gang. The gang reclaims a spot lease when it
    /// can start, so only a node that the gang receives now is not for sale as spot.
    pub(super) fn needed_ms(&self, pos: NodePos, kind: LeaseKind) -> u64 {
        let run_ms = self.run_ms(pos);
        if kind == LeaseKind::Spot && run_ms > 0 { NEVER } else { run_ms }
    }

    fn run_ms(&self, pos: NodePos) -> u64 {
        self.runs_ms.get(pos.0 as usize).copied().unwrap_or(NEVER)
    }

    /// The latest end of the gangs on a node. `None` if that time is unknown, or if the node is out of service.
    pub(super) fn clear_of_gangs_ms(&self, pos: NodePos) -> Option<u64> {
        let (rooms, now_ms) = (self.view.rooms(), self.view.now_ms());
        let count = rooms.count(pos);
        let busy =
            u32::from(self.view.index().gpu_count(pos)) - u32::from(count.free + count.evictable);
        match (count.schedulable, busy) {
            _ if count.sick > 0 || !rooms.takes_jobs(pos) => None,
            (true, 0) => Some(now_ms),
            (true, _) => {
                let ends = rooms.ends(pos);
                let is_all = ends.iter().map(|end| end.gpus.count()).sum::<u32>() >= busy;
                ends.iter().map(|end| end.at_ms(now_ms)).max().filter(|_| is_all)
            }
            (false, _) => (!self.view.commerce().promises(pos).is_empty()).then_some(now_ms),
        }
    }

    fn rows(&self) -> &[Row<'a>] {
        let view = self.view;
        let row = |pos| Row {
            model: view.index().model(pos),
            site: view.index().domain_of(pos, Level::Site).ordinal,
            promises: view.commerce().promises(pos),
            run_ms: self.run_ms(pos),
            clear_ms: self.clear_of_gangs_ms(pos),
        };
        self.rows.get_or_init(|| self.positions().map(row).collect())
    }

    /// The times at which gangs and leases release nodes, unsorted.
    pub(super) fn ends_ms(&self) -> impl Iterator<Item = u64> {
        let promised = self.rows().iter().flat_map(|row| row.promises);
        let gangs = self.rows().iter().filter_map(|row| row.clear_ms);
        promised.map(|promise| promise.span.end_ms()).chain(gangs)
    }

    /// The fewest nodes that have `gpus` together. Nodes of one model can have different numbers of GPUs.
    pub(super) fn pick_gpus(
        &self,
        gpus: u32,
        terms: Selection<'_>,
        wish: &Wish,
    ) -> Option<Vec<NodeId>> {
        let index = self.view.index();
        let of_model = self.positions().filter(|pos| index.model(*pos) == terms.model);
        let sizes: BTreeSet<u32> = of_model.map(|pos| index.gpu_count(pos).into()).collect();
        let size =
            |id: &NodeId| self.view.nodes().get(*id).map_or(0, |node| node.gpus.len() as u32);
        sizes.into_iter().rev().filter(|size| *size > 0).find_map(|each| {
            let mut nodes = self.pick(single_nodes(gpus.div_ceil(each)), terms, wish)?;
            let sums = nodes.iter().scan(0, |sum, node| {
                *sum += size(node);
                Some(*sum)
            });
            let count = sums.into_iter().position(|sum| sum >= gpus)? + 1;
            nodes.truncate(count);
            Some(nodes)
        })
    }

    /// Nodes for a shape, from the domains where it preempts the fewest filler GPUs, and then from those with the fewest
    /// candidates. `None` if there are too few nodes.
    pub(super) fn pick(
        &self,
        shape: GuaranteedShape,
        terms: Selection<'_>,
        wish: &Wish,
    ) -> Option<Vec<NodeId>> {
        // For each position, the number of candidates at lower positions.
        let mut before = Vec::with_capacity(self.view.index().node_count() as usize + 1);
        before.push(0);
        let run_ms = if terms.kind == LeaseKind::Spot { 1 } else { wish.span.end_ms() };
        before.extend(self.rows().iter().scan(0, |sum, row| {
            *sum += u32::from(
                terms.sites[row.site as usize] && row.is_candidate(terms.model, wish, run_ms),
            );
            Some(*sum)
        }));
        let within = |level, count, nodes| {
            self.pick_within(
                &before,
                GuaranteedShape { count, level, nodes },
                wish,
                terms.power_until_ms,
            )
        };
        match shape.level {
            // Single nodes are taken from the smallest domain that has enough of them.
            Level::Node if shape.nodes.is_none_or(|nodes| nodes == 1) => {
                [Level::Block, Level::Pod, Level::Site]
                    .into_iter()
                    .find_map(|level| within(level, 1, Some(shape.count)))
            }
            level => within(level, shape.count, shape.nodes),
        }
    }

    fn pick_within(
        &self,
        before: &[u32],
        shape: GuaranteedShape,
        wish: &Wish,
        power_until_ms: Option<u64>,
    ) -> Option<Vec<NodeId>> {
        let domains = self.view.index().domains(shape.level).iter().map(|domain| {
            let (first, end) = (domain.nodes.start, domain.nodes.end);
            (
                before[end as usize] - before[first as usize],
                first,
                end,
                shape.nodes.unwrap_or(end - first),
            )
        });
        let mut domains: Vec<_> = domains.filter(|(has, .., needs)| has >= needs).collect();
        if domains.len() < shape.count as usize {
            return None;
        }
        let evictable = |pos: &u32| self.view.rooms().count(NodePos(*pos)).evictable;
        let candidates = |first: u32, end: u32| {
            let mut all: Vec<u32> = (first..end)
                .filter(|pos| before[*pos as usize + 1] > before[*pos as usize])
                .collect();
            all.sort_by_key(evictable);
            all
        };
        domains.sort_by_cached_key(|&(has, first, end, needs)| {
            let taken = candidates(first, end).into_iter().take(needs as usize);
            (taken.map(|pos| u32::from(evictable(&pos))).sum::<u32>(), has, first)
        });
        let mut spent = PowerCost::new();
        let cells = domains.into_iter().filter_map(|(_, first, end, needs)| {
            let nodes = candidates(first, end)
                .into_iter()
                .map(|pos| self.view.node_at(NodePos(pos)))
                .filter(|node| Commerce::is_for_sale(self.view, node, wish));
            let mut cost = spent.clone();
            let has_power = |node: &NodeId| {
                power_until_ms
                    .is_none_or(|until_ms| self.spot_power().add_node(&mut cost, *node, until_ms))
            };
            let cell: Vec<NodeId> =
                nodes.map(|node| node.id).filter(has_power).take(needs as usize).collect();
            (cell.len() == needs as usize).then(|| {
                spent = cost;
                cell
            })
        });
        let cells: Vec<Vec<NodeId>> = cells.take(shape.count as usize).collect();
        (cells.len() == shape.count as usize).then(|| cells.concat())
    }
}
