//! Tests that quotes and leases use the prices announced for the leased period.

use rowen_placement::{Begin, Inquiry, quote};
use rowen_state::{
    commerce::{
        Commerce,
        market::{Price, Trade},
    },
    model::{LeaseKind, Step},
    scheduler::accounting::HOUR_MS,
};

use crate::{
    leases::{DECEMBER_MS, ask, price},
    roles::{job, replicas},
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
    let buyer = world.cluster.commerce().buyer_named("acme").unwrap().id;
    let rows = Commerce::invoice(&world.cluster, buyer, DECEMBER_MS, &|_, _| None).unwrap().rows;
    assert_eq!(rows.iter().map(|row| row.amount_micros).sum::<i128>(), 11_000_000);
}

#[test]
fn a_late_purchase_is_refused_if_it_costs_much_more_than_its_quote() {
    // The quote ends before the price rises, or includes the new price for two minutes.
    for (rises_min, waits_min, is_sold) in
        [(65, 0, true), (65, 10, false), (58, 1, true), (58, 10, false)]
    {
        let mut world = World::selling("block a: n1 x1");
        let usual = price(&world, LeaseKind::OnDemand, 3_000_000);
        let from_ms = world.now_ms + rises_min * 60_000;
        let higher = Price { from_ms, micros: 6_000_000, ..usual.clone() };
        [usual, higher].into_iter().for_each(|one| _ = world.trade(Trade::SetPrice(one)).unwrap());
        let order = world.order("acme", &ask(LeaseKind::OnDemand, 1, 60)).unwrap();
        world.pass(waits_min * 60_000);
        let refusal = world.buy_order(order).err();
        let is_repriced = refusal.map(|text| text.contains("request a new quote"));
        assert_eq!(is_repriced, (!is_sold).then_some(true), "{rises_min} {waits_min}");
    }
}

#[test]
fn a_quoted_start_includes_the_grace_period_of_an_extra_replica() {
    let mut world = World::selling("block a: n[1-2] x1");
    world.submit(job([replicas(1, 2, 1)]));
    world.after(1_000);
    assert!(world.cluster.has_running_extras());
    let order = world.order("acme", &ask(LeaseKind::OnDemand, 1, 60)).unwrap();
    let quoted_ms = order.windows.first_ms;
    let lease = world.buy_order(order).unwrap();
    assert_eq!(world.cluster.commerce().leases().get(lease).unwrap().start_ms, quoted_ms);
}
