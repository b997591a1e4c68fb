//! Runs random commands about hosted models, and compares the invoices with a plain list of the tokens that were used.

use std::collections::BTreeMap;

use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::{
        Commerce,
        hosting::{BudgetPeriod, Hosting, KeyChange, TokenReport, TokenUse},
        market::{BuyerSpec, Invoice, RateLimits, TokenCounts, TokenPrice, TokenRates, Trade},
    },
    model::{KeyId, codec},
};

use crate::rng::Rng;

const DAY_MS: u64 = 86_400_000;
/// The last tenant is not a buyer, and the last model never has a price.
const TENANTS: [&str; 3] = ["acme", "beta", "nobody"];
const MODELS: [&str; 3] = ["small", "org/large", "unpriced"];

/// The documented billing rules, without sums or records.
#[derive(Default)]
struct Model {
    prices: Vec<TokenPrice>,
    reported: BTreeMap<String, u64>,
    /// Trillionths of a dollar, by tenant and month.
    billed: BTreeMap<(String, u64), u128>,
}

impl Model {
    fn accept(&mut self, command: &Hosting, now_ms: u64) {
        match command {
            Hosting::SetPrice(price) if !price.is_withdrawn => {
                self.prices
                    .push(TokenPrice { from_ms: price.from_ms.max(now_ms), ..price.clone() });
                self.prices.sort_by_key(|price| price.from_ms);
            }
            Hosting::Report(report) => {
                let last = self.reported.entry(report.gateway.clone()).or_default();
                if report.number > *last {
                    *last = report.number;
                    report.lines.iter().for_each(|line| self.bill(line, report.at_ms, now_ms));
                }
            }
            _ => {}
        }
    }

    fn bill(&mut self, line: &TokenUse, at_ms: u64, now_ms: u64) {
        let own = || self.prices.iter().filter(|price| price.model == line.model);
        let Some(first) = own().next().filter(|_| line.tenant != TENANTS[2]) else { return };
        let at_ms = at_ms.min(now_ms).max(first.from_ms);
        let price = own().rfind(|price| price.from_ms <= at_ms).expect("the first one counts");
        let paid = 10_000 - if line.is_flex { price.flex_discount_basis_points } else { 0 };
        let cost =
            |count: u64, micros: u64| u128::from(count * (micros * u64::from(paid) / 10_000));
        let (counts, rates) = (line.counts, price.rates);
        let month = (line.tenant.clone(), BudgetPeriod::Month.start_ms(now_ms));
        *self.billed.entry(month).or_default() += cost(counts.input_tokens, rates.input_micros)
            + cost(counts.cached_tokens, rates.cached_micros)
            + cost(counts.output_tokens, rates.output_micros);
    }
}

fn draw(rng: &mut Rng, now_ms: u64, step: u64) -> Hosting {
    let name = |rng: &mut Rng, names: &[&str]| rng.pick(names).expect("not empty").to_owned();
    let key = KeyId(rng.below(8));
    let limit = rng.chance(50).then(|| rng.below(4));
    let change = KeyChange { tokens_per_minute: Some(limit), ..KeyChange::default() };
    match rng.below(12) {
        0 | 1 => Hosting::CreateKey {
            tenant: name(rng, &TENANTS),
            name: name(rng, &["ci", "web", "batch", "Not valid"]),
            sha256: [rng.below(20) as u8; 32],
            hint: String::new(),
            settings: change,
        },
        2 => Hosting::SetKey { key, change },
        3 => Hosting::RevokeKey(key),
        4 => {
            let limits = RateLimits { requests_per_minute: limit, tokens_per_minute: None };
            Hosting::Ration { model: name(rng, &MODELS), limits: Some(limits) }
        }
        5 | 6 => {
            let [input_micros, cached_micros, output_micros] =
                [(); 3].map(|()| rng.below(3_000_000));
            Hosting::SetPrice(TokenPrice {
                model: name(rng, &MODELS[..2]),
                rates: TokenRates { input_micros, cached_micros, output_micros },
                flex_discount_basis_points: rng.below(11_000) as u32,
                from_ms: now_ms + rng.below(20_000) - 10_000,
                is_withdrawn: rng.chance(15),
            })
        }
        _ => {
            let lines = (0..rng.below(4)).map(|_| {
                let [input_tokens, cached_tokens, output_tokens] = [(); 3].map(|()| rng.below(999));
                TokenUse {
                    priced_ms: Default::default(),
                    key: KeyId(rng.below(8)),
                    tenant: name(rng, &TENANTS),
                    model: name(rng, &MODELS),
                    is_flex: rng.chance(30),
                    counts: TokenCounts { requests: 1, input_tokens, cached_tokens, output_tokens },
                }
            });
            let lines = lines.collect();
            let late_ms = rng.pick(&[0, 6_000, 4_000_000, 3 * DAY_MS]).expect("not empty");
            Hosting::Report(TokenReport {
                refunds: Default::default(),
                gateway: name(rng, &["a", "b"]),
                number: step / 4 + rng.below(3),
                at_ms: now_ms + 5_000 - late_ms,
                lines,
            })
        }
    }
}

fn apply(cluster: &mut Cluster, at_ms: u64, command: Command) -> bool {
    let entry = Entry { at_ms, principal: "leader".into(), request: None, command };
    let bytes = codec::encode(cluster.meta().version, entry).expect("the version has the command");
    let entry: Entry = codec::decode(&bytes).expect("it was just written");
    cluster.apply(cluster.applied() + 1, &entry).answer.is_some_and(|answer| answer.is_ok())
}

/// Returns the number of final invoices that have rows.
fn check(seed: u64) -> usize {
    let (mut rng, mut cluster, mut model) = (Rng::new(seed), Cluster::newest(), Model::default());
    let mut now_ms = 27 * DAY_MS;
    for tenant in &TENANTS[..2] {
        let spec = BuyerSpec { tenant: (*tenant).into(), credit_micros: 5_000, kinds: Vec::new() };
        assert!(apply(&mut cluster, now_ms, Command::Trade(Box::new(Trade::SetBuyer(spec)))));
    }
    let mut finals: BTreeMap<(String, u64), Invoice> = BTreeMap::new();
    for step in 0..80 {
        now_ms += rng.pick(&[0, 1_000, 1_000, 5_000, 1_700_000, DAY_MS]).expect("not empty");
        assert!(apply(&mut cluster, now_ms, Command::Tick));
        let (command, before) = (draw(&mut rng, now_ms, step), cluster.clone());
        if apply(&mut cluster, now_ms, command.clone().into()) {
            model.accept(&command, now_ms);
        } else {
            assert_eq!(cluster.commerce().market(), before.commerce().market(), "seed {seed}");
            assert!(
                cluster.commerce().keys().values().eq(before.commerce().keys().values()),
                "seed {seed}"
            );
        }
        let differs =
            |id: &KeyId| cluster.commerce().keys().get(*id) != before.commerce().keys().get(*id);
        let changed: Vec<KeyId> = (0..=80).map(KeyId).filter(differs).collect();
        assert_eq!(
            cluster.commerce().keys().changed_since(before.commerce().keys()),
            changed,
            "seed {seed}"
        );
        if step % 8 == 7 {
            assert_eq!(cluster.verify(), [], "seed {seed}");
            cluster = Cluster::from_snapshot(&cluster.to_snapshot().expect("writable"))
                .expect("readable");
            check_invoices(&cluster, &model, &mut finals, seed);
        }
    }
    finals.values().filter(|invoice| !invoice.rows.is_empty()).count()
}

fn check_invoices(
    cluster: &Cluster,
    model: &Model,
    finals: &mut BTreeMap<(String, u64), Invoice>,
    seed: u64,
) {
    let mut owed: BTreeMap<&str, u128> = BTreeMap::new();
    for (month @ (tenant, from_ms), picos) in &model.billed {
        let invoice = Commerce::invoice(
            cluster,
            cluster.commerce().buyer_named(tenant).expect("a buyer").id,
            *from_ms,
            &|_, _| None,
        )
        .expect("no segments");
        let charges = invoice.rows.iter().filter_map(|row| row.tokens.as_ref());
        let exact: u128 = charges.map(|one| u128::from(one.count * one.million_micros)).sum();
        assert_eq!(exact, *picos, "seed {seed}");
        let earned = Commerce::charges(cluster, Some(tenant), *from_ms)[0].1.total_micros();
        assert!(
            earned.abs_diff(invoice.total_micros()) <= invoice.rows.len() as u128,
            "seed {seed}"
        );
        let owed = owed.entry(tenant).or_default();
        *owed += picos;
        assert_eq!(invoice.balance_micros, (*owed / 1_000_000) as i128, "seed {seed}");
        if invoice.is_final {
            assert_eq!(
                *finals.entry(month.clone()).or_insert(invoice.clone()),
                invoice,
                "seed {seed}"
            );
        }
    }
    for buyer in cluster.commerce().buyers().values() {
        let picos = owed.get(buyer.spec.tenant.as_str()).unwrap_or(&0);
        assert_eq!(buyer.owes_micros(), (picos / 1_000_000) as i128, "seed {seed}");
    }
}

#[test]
fn invoices_bill_each_reported_token_once_and_final_invoices_never_change() {
    let finals: usize = (0..200).map(check).sum();
    assert!(finals > 50, "only {finals} sequences reached the end of a month");
}
