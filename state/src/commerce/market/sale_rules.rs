//! The operator's sales rules, and the checks shared by quotes, offers and purchases.

use std::collections::BTreeSet;

use rowen_derive::Deserialize;
use rowen_topology::NodePos;
use serde::Serialize;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{MAX_MICROS, lease::MAX_TERM_MS},
    },
    model::{Earlier, FieldError, LeaseKind, NodeId, reasons::NoSale, rules},
    scheduler::{
        accounting::{Forecast, HOUR_MS},
        jobs::{LabelRule, spec::DAY_MS},
        nodes::{Duty, Liveness, Node},
        queues::{Queue, Windows},
        restored::RestoreWait,
    },
};

/// Restrictions on sales. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaleRules {
    /// Nothing can be bought or extended. A restore closes the market.
    pub is_closed: bool,
    /// The minimum length of each window of a lease.
    pub min_term_ms: u64,
    /// The maximum time from a lease's start, or from its extension, to its end.
    pub max_term_ms: Option<u64>,
    /// How far ahead a lease may start.
    pub max_start_ms: Option<u64>,
    /// The names of the nodes that are for sale. `None`: all nodes.
    pub nodes: Option<BTreeSet<String>>,
    /// The GPU limit for the present and planned leases of each kind, in the order of [`LeaseKind::ALL`].
    pub kind_gpus: [Option<u64>; 3],
    /// A buyer needs the operator's approval for a lease that costs more.
    pub approval_micros: Option<u64>,
    /// On-demand and reserved sales leave room for the demand forecast.
    pub uses_forecast: bool,
}

impl SaleRules {
    /// The rules of a new cluster.
    pub fn recommended() -> SaleRules {
        SaleRules {
            min_term_ms: 10 * 60_000,
            max_term_ms: Some(366 * DAY_MS),
            max_start_ms: Some(90 * DAY_MS),
            approval_micros: Some(100_000 * 1_000_000),
            uses_forecast: true,
            ..SaleRules::default()
        }
    }

    /// Whether nothing restricts the sales of an open market.
    pub fn are_unlimited(&self) -> bool {
        *self == SaleRules { is_closed: self.is_closed, ..SaleRules::default() }
    }

    pub(super) fn validate(&self) -> Result<(), FieldError> {
        let max_term_ms = self.max_term_ms.unwrap_or(MAX_TERM_MS);
        rules::time("max_term", max_term_ms, 10_000, MAX_TERM_MS)?;
        rules::time("min_term", self.min_term_ms, 0, max_term_ms)?;
        rules::time("max_start", self.max_start_ms.unwrap_or(0), 0, MAX_TERM_MS)?;
        rules::range("approval_above", self.approval_micros.unwrap_or(0), 0, MAX_MICROS)
    }

    /// Whether the rules allow a node to be sold.
    pub fn sells(&self, node: &Node) -> bool {
        self.nodes.as_ref().is_none_or(|names| names.contains(&node.name))
    }

    pub(crate) fn check_open(&self) -> Result<(), NoSale> {
        if self.is_closed { Err(NoSale::Closed) } else { Ok(()) }
    }

    /// Checks the time from a lease's start, or from its extension, to its end.
    pub(crate) fn check_max_term(&self, term_ms: u64) -> Result<(), NoSale> {
        match self.max_term_ms {
            Some(most_ms) if term_ms > most_ms => Err(NoSale::TermTooLong { most_ms }),
            _ => Ok(()),
        }
    }
}

impl Commerce {
    /// Gives the recommended rules to an upgraded cluster. A closed market stays closed.
    pub(crate) fn adopt_sale_rules(&mut self, version: u32) {
        let is_closed = self.sale_rules().is_closed;
        self.set_sale_rules(SaleRules { is_closed, ..SaleRules::recommended() }, version);
    }

    pub(crate) fn set_sale_rules(&mut self, rules: SaleRules, version: u32) {
        *std::sync::Arc::make_mut(&mut self.market).rules.sales = rules;
        self.rehash(version);
    }

    /// The rules for what is sold.
    pub fn sale_rules(&self) -> &SaleRules {
        &self.market.rules.sales
    }

    /// Checks that the market is open to a new lease with these windows.
    pub fn check_term(view: &Cluster, kind: LeaseKind, windows: &Windows) -> Result<(), NoSale> {
        let rules = view.commerce.sale_rules();
        rules.check_open()?;
        if windows.duration_ms < rules.min_term_ms {
            return Err(NoSale::TermTooShort { least_ms: rules.min_term_ms });
        }
        rules.check_max_term(windows.end_ms() - windows.first_ms)?;
        let gap_ms =
            view.commerce.market.rules.hand_over_ms + view.commerce.market.rules.hand_back_ms;
        if windows.every_ms.is_some_and(|every_ms| every_ms < windows.duration_ms + gap_ms)
            && view.has(Earlier::SaleRules)
        {
            return Err(NoSale::WindowsTooClose { gap_ms });
        }
        match rules.max_start_ms.filter(|_| kind == LeaseKind::Reserved) {
            Some(most_ms) if windows.first_ms > view.meta.now_ms + most_ms => {
                Err(NoSale::StartTooFar { most_ms })
            }
            _ => Ok(()),
        }
    }

    /// How many more GPUs the operator's limits allow for leases of a kind.
    pub fn gpus_under_limits(&self, kind: LeaseKind) -> u64 {
        let left =
            |most: Option<u64>, sold| most.map_or(u64::MAX, |most| most.saturating_sub(sold));
        let of_kind = self.listed.sold_gpus[kind as usize];
        left(self.market.rules.max_gpus, self.sold_gpus())
            .min(left(self.sale_rules().kind_gpus[kind as usize], of_kind))
    }

    /// Checks that a sale of `nodes`, which have `gpus`, leaves room during `span` for all guarantees and for the demand
    /// forecast.
    pub fn check_room(
        view: &Cluster,
        (model, kind): (&str, LeaseKind),
        (nodes, gpus): (&[NodeId], u32),
        span: &Windows,
    ) -> Result<(), NoSale> {
        if kind == LeaseKind::Spot {
            return Ok(());
        }
        let is_short = |left_gpus: &u64| *left_gpus < gpus.into();
        if let Some(left_gpus) = view.unguaranteed_gpus(model, span).filter(is_short) {
            return Err(NoSale::Guaranteed { left_gpus });
        }
        Self::check_pools(view, nodes, span)?;
        let short = Self::gpus_above_forecast(view, model, span).filter(is_short);
        short.map_or(Ok(()), |left_gpus| Err(NoSale::Forecast { left_gpus }))
    }

    /// Checks that queues with a node pool keep their guarantees inside that pool.
    fn check_pools(view: &Cluster, nodes: &[NodeId], span: &Windows) -> Result<(), NoSale> {
        let own_gpus = |queue: &Queue| {
            let of_models = queue.spec.by_model.values().map(|quota| quota.guarantee_gpus).sum();
            queue.spec.quota.guarantee_gpus.max(of_models)
        };
        let mut pools: Vec<(Vec<&LabelRule>, u64)> = Vec::new();
        for queue in
            view.queues.values().filter(|queue| own_gpus(queue) > 0 && view.has(Earlier::SafeSales))
        {
            let pool = view.labels_of_queue(&queue.spec.name);
            let is_counted_above = view.queue_line(&queue.spec.name).into_iter().any(|above| {
                above.id != queue.id
                    && own_gpus(above) > 0
                    && view.labels_of_queue(&above.spec.name) == pool
            });
            match pools.iter_mut().find(|(known, _)| *known == pool) {
                _ if pool.is_empty() || is_counted_above => {}
                Some((_, gpus)) => *gpus += own_gpus(queue),
                None => pools.push((pool, own_gpus(queue))),
            }
        }
        let index = view.index();
        for (pool, needed) in pools {
            let gpus = |pos: NodePos| {
                let labels = &view.fabric.nodes[index.node_record(pos)].labels;
                let is_in_pool = pool.iter().all(|rule| rule.admits(labels));
                if is_in_pool { view.available_gpus(pos, span) } else { 0 }
            };
            let left_gpus =
                (0..index.node_count()).map(NodePos).map(gpus).sum::<u64>().saturating_sub(needed);
            if nodes.iter().filter_map(|node| view.pos_of(*node)).map(gpus).sum::<u64>() > left_gpus
            {
                return Err(NoSale::Guaranteed { left_gpus });
            }
        }
        Ok(())
    }

    /// The largest on-demand or reserved sale that [`Self::check_room`] accepts, apart from node pools.
    pub fn firm_room_gpus(view: &Cluster, model: &str, span: &Windows) -> u64 {
        let limits =
            [view.unguaranteed_gpus(model, span), Self::gpus_above_forecast(view, model, span)];
        limits.into_iter().flatten().min().unwrap_or(u64::MAX)
    }

    /// The GPUs of a model that stay unsold during `span`, less the peak demand that is expected until its end.
    fn gpus_above_forecast(view: &Cluster, model: &str, span: &Windows) -> Option<u64> {
        if !view.commerce.sale_rules().uses_forecast {
            return None;
        }
        let hours =
            span.end_ms().saturating_sub(view.meta.now_ms).min(MAX_TERM_MS).div_ceil(HOUR_MS);
        let peak = Forecast::peak_gpus(&view.load_milli(model), hours as usize)
            .filter(|gpus| *gpus > 0)?;
        let (index, id) = (view.index(), view.index().model_id(model)?);
        let nodes = (0..index.node_count()).map(NodePos).filter(|pos| index.model(*pos) == id);
        let unsold: u64 = nodes.map(|pos| view.available_gpus(pos, span)).sum();
        Some(unsold.saturating_sub(peak.into()))
    }

    /// A copy of the state for planning only, in which every drain, repair, fault and probation is over, and so is the
    /// wait after a restore. `None` if there is nothing of the kind.
    pub fn after_repairs(view: &Cluster) -> Option<Cluster> {
        let is_out = |pos: &NodePos| {
            let count = view.rooms().count(*pos);
            count.sick > 0
                || view.is_on_probation(view.rooms().node(*pos))
                || !(count.schedulable || view.node_at(*pos).in_service())
                || *view.node_at(*pos).is_late
        };
        let nodes = (0..view.index().node_count()).map(NodePos).filter(is_out);
        let nodes = nodes.map(|pos| view.node_at(pos));
        // A node whose agent has never connected is not coming back.
        let mut nodes =
            nodes.filter(|node| node.liveness != Liveness::Unknown && node.takes_jobs()).peekable();
        let differs = nodes.peek().is_some() || RestoreWait::is_pending(view);
        (differs && view.has(Earlier::SalesDuringRepairs)).then_some(())?;
        let mut repaired = view.clone();
        repaired.meta.unsure_jobs = 0;
        for id in nodes.map(|node| node.id) {
            let node = repaired.nodes.get_mut(id).expect("the copy has the same nodes");
            (node.liveness, node.duty, node.set_aside) = (Liveness::Up, Duty::InService, None);
            *node.is_late = false;
            node.gpus.iter_mut().for_each(|slot| slot.healthy = true);
            repaired.care.remove(id);
            repaired.refresh_index(id);
        }
        Some(repaired)
    }
}
