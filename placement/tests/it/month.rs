//! Simulates a month of random leases with gangs, fillers and failures. Every invoice must match both the ledger and
//! the result of running `tools/invoice_check.py` on the exported records.

use std::{
    collections::BTreeSet,
    io::Write,
    process::{Command as Process, Stdio},
};

use rand_xoshiro::{
    SplitMix64,
    rand_core::{RngCore, SeedableRng},
};
use rowen_placement::{Begin, Inquiry};
use rowen_state::{
    Cluster,
    command::Command,
    commerce::{
        Commerce,
        market::{Adjustment, Billed, Discount, MarketRules, Order, Price, Trade},
    },
    model::{GpuMask, LeaseKind, Step},
    scheduler::{accounting::HOUR_MS, jobs::JobSpec, nodes::Liveness, queues::Windows},
};

use crate::{
    leases::{DECEMBER_MS, MINUTE_MS, ask, own_job, price},
    world::{World, filler, gang},
};

const TENANTS: [&str; 3] = ["acme", "bolt", "core"];
const JANUARY_MS: u64 = DECEMBER_MS + 31 * 24 * HOUR_MS;

struct Dice(SplitMix64);

impl Dice {
    fn below(&mut self, bound: u64) -> u64 {
        self.0.next_u64() % bound.max(1)
    }

    fn pick<T>(&mut self, from: impl IntoIterator<Item = T>) -> Option<T> {
        let mut all: Vec<T> = from.into_iter().collect();
        (!all.is_empty()).then(|| all.swap_remove(self.below(all.len() as u64) as usize))
    }
}

fn purchase(world: &mut World, dice: &mut Dice, tenant: &str) {
    let kind = dice.pick(LeaseKind::ALL).unwrap();
    let mut inquiry = ask(kind, 1 + dice.below(3) as u32, 20 + dice.below(1_200));
    if kind == LeaseKind::Reserved {
        let repeats = dice.below(3) == 0;
        let windows = Windows {
            every_ms: repeats.then_some(24 * HOUR_MS),
            times: repeats.then_some(3),
            ..inquiry.windows
        };
        inquiry = Inquiry {
            begin: Begin::At(world.now_ms + 10 * MINUTE_MS + dice.below(20 * HOUR_MS)),
            windows,
            ..inquiry
        };
    }
    if let Ok(order) = world.order(tenant, &inquiry) {
        let keys = vec!["ssh-ed25519 AAAA".into()];
        world
            .buy_order(Order { replaces: dice.below(2) == 0, keys, ..order })
            .expect("what is quoted can be bought");
    }
}

fn step(world: &mut World, dice: &mut Dice) {
    let tenant = dice.pick(TENANTS).unwrap();
    let lease = dice.pick(
        world
            .cluster
            .commerce()
            .leases()
            .values()
            .filter(|one| one.phase.promises())
            .map(|one| one.id),
    );
    let (node, came) =
        dice.pick(world.cluster.nodes().values().map(|node| (node.id, node.came))).unwrap();
    let limited = |spec, dice: &mut Dice| JobSpec {
        time_limit_ms: Some(HOUR_MS + dice.below(5 * HOUR_MS)),
        ..spec
    };
    // Some of these are refused.
    let _ = match (dice.below(40), lease) {
        (0..=7, _) => return purchase(world, dice, tenant),
        (8, Some(lease)) => world.trade(Trade::End { lease, waive: dice.below(4) == 0 }),
        (9, Some(lease)) => world.trade(Trade::Extend {
            lease,
            more_ms: 1_000 + dice.below(3 * HOUR_MS),
            max_micros: None,
        }),
        (10, _) => world.trade(Trade::SetPrice(price(
            world,
            dice.pick(LeaseKind::ALL).unwrap(),
            1_000_001 + dice.below(3_000_000),
        ))),
        (11, _) => {
            let (micros, is_payment) =
                (dice.below(9_000_000) as i64 - 6_000_000, dice.below(2) == 0);
            world.trade(Trade::Adjust(Adjustment {
                tenant: tenant.into(),
                micros,
                is_payment,
                reason: "agreed".into(),
            }))
        }
        (12, _) => world.try_apply(Command::NodeLost { node, came }),
        (13, _) => world.try_apply(Command::DrainNode { node, reason: String::new() }),
        (14..=16, _) => world
            .try_apply(Command::SubmitJob(limited(gang(1 + dice.below(6) as u32, 8, None), dice))),
        (17, _) => world.try_apply(Command::SubmitJob(limited(
            own_job(tenant, 1 + dice.below(2) as u32, 4 * dice.below(3) as u32),
            dice,
        ))),
        (25, _) => {
            let spec =
                JobSpec { queue: "hours".into(), ..own_job(tenant, 1, 1 + dice.below(4) as u32) };
            world.try_apply(Command::SubmitJob(limited(spec, dice)))
        }
        (18..=24, _) => {
            let out = world.cluster.nodes().values().find(|node| !node.in_service());
            let Some((node, liveness)) = out.map(|node| (node.id, node.liveness)) else { return };
            if liveness != Liveness::Up {
                return world.node_up(node, GpuMask::first(8));
            }
            world.try_apply(Command::UndrainNode(node))
        }
        _ => return,
    };
}

/// What the script prints, in micro-dollars.
fn checked(events: &str, tenant: &str, month: &str) -> i128 {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/invoice_check.py");
    let mut child = Process::new("python3")
        .args([script, tenant, month])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(events.as_bytes()).unwrap();
    String::from_utf8(child.wait_with_output().unwrap().stdout)
        .unwrap()
        .trim()
        .replace('.', "")
        .parse()
        .unwrap()
}

fn play(seed: u64) -> Cluster {
    let mut world = World::selling("pod p\nblock a: a[1-6] x8\nblock b: b[1-6] x8\n");
    let mut dice = Dice(SplitMix64::seed_from_u64(seed));
    TENANTS.iter().for_each(|tenant| world.buyer(tenant, 10_000_000));
    let discounts = vec![Discount { term_ms: 12 * HOUR_MS, bp: 1_234 }];
    world
        .trade(Trade::SetPrice(Price {
            hours: Some((22, 6)),
            discounts,
            ..price(&world, LeaseKind::Reserved, 1_999_999)
        }))
        .unwrap();
    world
        .trade(Trade::SetRules(MarketRules {
            queue: Some("hours".into()),
            ..MarketRules::default()
        }))
        .unwrap();
    world.deploy(filler("chat", 8, 6));
    // Leases are bought into January, so that some lie in both months.
    while world.now_ms < JANUARY_MS + 7 * 24 * HOUR_MS {
        if world.now_ms < JANUARY_MS + 24 * HOUR_MS {
            step(&mut world, &mut dice);
        }
        let is_hurry = Commerce::moving_nodes(&world.cluster).next().is_some() && dice.below(4) > 0;
        world.pass(1 + dice.below(if is_hurry { MINUTE_MS } else { 3 * HOUR_MS }));
        world.agents();
        [Step::HandOver, Step::HandBack]
            .into_iter()
            .filter(|_| dice.below(8) > 0)
            .for_each(|step| world.hand(step));
    }
    world.cluster
}

#[test]
#[ignore = "slow: simulates a month"]
fn every_invoice_equals_the_check_and_the_ledger() {
    let mut billed = BTreeSet::new();
    let seeds = std::env::var("ROWEN_MONTHS").map_or(1, |months| months.parse().unwrap());
    for cluster in (1..=seeds).map(play) {
        assert_eq!(
            Cluster::from_snapshot(&cluster.to_snapshot().unwrap()).unwrap().state_hash(),
            cluster.state_hash()
        );
        let tenant = |id| &cluster.commerce().buyers().get(id).unwrap().spec.tenant;
        let events: String = cluster
            .commerce()
            .billing(None, 0)
            .map(|record| record.event(tenant(record.buyer)) + "\n")
            .collect();
        for buyer in cluster.commerce().buyers().values() {
            let (mut priced_ms, mut corrected_micros) = ([0; 3], 0);
            for (month, from_ms) in [("2026-12", DECEMBER_MS), ("2027-01", JANUARY_MS)] {
                let invoice = Commerce::invoice(&cluster, buyer.id, from_ms, &|_, _| None).unwrap();
                assert_eq!(
                    invoice.total_micros(),
                    checked(&events, &buyer.spec.tenant, month),
                    "{month} of {buyer:?}"
                );
                // The invoice rounds each row.
                let earned = Commerce::charges(&cluster, Some(&buyer.spec.tenant), from_ms)[0]
                    .1
                    .total_micros();
                assert!(
                    earned.abs_diff(invoice.total_micros()) <= invoice.rows.len() as u128,
                    "{month} of {buyer:?}"
                );
                for row in invoice.rows {
                    match row.of {
                        Some((.., what)) => {
                            priced_ms[what as usize] +=
                                u128::from(row.gpu_ms) * u128::from(row.price_micros)
                        }
                        None => corrected_micros += row.amount_micros,
                    }
                    billed.insert(row.of.map(|(.., what)| what));
                }
            }
            assert_eq!(
                (priced_ms, corrected_micros),
                (buyer.ledger.priced_ms, buyer.ledger.corrected_micros)
            );
        }
        let leases: BTreeSet<_> =
            cluster.commerce().billing(None, 0).filter_map(|record| record.lease).collect();
        println!("{} leases, {} billing records", leases.len(), events.lines().count());
    }
    assert_eq!(
        billed,
        [None, Some(Billed::Usage), Some(Billed::Shortfall), Some(Billed::Credit)].into()
    );
}
