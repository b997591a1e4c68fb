//! A simulated buyer that takes a spot lease on everything currently offered.

use std::collections::BTreeSet;

use rowen_placement::{Begin, Inquiry, offers, quote};
use rowen_state::{
    command::Command,
    commerce::market::{BuyerSpec, Order, Price, Trade},
    model::{GuaranteedShape, LeaseKind},
    scheduler::{accounting::HOUR_MS, queues::Windows},
};
use rowen_topology::Level;

use crate::sim::World;

const TENANT: &str = "buyer";
/// The most nodes of a lease, and its longest time.
const NODES: u32 = 16;
pub(super) const LONGEST_MS: u64 = 24 * HOUR_MS;

/// The leases that the buyer requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub(super) longest_ms: u64,
    /// Whether a job reclaims only the nodes that it needs, instead of ending the lease.
    pub(super) shrinks: bool,
}

fn trade(world: &mut World, trade: Trade) {
    world.ask_now(Command::Trade(Box::new(trade)));
}

/// Sets the spot price of the fleet's GPUs, and lets the buyer in.
pub(super) fn open_market(world: &mut World, micros: u64, notice_ms: u64) {
    let nodes = world.cluster().nodes().values().filter(|node| !node.gpus.is_empty());
    let models: BTreeSet<String> = nodes.map(|node| node.gpu_model.clone()).collect();
    let kind = LeaseKind::Spot;
    for model in models {
        trade(world, Trade::SetPrice(Price::flat(model, kind, notice_ms, micros)));
    }
    trade(
        world,
        Trade::SetBuyer(BuyerSpec {
            tenant: TENANT.into(),
            credit_micros: 1 << 56,
            kinds: vec![kind],
        }),
    );
}

/// Asks for quotes and buys them, until nothing that is offered is left.
pub(super) fn buy_all(world: &mut World, Terms { longest_ms, shrinks }: Terms) {
    let view = world.cluster().clone();
    for offer in offers(&view).0 {
        let duration_ms =
            offer.end_ms.map_or(longest_ms, |end_ms| longest_ms.min(end_ms - offer.start_ms));
        let mut left = offer.shape.count * offer.shape.nodes.unwrap_or(0);
        while left > 0 {
            let shape = GuaranteedShape { count: left.min(NODES), level: Level::Node, nodes: None };
            let (windows, kind) = (Windows::once(0, duration_ms), offer.kind);
            let asked = Inquiry {
                shape,
                gpus: None,
                model: None,
                kind,
                notice_ms: None,
                begin: Begin::Now,
                windows,
                max_micros: None,
                site: None,
            };
            let Ok(quoted) = quote(world.cluster(), &asked).quote else { break };
            trade(
                world,
                Trade::Buy(Order {
                    tenant: TENANT.into(),
                    shrinks: shrinks.into(),
                    ..quoted.order
                }),
            );
            left -= shape.count;
        }
    }
}
