//! Converts reservations, and the inventory of GPUs that will be free.

use rowen_api::v1;
use rowen_placement::{Available, Basis, Forecast, Offer, Surplus};
use rowen_state::{
    Cluster,
    messages::{Reader, Words},
    model::{FieldError, NodeId},
    scheduler::queues::{Cell, Phase, Reservation, ReservationSpec},
};
use rowen_topology::Level;

use super::{
    given, on_wire,
    queue::{cell_to_proto, shape_from_proto, shape_to_proto},
};

/// Clients name nodes, and the state has their ids.
pub(crate) fn reservation_spec_from_proto(
    view: &Cluster,
    spec: v1::ReservationSpec,
) -> Result<ReservationSpec, FieldError> {
    let node = |name: &String| match view.node_named(name) {
        Some(node) => Ok(node.id),
        None => Err(FieldError::new(
            "nodes",
            format!("unknown node {name}"),
            "run `rowen node list` to see all nodes",
        )),
    };
    let mut nodes = spec.nodes.iter().map(node).collect::<Result<Vec<NodeId>, _>>()?;
    nodes.sort_unstable();
    nodes.dedup();
    Ok(ReservationSpec {
        name: spec.name,
        queue: match spec.tenant.as_str() {
            "" => given(spec.queue),
            tenant => Some(view.queue_of_tenant(tenant)?.to_owned()),
        },
        shape: spec.shape.as_ref().map(|shape| shape_from_proto("shape", shape)).transpose()?,
        nodes,
        start_ms: given(spec.start_unix_ms),
        duration_ms: spec.duration_ms,
        every_ms: given(spec.every_ms),
        keep_empty_ms: spec.keep_empty_ms,
        evicts: spec.evicts,
    })
}

/// A reservation with its nodes by name, and with what became of it.
pub(crate) fn reservation_to_proto(view: &Cluster, one: &Reservation) -> v1::Reservation {
    let (spec, words) = (&one.spec, Words::new(view, Reader::Everything));
    let name = |node: &NodeId| view.nodes().get(*node).map(|node| node.name.clone());
    let gpus = |node| view.pos_of(node).map_or(0, |pos| u64::from(view.index().gpu_count(pos)));
    let phase = match one.phase {
        Phase::Planned => "planned",
        Phase::Open => "open",
        Phase::Over => "over",
    };
    let used = |cell: &Cell| {
        let queue = spec.queue.as_ref().and_then(|queue| view.queue_named(queue));
        one.is_open() && queue.is_some_and(|queue| view.is_used(queue.id, cell))
    };
    v1::Reservation {
        phase: phase.into(),
        start_unix_ms: one.start_ms,
        end_unix_ms: one.end_ms(),
        cells: one.cells.iter().map(|cell| cell_to_proto(view, cell, used(cell))).collect(),
        gpus: one.nodes().map(gpus).sum(),
        windows: one.windows,
        breaches: one.breaches,
        missing: one.missing.as_ref().map_or(String::new(), |what| words.missing(what).sentence),
        spec: Some(v1::ReservationSpec {
            name: spec.name.clone(),
            queue: on_wire(spec.queue.clone()),
            tenant: String::new(),
            shape: spec.shape.as_ref().map(shape_to_proto),
            nodes: spec.nodes.iter().filter_map(name).collect(),
            start_unix_ms: on_wire(spec.start_ms),
            duration_ms: spec.duration_ms,
            every_ms: on_wire(spec.every_ms),
            keep_empty_ms: spec.keep_empty_ms,
            evicts: spec.evicts,
        }),
    }
}

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 86_400_000;
const MAX_TIMES: usize = 16;

/// Checks a request for the inventory.
pub(crate) fn check_inventory_request(request: &v1::GetInventoryRequest) -> Result<(), FieldError> {
    let times = &request.for_ms;
    if times.is_empty() || times.len() > MAX_TIMES {
        let fix = format!("specify 1 to {MAX_TIMES}");
        return Err(FieldError::new("for", format!("has {} durations", times.len()), &fix));
    }
    if let Some(ms) = times.iter().find(|ms| !(MINUTE_MS..=7 * DAY_MS).contains(*ms)) {
        return Err(FieldError::new(
            "for",
            format!("{ms} ms is out of range"),
            "use 1 minute to 1 week",
        ));
    }
    match request.notice_ms <= DAY_MS {
        true => Ok(()),
        false => {
            let problem = format!("{} ms is too long", request.notice_ms);
            Err(FieldError::new("notice", problem, "use at most 1 day"))
        }
    }
}

/// How many GPUs of each model can be offered to others, and how many are sold and for sale.
pub(crate) fn inventory_to_proto(
    basis: Basis<'_>,
    asked: &v1::GetInventoryRequest,
) -> Vec<v1::Surplus> {
    let view = basis.view();
    let for_sale = (!view.commerce().market().prices.is_empty())
        .then(|| rowen_placement::offers(basis.clone()).1);
    let sale = |model: &str| {
        let for_sale = for_sale.as_ref()?.get(model).copied().unwrap_or(0);
        let nodes = || view.nodes().values().filter(|node| node.gpu_model == model);
        let all: u64 = nodes().map(|node| node.gpus.len() as u64).sum();
        let sold: u64 =
            nodes().filter(|node| node.sold.is_some()).map(|node| node.gpus.len() as u64).sum();
        Some(v1::Sale { sold, for_sale, kept: all.saturating_sub(sold + for_sale) })
    };
    let all = rowen_placement::inventory(basis, &asked.for_ms, asked.notice_ms).into_iter();
    all.map(|surplus| v1::Surplus { sale: sale(&surplus.gpu_model), ..surplus_to_proto(surplus) })
        .collect()
}

fn surplus_to_proto(surplus: Surplus) -> v1::Surplus {
    let shape = |one: Available| v1::Available {
        shape: one.level.map_or("gpu", Level::as_str).to_owned(),
        open: one.open,
        likely: one.likely,
    };
    let forecast = |Forecast { most_gpus, trials, held, short_gpus }| v1::Forecast {
        most_gpus,
        trials,
        held,
        short_gpus,
    };
    let offer = |offer: Offer| v1::Offer {
        for_ms: offer.for_ms,
        powered_gpus: offer.powered_gpus,
        shapes: offer.shapes.into_iter().map(shape).collect(),
        forecast: offer.forecast.map(forecast),
    };
    v1::Surplus {
        gpu_model: surplus.gpu_model,
        gpus: surplus.gpus,
        used: surplus.used,
        sale: None,
        offers: surplus.offers.into_iter().map(offer).collect(),
    }
}
