//! Compares a cluster that has a billing store with one that keeps all records in its state.

use std::{cell::Cell, collections::BTreeMap, ops::Range};

use crate::{
    Cluster,
    command::{Command, Entry},
    commerce::{
        Commerce,
        hosting::{Hosting, TokenReport, TokenUse},
        market::{
            Adjustment, BillingRecord, BuyerSpec, Fact, Invoice, MarketRules, MissingRecords,
            SEGMENT_RECORDS, TokenCounts, TokenPrice, TokenRates, Trade,
        },
    },
    model::{BuyerId, Earlier, KeyId, months::month_end_ms},
    scheduler::{accounting::HOUR_MS, jobs::spec::DAY_MS},
};

/// 2026-12-01T00:00:00Z.
const DECEMBER_MS: u64 = 1_796_083_200_000;
const TENANTS: [&str; 2] = ["acme", "beta"];
const WITH_STORE: u32 = Earlier::BillingStore.since();

#[derive(Clone)]
struct World {
    cluster: Cluster,
    store: BTreeMap<u64, Vec<u8>>,
    read_bytes: Cell<usize>,
}

impl World {
    fn new(cluster: Cluster) -> World {
        let mut world = World { cluster, store: BTreeMap::new(), read_bytes: Cell::new(0) };
        world.cluster.meta.now_ms = world.cluster.now_ms().max(DECEMBER_MS);
        world.cluster.settle_tables();
        for tenant in TENANTS {
            let buyer = BuyerSpec { tenant: tenant.into(), credit_micros: 1, kinds: Vec::new() };
            world.trade(Trade::SetBuyer(buyer));
        }
        let rates = TokenRates { input_micros: 123_457, cached_micros: 7, output_micros: 400_001 };
        let price = TokenPrice { model: "chat".into(), rates, ..TokenPrice::default() };
        world.apply(0, Hosting::SetPrice(price).into());
        world
    }

    fn apply(&mut self, after_ms: u64, command: Command) {
        let at_ms = self.cluster.now_ms() + after_ms;
        let entry = Entry { at_ms, principal: "test".into(), request: None, command };
        let outcome = self.cluster.apply(self.cluster.applied() + 1, &entry);
        outcome.answer.unwrap().unwrap();
        self.store.extend(outcome.segment.map(|file| (file.first, file.bytes)));
    }

    fn trade(&mut self, trade: Trade) {
        self.apply(0, Command::Trade(Box::new(trade)));
    }

    /// Reports one line for each key, books a payment, and lets time pass.
    fn sell(&mut self, keys: u64, then_ms: u64) {
        let line = |key: u64| TokenUse {
            priced_ms: Default::default(),
            key: KeyId(key),
            tenant: TENANTS[usize::from(key.is_multiple_of(10))].into(),
            model: "chat".into(),
            is_flex: false,
            counts: TokenCounts { requests: 1, input_tokens: key, ..TokenCounts::default() },
        };
        let (number, at_ms) = (self.cluster.applied(), self.cluster.now_ms());
        let lines = (1..=keys).map(line).collect();
        let report =
            TokenReport { refunds: Default::default(), gateway: "g".into(), number, at_ms, lines };
        self.apply(0, Hosting::Report(report).into());
        let (tenant, reason) = ("acme".into(), "transfer".into());
        self.trade(Trade::Adjust(Adjustment { tenant, micros: 5, reason, is_payment: true }));
        self.apply(then_ms, Command::Tick);
    }

    fn upgrade(&mut self) {
        for to in self.cluster.meta.version + 1..=WITH_STORE {
            let asked = self.cluster.replicas.iter().map(|(id, _)| id).collect();
            self.apply(0, Command::RaiseVersion { to, asked });
        }
    }

    fn read(&self, first: u64, range: Range<usize>) -> Option<Vec<u8>> {
        self.read_bytes.set(self.read_bytes.get() + range.len());
        Some(self.store.get(&first)?.get(range)?.to_vec())
    }

    fn buyer(&self, tenant: &str) -> BuyerId {
        self.cluster.commerce.buyer_named(tenant).unwrap().id
    }

    fn invoice(&self, tenant: &str, from_ms: u64) -> Result<Invoice, MissingRecords> {
        Commerce::invoice(&self.cluster, self.buyer(tenant), from_ms, &|first, range| {
            self.read(first, range)
        })
    }

    fn export(&self, buyer: Option<BuyerId>) -> Result<Vec<BillingRecord>, MissingRecords> {
        let mut all = Vec::<BillingRecord>::new();
        loop {
            let after = all.last().map_or(0, |record| record.number);
            let read = |first, range| self.read(first, range);
            let page = Commerce::billing_page(&self.cluster, buyer, after, 5_000, &read)?;
            let is_last = page.len() < 5_000;
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
    }

    fn token_records(&self) -> usize {
        let records = self.cluster.commerce.billing(None, 0);
        records.filter(|record| matches!(record.fact, Fact::Tokens(_))).count()
    }

    fn restart(&mut self) {
        assert_eq!(self.cluster.verify(), []);
        self.cluster = Cluster::from_snapshot(&self.cluster.to_snapshot().unwrap()).unwrap();
    }
}

/// `plain` has no billing store.
#[track_caller]
fn check_same(world: &World, plain: &World, months: &[u64]) {
    assert!(plain.store.is_empty());
    for buyer in [None, Some(world.buyer("beta"))] {
        assert!(world.export(buyer).unwrap().iter().eq(plain.cluster.commerce.billing(buyer, 0)));
    }
    for (tenant, month) in TENANTS.into_iter().flat_map(|one| months.iter().map(move |m| (one, m)))
    {
        assert!(world.invoice(tenant, *month).unwrap() == plain.invoice(tenant, *month).unwrap());
    }
    assert!(world.cluster.commerce.buyers().values().eq(plain.cluster.commerce.buyers().values()));
}

#[test]
fn an_upgrade_moves_one_segment_per_tick_and_changes_no_invoice_or_export() {
    let mut plain = World::new(Cluster::at_version(WITH_STORE - 1));
    let rules = MarketRules { keep_ms: 93 * DAY_MS, ..plain.cluster.commerce.market.rules.clone() };
    plain.trade(Trade::SetRules(rules));
    (0..10).for_each(|_| plain.sell(2_000, 6 * DAY_MS));
    let january_ms = month_end_ms(DECEMBER_MS);
    let months = [DECEMBER_MS, january_ms];
    let mut world = plain.clone();
    world.upgrade();
    // This fails if a record is hashed differently in the new version, because the upgrade does not rehash records.
    world.restart();
    let mut left = vec![world.token_records()];
    for _ in 0..3 {
        world.apply(0, Command::Tick);
        left.push(world.token_records());
    }
    // December has 12,000 records, and a segment never spans two months.
    assert_eq!(left, [20_000, 20_000 - SEGMENT_RECORDS, 8_000, 8_000]);
    check_same(&world, &plain, &months);

    // January's records move too, so December's balance needs the monthly totals.
    let both = |world: &mut World, plain: &mut World, step: &dyn Fn(&mut World)| {
        step(world);
        step(plain);
    };
    both(&mut world, &mut plain, &|one| one.sell(500, 2 * HOUR_MS));
    world.restart();
    assert_eq!(world.cluster.commerce.segments().count(), 3);
    check_same(&world, &plain, &months);

    // First a part of the oldest segment expires, and then all of December.
    for (weeks, segments) in [(6, 3), (4, 1)] {
        for _ in 0..weeks {
            both(&mut world, &mut plain, &|one| one.apply(7 * DAY_MS, Command::Tick));
        }
        assert_eq!(world.cluster.commerce.segments().count(), segments);
        check_same(&world, &plain, &[]);
    }
    assert_eq!(Commerce::first_kept_segment(&world.cluster), *world.store.keys().last().unwrap());
}

#[test]
fn the_stored_states_of_all_releases_get_a_billing_store() {
    let snapshots: [&[u8]; 3] = [
        include_bytes!("../../../../tests/golden/snapshot.v2"),
        include_bytes!("../../../../tests/golden/snapshot.v3"),
        include_bytes!("../../../../tests/golden/snapshot.v4"),
    ];
    for snapshot in snapshots {
        let cluster = Cluster::from_snapshot(snapshot).unwrap();
        let mut old = World { cluster, store: BTreeMap::new(), read_bytes: Cell::new(0) };
        let before = old.export(None).unwrap();
        old.upgrade();
        old.restart();
        assert_eq!(old.export(None).unwrap(), before);
        let mut world = World::new(old.cluster);
        world.sell(SEGMENT_RECORDS as u64, 2 * HOUR_MS);
        assert_eq!(world.store.len(), 1);
        let is_sold = |one: &&BillingRecord| matches!(&one.fact, Fact::Tokens(_));
        assert!(world.export(None).unwrap().iter().filter(is_sold).count() >= SEGMENT_RECORDS);
    }
}

#[test]
fn the_state_does_not_grow_with_token_records() {
    let mut world = World::new(Cluster::newest());
    let mut sizes = Vec::new();
    for _ in 0..3 {
        world.sell(SEGMENT_RECORDS as u64, 2 * HOUR_MS);
        sizes.push(world.cluster.to_snapshot().unwrap().len());
    }
    // Each round adds a payment and the description of a segment.
    assert!(sizes[2] - sizes[0] < 2 * 150, "{sizes:?}");
    assert_eq!((world.token_records(), world.store.len()), (0, 3));
}

#[test]
fn a_query_reads_only_what_it_needs_and_fails_if_that_is_missing_or_corrupt() {
    let mut world = World::new(Cluster::newest());
    world.sell(SEGMENT_RECORDS as u64, 2 * HOUR_MS);
    (0..5).for_each(|_| world.apply(7 * DAY_MS, Command::Tick));
    world.sell(SEGMENT_RECORDS as u64, 2 * HOUR_MS);
    let segment = *world.cluster.commerce.segments().next().unwrap();
    let file = world.store[&segment.first].clone();
    assert!(segment.matches(&file));
    assert_eq!(world.invoice("beta", DECEMBER_MS).unwrap().rows.len(), SEGMENT_RECORDS / 10);
    assert!(world.read_bytes.get() < file.len() / 9, "beta has a tenth of one of two segments");

    let flipped = |at: usize| {
        let mut file = file.clone();
        file[at] ^= 1;
        file
    };
    let other = world.store.values().last().unwrap().clone();
    let missing = MissingRecords { first: segment.first, last: segment.last };
    for wrong in [Vec::new(), other, flipped(8), flipped(file.len() - 1), file[..99].to_vec()] {
        assert!(!segment.matches(&wrong));
        world.store.insert(segment.first, wrong);
        assert_eq!(world.invoice("beta", DECEMBER_MS), Err(missing));
        assert_eq!(world.export(Some(world.buyer("beta"))), Err(missing));
    }
    assert!(!segment.matches(&[&file[..], &[0]].concat()));
    assert!(world.invoice("beta", month_end_ms(DECEMBER_MS)).is_ok());
}
