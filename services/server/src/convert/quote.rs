//! Converts inquiries, quotes and offers.
//!
//! The cluster does not store quotes. The signed string used to buy a quote contains all of its terms, and the state
//! validates them again at purchase.

use std::collections::BTreeSet;

use rowen_api::v1;
use rowen_placement::{Basis, Begin, Differs, Inquiry, NodeType, Offered, Quote};
use rowen_state::{
    Cluster,
    commerce::market::{Labels, Order},
    model::{FieldError, GuaranteedShape, LeaseKind, NodeId},
    scheduler::queues::Windows,
};
use rowen_topology::Level;

use super::{
    given, node_name, on_wire,
    queue::{shape_from_proto, shape_to_proto},
};
use crate::market::keys;

/// The most nodes that the text of a quote may name.
const MAX_NODES: usize = 65_536;

pub(crate) fn inquiry_from_proto(asked: v1::GetQuoteRequest) -> Result<Inquiry, FieldError> {
    let shape = asked.shape.as_ref().map(|shape| shape_from_proto("shape", shape)).transpose()?;
    let gpus = given(asked.gpus);
    let shape = match (shape, gpus) {
        (Some(_), Some(_)) => {
            return Err(FieldError::new(
                "gpus",
                "conflicts with a shape",
                "specify only one of them",
            ));
        }
        (None, Some(_)) => Some(GuaranteedShape { count: 1, level: Level::Node, nodes: None }),
        (shape, None) => shape.filter(|shape| shape.count > 0),
    };
    let shape = shape.ok_or_else(|| {
        FieldError::new("shape", "has no nodes", "use a shape such as 4xnode or 2xblock:32")
    })?;
    let begin = match (asked.start_unix_ms, asked.before_unix_ms) {
        (0, 0) => Begin::Now,
        (start_ms, 0) => Begin::At(start_ms),
        (0, last_ms) => Begin::Before(last_ms),
        _ => {
            return Err(FieldError::new(
                "before",
                "conflicts with a start time",
                "specify only one of them",
            ));
        }
    };
    let kind = match asked.kind.as_str() {
        "" if begin != Begin::Now || asked.every_ms > 0 => LeaseKind::Reserved,
        "" if asked.notice_ms > 0 => LeaseKind::Spot,
        "" => LeaseKind::OnDemand,
        kind => kind.parse()?,
    };
    if kind != LeaseKind::Reserved && begin != Begin::Now {
        let problem = format!("is set, but {} leases start immediately", kind.as_str());
        return Err(FieldError::new("start", problem, "omit it, or request a reserved lease"));
    }
    let first_ms = asked.start_unix_ms.max(asked.before_unix_ms);
    let every_ms = given(asked.every_ms);
    let windows = Windows {
        first_ms,
        duration_ms: asked.duration_ms,
        every_ms,
        times: every_ms.map(|_| asked.times),
    };
    Order::check_windows(kind, &windows)?;
    let (model, notice_ms) = (given(asked.gpu_model), given(asked.notice_ms));
    Ok(Inquiry {
        shape,
        gpus,
        model,
        kind,
        notice_ms,
        begin,
        windows,
        max_micros: given(asked.max_gpu_hour_micros),
        site: given(asked.site),
    })
}

pub(crate) fn quote_to_proto(view: &Cluster, differs: Option<Differs>, quote: Quote) -> v1::Quote {
    let Quote { order, shape, model, gpus, highest_micros, holds_until_ms } = quote;
    let record =
        |id: &NodeId| Some(&view.fabric().nodes[view.index().node_record(view.pos_of(*id)?)]);
    let types: BTreeSet<NodeType<'_>> =
        order.nodes.iter().filter_map(record).map(NodeType::of).collect();
    v1::Quote {
        node_types: types.into_iter().map(node_type_to_proto).collect(),
        body: Some(v1::BuyLeaseRequest {
            quote: keys::sign_quote(view, &text_of(&order)),
            ..Default::default()
        }),
        kind: order.kind.as_str().into(),
        gpu_model: model,
        shape: Some(shape_to_proto(&shape)),
        nodes: order.nodes.iter().map(|node| node_name(view, *node)).collect(),
        gpus,
        notice_ms: order.notice_ms,
        start_unix_ms: order.windows.first_ms,
        duration_ms: order.windows.duration_ms,
        every_ms: on_wire(order.windows.every_ms),
        times: order.windows.times.unwrap_or(1),
        amount_micros: order.amount_micros,
        highest_gpu_hour_micros: highest_micros,
        holds_until_unix_ms: holds_until_ms,
        differs: match differs {
            None => "",
            Some(Differs::Later) => "later",
            Some(Differs::Shape) => "shape",
            Some(Differs::Model) => "model",
            Some(Differs::Terms) => "terms",
        }
        .into(),
    }
}

fn node_type_to_proto(node: NodeType<'_>) -> v1::NodeType {
    v1::NodeType {
        gpus: node.gpus.into(),
        gpu_memory_mib: node.gpu_memory_mib,
        cpus: node.cpus,
        memory_mib: node.memory_mib,
        network_links: node.links,
        nic_model: node.nic_model.into(),
        site: node.site.into(),
    }
}

/// The kind, the level, some numbers in hex, and the ids of the nodes as ranges, with a dot between each two.
fn text_of(order: &Order) -> String {
    let Windows { first_ms, duration_ms, every_ms, times } = order.windows;
    let numbers = [
        order.notice_ms,
        first_ms,
        duration_ms,
        on_wire(every_ms),
        on_wire(times).into(),
        order.quoted_ms,
        order.amount_micros,
    ];
    let runs = order
        .nodes
        .chunk_by(|a, b| a.0 + 1 == b.0)
        .map(|run| format!("{}-{}", run[0], run[run.len() - 1]));
    let head = [order.kind.as_str().to_owned(), order.level.to_string()];
    head.into_iter()
        .chain(numbers.map(|number| format!("{number:x}")))
        .chain(runs)
        .collect::<Vec<_>>()
        .join(".")
}

/// The order of a purchase for this tenant.
pub(crate) fn order_from_proto(
    view: &Cluster,
    tenant: String,
    asked: v1::BuyLeaseRequest,
) -> Result<Order, FieldError> {
    let read = || {
        let mut parts = keys::verify_quote(view, &asked.quote)?.split('.');
        let (kind, level) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let numbers: Vec<u64> = parts
            .by_ref()
            .take(7)
            .map(|part| u64::from_str_radix(part, 16).ok())
            .collect::<Option<_>>()?;
        let [notice_ms, first_ms, duration_ms, every_ms, times, quoted_ms, amount_micros] =
            numbers.try_into().ok()?;
        let mut nodes = Vec::new();
        for (first, last) in parts.map(|run| run.split_once('-').unwrap_or((run, ""))) {
            let run = first.parse::<u32>().ok()?..=last.parse().ok()?;
            nodes.extend(run.take(MAX_NODES + 1 - nodes.len()).map(NodeId));
        }
        let windows = Windows {
            first_ms,
            duration_ms,
            every_ms: given(every_ms),
            times: given(times.try_into().ok()?),
        };
        let (replaces, keys) = (!asked.credit_only, asked.ssh_keys);
        let labels = Labels { name: asked.name, tags: asked.tags };
        Some(Order {
            tenant,
            kind,
            notice_ms,
            nodes,
            level,
            windows,
            quoted_ms,
            amount_micros,
            replaces,
            labels,
            keys,
            shrinks: asked.shrink.into(),
        })
    };
    let order = read().ok_or_else(|| {
        FieldError::new(
            "quote",
            "is incomplete, edited or from another cluster",
            "copy the complete output of `rowen quote`",
        )
    })?;
    order.validate()?;
    order.keys.iter().try_for_each(|key| crate::market::ssh_key::fingerprint(key).map(drop))?;
    Ok(order)
}

pub(crate) fn offers_to_proto(basis: Basis<'_>) -> v1::ListOffersResponse {
    let offer = |one: Offered<'_>| v1::LeaseOffer {
        node: Some(node_type_to_proto(one.node)),
        gpu_model: one.model,
        kind: one.kind.as_str().into(),
        notice_ms: one.notice_ms,
        shape: Some(shape_to_proto(&one.shape)),
        gpus: one.gpus,
        start_unix_ms: one.start_ms,
        end_unix_ms: one.end_ms,
        lowest_gpu_hour_micros: one.price_micros.0,
        highest_gpu_hour_micros: one.price_micros.1,
    };
    v1::ListOffersResponse {
        unix_ms: basis.view().now_ms(),
        offers: rowen_placement::offers(basis).0.into_iter().map(offer).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(quote: &str) -> Result<Order, FieldError> {
        order_from_proto(
            &Cluster::newest(),
            "acme".into(),
            v1::BuyLeaseRequest { quote: quote.into(), ..Default::default() },
        )
    }

    #[test]
    fn the_text_of_a_quote_gives_its_order_back() {
        let order = Order {
            tenant: "acme".into(),
            kind: LeaseKind::Reserved,
            notice_ms: 0,
            nodes: [7, 8, 9, 2, 40].map(NodeId).to_vec(),
            level: Level::Block,
            windows: Windows {
                first_ms: 1 << 40,
                duration_ms: 60_000,
                every_ms: Some(600_000),
                times: Some(3),
            },
            quoted_ms: 77,
            amount_micros: 1_390_000,
            replaces: true,
            labels: Labels::default(),
            keys: Vec::new(),
            shrinks: false.into(),
        };
        let text = text_of(&order);
        assert_eq!(read(&text), Ok(order));
        for wrong in
            ["", "spot", &text[..text.len() - 3], &format!("{text}.1-4000000000.1-4000000000")]
        {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
