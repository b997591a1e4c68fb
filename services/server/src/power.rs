//! Reports the power limits, and compares the declared watts with the agents' measurements. It decides nothing.

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1;
use rowen_state::{
    Cluster,
    commerce::market::{Lease, Order},
    model::{LeaseKind, NodeId},
    scheduler::{
        nodes::WHOLE_MILLI,
        power::{DomainDraw, PowerBudget, PowerDraws},
    },
};
use rowen_views::words;

/// The measured and the declared watts of the GPUs that report their draw, by the position of a limited domain.
pub(crate) type Measured = BTreeMap<usize, (u64, u64)>;

/// Adds up the nodes' measurements.
pub(crate) fn measure(view: &Cluster, nodes: &[(NodeId, u32)]) -> Measured {
    let mut all = Measured::new();
    for (id, watts) in nodes {
        let Some((node, pos)) = view.nodes().get(*id).zip(view.pos_of(*id)) else { continue };
        let rating = view.meta().power.ratings.get(&node.gpu_model).copied().unwrap_or_default();
        // A simulated GPU reports the load of a training job even if it is not allocated.
        let is_busy = node.sold.is_some() || node.simulated;
        let milli = node
            .gpus
            .iter()
            .map(|slot| if is_busy { WHOLE_MILLI.into() } else { slot.taken_milli(|_| false) });
        for (at, busy_mw) in view.power().cost([(pos, milli.map(u64::from).sum())]) {
            let (measured, declared) = all.entry(at).or_default();
            *measured += u64::from(*watts);
            *declared += node.gpus.len() as u64 * rating.idle_gpu_watts + busy_mw / 1_000;
        }
    }
    all
}

/// The domains whose GPUs draw over a tenth more than declared. Drawing less is normal for a model without requests.
pub(crate) fn underrated<'v>(
    view: &'v Cluster,
    measured: &Measured,
) -> impl Iterator<Item = &'v DomainDraw> {
    let is_above = |at: &usize| {
        measured.get(at).is_some_and(|(measured, declared)| *measured > declared + declared / 10)
    };
    view.power().iter().enumerate().filter_map(move |(at, draw)| is_above(&at).then_some(draw))
}

pub(crate) fn status(view: &Cluster, measured: &Measured) -> v1::PowerStatus {
    let domains = view.power().iter().enumerate().map(|(at, draw)| {
        let planned_watts = draw.now_mw.div_ceil(1_000);
        v1::PowerDomain {
            domain: draw.domain.to_string(),
            limit_watts: draw.limit_at(view, view.now_ms()).map(|limit| limit.watts),
            planned_watts,
            stopping_watts: (draw.now_mw - draw.staying_mw) / 1_000,
            idle_watts: draw.idle_mw / 1_000,
            peak_watts: draw.peak_mw / 1_000,
            measured_watts: measured
                .get(&at)
                .map(|(measured, declared)| (planned_watts + measured).saturating_sub(*declared)),
        }
    });
    let ratings = view.meta().power.ratings.iter().map(|(model, rating)| v1::PowerRating {
        gpu_model: model.clone(),
        host_watts: rating.host_watts,
        idle_gpu_watts: rating.idle_gpu_watts,
        busy_gpu_watts: rating.busy_gpu_watts,
    });
    v1::PowerStatus {
        domains: domains.collect(),
        limits: limits(view),
        ratings: ratings.collect(),
        index: view.applied(),
    }
}

pub(crate) fn limits(view: &Cluster) -> Vec<v1::PowerLimit> {
    let all = view
        .meta()
        .power
        .limits
        .iter()
        .flat_map(|(domain, all)| all.iter().map(move |one| (domain, one)));
    all.map(|(domain, limit)| {
        let state = match view.now_ms() {
            now_ms if now_ms < limit.start_ms => "announced",
            now_ms if now_ms < limit.end_ms => "active",
            _ => "ramping",
        };
        v1::PowerLimit {
            domain: domain.to_string(),
            name: limit.name.clone(),
            watts: limit.watts,
            start_unix_ms: limit.start_ms,
            end_unix_ms: Some(limit.end_ms).filter(|ms| *ms < u64::MAX),
            ramp_ms: limit.ramp_ms,
            state: state.into(),
        }
    })
    .collect()
}

/// The start of the first announced limit that would end a spot lease, or take nodes from it.
pub(crate) fn ends_lease_ms(view: &Cluster, lease: &Lease) -> Option<u64> {
    (lease.kind == LeaseKind::Spot && lease.phase.promises()).then_some(())?;
    let budget = PowerBudget::of(view);
    let starts = view.power().iter().filter_map(|draw| {
        let mut within = draw.limits(view).iter().filter(|limit| {
            limit.start_ms > view.now_ms()
                && lease.windows.within(limit.start_ms, limit.end_ms).next().is_some()
        });
        within.find(|limit| {
            let shed = budget.forecast(&draw.domain, limit.watts).nodes;
            shed.iter().any(|node| lease.nodes.contains(node))
        })
    });
    starts.map(|limit| limit.start_ms).min()
}

/// Describes the lowest limit of an order's nodes during its term. Buyers do not see the domain or the watts.
pub(crate) fn of_quote(view: &Cluster, order: &Order, shows_watts: bool) -> Option<String> {
    let records =
        order.nodes.iter().filter_map(|node| Some(view.index().node_record(view.pos_of(*node)?)));
    let own: BTreeSet<_> =
        records.flat_map(|at| PowerDraws::domains_of(&view.fabric().nodes[at])).collect();
    let draws =
        view.power().iter().filter(|draw| own.contains(&(&*draw.domain.kind, &*draw.domain.name)));
    let (draw, limit) = draws
        .flat_map(|draw| draw.limits(view).iter().map(move |limit| (draw, limit)))
        .filter(|(_, limit)| order.windows.within(limit.start_ms, limit.end_ms).next().is_some())
        .min_by_key(|(_, limit)| limit.watts)?;
    let parts = [
        shows_watts.then(|| format!(" of {} for {}", words::watts(limit.watts), draw.domain)),
        (limit.start_ms > view.now_ms()).then(|| format!(" from {}", words::utc(limit.start_ms))),
        (limit.end_ms < u64::MAX).then(|| format!(" until {}", words::utc(limit.end_ms))),
    ];
    let effect = match order.kind {
        LeaseKind::Spot => "If power runs short, the lease can end early, with its notice.",
        _ => "It never delays or ends this lease.",
    };
    Some(format!(
        "These nodes have a power limit{}. {effect}",
        parts.into_iter().flatten().collect::<String>()
    ))
}
