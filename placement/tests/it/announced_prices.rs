//! Tests that quotes and leases use the prices announced for the leased period.

use rowen_placement::{Begin, Inquiry, quote};
use rowen_state::{HOUR_MS, LeaseKind, Price, Step, Trade};

use crate::{
    leases::{DECEMBER_MS, ask, price},
    world::World,
};

/// Announces the price of a reserved GPU-hour from some hours after the first of December.
fn announce(world: &mut World, from_hours: u64, micros: u64) {
    let from_ms = DECEMBER_MS + from_hours * HOUR_MS;
    let price = Price { from_ms, ..price(world, LeaseKind::Reserved, micros) };
    world.trade(Trade::SetPrice(price)).unwrap();
}

fn hours(from: u64, to: u64) -> Inquiry {
    let begin = Begin::At(DECEMBER_MS + from * HOUR_MS);
    Inquiry { begin, ..ask(LeaseKind::Reserved, 1, (to - from) * 60) }
}

#[test]
fn each_hour_costs_its_announced_price_and_later_announcements_change_no_lease() {
    let mut world = World::selling("block a: n1 x1");
    announce(&mut world, 10, 4_000_000);
    announce(&mut world, 20, 0);
    let cost =
        |from, to| quote(&world.cluster, &hours(from, to)).quote.map(|one| one.order.amount_micros);
    assert_eq!([cost(2, 4), cost(9, 12), cost(18, 20)], [6, 11, 8].map(|usd| Ok(usd * 1_000_000)));
    assert!(cost(19, 21).is_err(), "the sale has ended by then");

    world.buy_order(world.order("acme", &hours(9, 12)).unwrap()).unwrap();
    world.pass(1);
    announce(&mut world, 11, 9_000_000);
    world.pass(9 * HOUR_MS - 30_001);
    world.hand(Step::HandOver);
    world.pass(30_000);
    world.pass(4 * HOUR_MS);
    let buyer = world.cluster.buyer_named("acme").unwrap().id;
    let rows = world.cluster.invoice(buyer, DECEMBER_MS, &|_, _| None).unwrap().rows;
    assert_eq!(rows.iter().map(|row| row.amount_micros).sum::<i128>(), 11_000_000);
}
