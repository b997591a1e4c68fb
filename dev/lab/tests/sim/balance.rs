//! Mixes every way to spend and to pay, and checks how much a prepaid buyer can owe.
//!
//! The state, the planner, the leader's list of holdings and each gateway's funds are the production code. The requests
//! and the delays between them are simulated. `ROWEN_WORKLOADS=FROM..TO` selects the seeds.

use std::collections::{BTreeMap, VecDeque};

use rand_xoshiro::{
    Xoshiro256PlusPlus,
    rand_core::{RngCore as _, SeedableRng as _},
};
use rowen_api::v1::SyncGatewayRequest;
use rowen_gateway::internals::{Ask, Funds, Grant, Payer};
use rowen_lab::sim::{Pace, World, filler, plain, uniform_fabric};
use rowen_placement::{Begin, Inquiry, quote};
use rowen_server::{Core, Gateways};
use rowen_state::{
    Cluster,
    command::Command,
    commerce::{
        hosting::{Hosting, TokenReport, TokenUse},
        market::{
            Adjustment, Buyer, BuyerSpec, LeasePhase, MarketRules, Order, Price, Throughput,
            TokenCounts, TokenPrice, TokenRates, Trade,
        },
    },
    model::{AllocationId, GuaranteedShape, KeyId, LeaseKind, Since},
    scheduler::{
        accounting::HOUR_MS,
        fillers::{Engine, Serve},
        jobs::{FillerSpec, JobSpec, Probe, Resources},
        queues::Windows,
    },
};
use rowen_topology::Level;

const TENANT: &str = "acme";
const STEP_MS: u64 = 100;
const STEPS: u64 = 1_500;
const DOLLAR: u64 = 1_000_000;
/// A GPU costs a cent per second, and a token a millionth of a dollar.
const GPU_HOUR_MICROS: u64 = 36 * DOLLAR;
const PICOS: u128 = 1_000_000;

struct Random(Xoshiro256PlusPlus);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0.next_u64() % end
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }
}

/// What a gateway knows of the state.
#[derive(Clone, Copy, Default)]
struct Catalog {
    index: u64,
    spendable_micros: u64,
    reported: u64,
}

struct Request {
    ask: Ask,
    /// A stream reserves again this often.
    steps: u64,
    /// When it gives up waiting, or spends its reservation.
    due_ms: u64,
    reserved: Option<u128>,
}

#[derive(Default)]
struct Gateway {
    funds: Funds,
    catalog: Catalog,
    next_catalog: Catalog,
    requests: Vec<Request>,
    unreported: u128,
    reports: VecDeque<(u64, u128)>,
    last_report: u64,
}

/// The debt that the documentation allows since the buyer last had money and nothing running.
#[derive(Default)]
struct Allowance {
    graces: BTreeMap<AllocationId, u64>,
    fee_minute_micros: u64,
    refunded_micros: u64,
}

struct Shop {
    world: World,
    leader: Gateways,
    gateways: Vec<Gateway>,
    /// Whether the cluster follows the rules of release 0.5.0.
    is_released: bool,
    /// The claim, the price and the command of the purchase in progress, and when it gives up.
    purchase: Option<(u64, u64, Trade, u64)>,
    allowance: Allowance,
    now_ms: u64,
    random: Random,
}

fn payers() -> [Payer; 2] {
    [Payer::Key(1), Payer::Tenant(TENANT.into())]
}

impl Shop {
    fn new(seed: u64, is_released: bool, gateways: u64) -> Shop {
        let mut core = Core::newest();
        if is_released {
            core.restore(&Cluster::at_version(6).to_snapshot().unwrap()).unwrap();
        }
        // Every job uses its whole grace period.
        let pace = Pace { launch_ms: 300, stop_ms: 60_000, tick_ms: 1_000, ..Pace::default() };
        let mut shop = Shop {
            world: World::on(core, uniform_fabric(8, 2), pace),
            leader: Gateways::default(),
            gateways: (0..gateways).map(|_| Gateway::default()).collect(),
            is_released,
            purchase: None,
            allowance: Allowance::default(),
            now_ms: 0,
            random: Random(Xoshiro256PlusPlus::seed_from_u64(seed)),
        };
        shop.open();
        shop
    }

    fn open(&mut self) {
        let queue = Some(plain(1, Resources::default()).queue);
        self.trade(Trade::SetRules(MarketRules { queue, ..MarketRules::default() }));
        let model = self.world.cluster().nodes().values().next().unwrap().gpu_model.clone();
        self.trade(Trade::SetPrice(Price::flat(model, LeaseKind::OnDemand, 0, GPU_HOUR_MICROS)));
        let kinds = LeaseKind::ALL.to_vec();
        self.trade(Trade::SetBuyer(BuyerSpec { tenant: TENANT.into(), credit_micros: 0, kinds }));
        let rates = TokenRates { output_micros: DOLLAR, ..TokenRates::default() };
        let price = TokenPrice { model: "m".into(), rates, ..TokenPrice::default() };
        self.world.ask_now(Hosting::SetPrice(price).into());
        let mut spec = FillerSpec { min_instances: 1, max_instances: 1, ..filler(0) };
        let (model, engine) = ("m".into(), Engine::Vllm);
        *spec.serving.serve = Some(Serve {
            model,
            engine,
            autoscale: None,
            concurrency: 8,
            tenant: None,
            teams: Default::default(),
        });
        spec.readiness = Some(Probe { period_ms: 1_000, ..Probe::default() });
        self.world.ask_now(Command::DeployFiller(spec));
        // The gateways learn of each other before the buyer has money.
        (0..40).for_each(|_| self.step());
        assert_eq!(self.world.failures(), [""; 0]);
    }

    fn trade(&mut self, trade: Trade) {
        self.world.ask_now(Command::Trade(Box::new(trade)));
    }

    fn buyer(&self) -> &Buyer {
        self.world.cluster().commerce().buyer_named(TENANT).unwrap()
    }

    fn pay(&mut self, micros: i64) {
        let (tenant, reason) = (TENANT.into(), "wire".into());
        self.trade(Trade::Adjust(Adjustment { tenant, micros, is_payment: true, reason }));
    }

    /// The buyer's and the seller's actions.
    fn act(&mut self) {
        let (draw, cents) = (self.random.below(1_500), 1 + self.random.below(500));
        match draw {
            0..4 => self.pay((cents * 10_000) as i64),
            4 => {
                self.allowance.refunded_micros += cents * 1_000;
                self.pay(-((cents * 1_000) as i64));
            }
            5..13 => {
                let spec =
                    plain(1, Resources { gpus: 1 + cents as u32 % 2, ..Resources::default() });
                let spec = JobSpec { tenant: TENANT.into(), notice_ms: cents % 3 * 2_000, ..spec };
                self.world.submit_now(spec, cents * 400);
            }
            13..16 => {
                let reservation = Throughput {
                    tenant: TENANT.into(),
                    model: "m".into(),
                    filler: "filler".into(),
                    instances: 1,
                    tokens_per_minute: 1_000,
                    hour_micros: cents % 4 * 10 * DOLLAR,
                    billed_ms: 0,
                };
                self.world.ask_now(Hosting::Reserve(reservation).into());
            }
            16..28 if self.purchase.is_none() => self.begin_purchase(10_000 + cents * 300),
            28 => {
                let lease =
                    self.world.cluster().commerce().leases().values().last().map(|lease| lease.id);
                lease.into_iter().for_each(|lease| self.trade(Trade::End { lease, waive: false }));
            }
            29..120 => {
                let at = self.random.below(self.gateways.len() as u64) as usize;
                let most = u128::from(cents * [100, 1_000, 10_000][draw as usize % 3]) * PICOS;
                // A stream, a line of a batch, and an answer whose limit can be lowered.
                let (least, steps) =
                    [(most / 100, 5), (most, 1), (most / 4, 1)][self.random.below(3) as usize];
                let ask = Ask { least, enough: least, most, insists: steps == 1, own: 0 };
                let request = Request { ask, steps, due_ms: self.now_ms + 30_000, reserved: None };
                self.gateways[at].requests.push(request);
            }
            _ => {}
        }
    }

    fn begin_purchase(&mut self, ms: u64) {
        let view = self.world.cluster();
        let open = view.commerce().leases().values().find(|lease| lease.phase == LeasePhase::Open);
        let (trade, micros) = match open.filter(|_| ms % 600 == 100) {
            Some(lease) => {
                let micros = ms * u64::from(lease.gpus) * GPU_HOUR_MICROS / HOUR_MS;
                (Trade::Extend { lease: lease.id, more_ms: ms, max_micros: None }, micros)
            }
            None => {
                let asked = Inquiry {
                    shape: GuaranteedShape { count: 1, level: Level::Node, nodes: None },
                    gpus: None,
                    model: None,
                    kind: LeaseKind::OnDemand,
                    notice_ms: None,
                    begin: Begin::Now,
                    windows: Windows::once(0, ms),
                    max_micros: None,
                    site: None,
                };
                let Ok(quoted) = quote(view, &asked).quote else { return };
                let micros = quoted.order.amount_micros;
                (Trade::Buy(Order { tenant: TENANT.into(), ..quoted.order }), micros)
            }
        };
        if self.is_released {
            return self.trade(trade);
        }
        let claim = self.leader.claim(TENANT, micros);
        self.purchase = Some((claim, micros, trade, self.now_ms + 3_000));
    }

    fn lead(&mut self) {
        let exhaustion = self.leader.exhaustion(self.world.cluster(), self.now_ms);
        let exhaustion = exhaustion.filter(|_| !self.is_released);
        exhaustion.into_iter().for_each(|trade| self.trade(trade));
        let Some((claim, micros, trade, until_ms)) = self.purchase.clone() else { return };
        match self.leader.check_claim(self.world.cluster(), (claim, TENANT, micros), self.now_ms) {
            Some(Ok(())) => self.trade(trade),
            _ if self.now_ms < until_ms => return,
            _ => {}
        }
        self.leader.release(claim, self.world.cluster().applied());
        self.purchase = None;
    }

    fn step(&mut self) {
        self.now_ms += STEP_MS;
        self.world.advance_to(self.now_ms);
        self.lead();
        for at in 0..self.gateways.len() {
            let phase = self.now_ms / STEP_MS + 3 * at as u64;
            self.gateways[at].serve(self.now_ms, &mut self.random);
            if phase.is_multiple_of(10) {
                self.report(at);
            }
            if phase.is_multiple_of(2) {
                self.exchange(at);
            }
            // A catalog arrives one step after it was built.
            if !self.random.one_in(3) || phase.is_multiple_of(2) {
                let (view, buyer) = (self.world.cluster(), self.buyer());
                let catalog = Catalog {
                    index: view.applied(),
                    spendable_micros: (buyer.left_micros() - buyer.committed_micros()).max(0)
                        as u64,
                    reported: view.commerce().reported(&format!("g{at}")),
                };
                self.gateways[at].receive(catalog);
            }
        }
    }

    fn report(&mut self, at: usize) {
        let gateway = &mut self.gateways[at];
        let picos = std::mem::take(&mut gateway.unreported);
        if picos == 0 {
            return;
        }
        gateway.last_report += 1;
        gateway.reports.push_back((gateway.last_report, picos));
        let line = TokenUse {
            key: KeyId(1),
            tenant: TENANT.into(),
            model: "m".into(),
            is_flex: false,
            counts: TokenCounts { output_tokens: (picos / PICOS) as u64, ..TokenCounts::default() },
            priced_ms: Since(0),
        };
        let report = TokenReport {
            gateway: format!("g{at}"),
            number: gateway.last_report,
            at_ms: self.world.cluster().now_ms(),
            lines: vec![line],
            refunds: Since::default(),
        };
        self.world.ask_now(Hosting::Report(report).into());
    }

    fn exchange(&mut self, at: usize) {
        let gateway = &mut self.gateways[at];
        let request = SyncGatewayRequest {
            gateway: format!("g{at}"),
            exchange: gateway.funds.exchange(),
            holdings: gateway.funds.holdings(|_| false),
            ..SyncGatewayRequest::default()
        };
        let mut response =
            self.leader.exchange(self.world.cluster(), request, self.now_ms).unwrap();
        if self.is_released {
            (response.index, response.known_exchange) = (0, 0);
        }
        gateway.funds.synced(&response, gateway.catalog.index, self.now_ms);
    }

    /// How much more the buyer owes than it may. This counts what the state has not billed yet.
    fn excess_micros(&mut self) -> i128 {
        let (view, buyer) = (self.world.cluster(), self.buyer().clone());
        let mut left = buyer.left_micros() + i128::from(buyer.spending.accrued_micros);
        let mut is_idle = true;
        for one in view.commerce().market().throughput.iter() {
            left -=
                i128::from(view.now_ms().saturating_sub(one.billed_ms) * one.hour_micros / HOUR_MS);
            let minute = &mut self.allowance.fee_minute_micros;
            (*minute, is_idle) =
                ((*minute).max(one.hour_micros / 60), is_idle && one.hour_micros == 0);
        }
        for one in view.allocations().values().filter(|one| one.service.billed_to.is_some()) {
            let gpu_ms = one.notice_ms * u64::from(one.resources.gpus);
            self.allowance.graces.insert(one.id, gpu_ms * GPU_HOUR_MICROS / HOUR_MS);
            is_idle = false;
        }
        let sum = |part: fn(&Gateway) -> u128| {
            (self.gateways.iter().map(part).sum::<u128>() / PICOS) as i128
        };
        // The next report can waive some of its own amount.
        left -=
            (sum(|gateway| gateway.unreported) - i128::from(buyer.spending.waivable_micros)).max(0);
        if is_idle
            && left >= sum(|gateway| gateway.requests.iter().filter_map(|it| it.reserved).sum())
        {
            // A refund can take a moment to reach the gateways.
            let is_current = self.gateways.iter().all(|it| {
                i128::from(it.catalog.spendable_micros.max(it.next_catalog.spendable_micros))
                    <= left
            });
            let refunded_micros = if is_current { 0 } else { self.allowance.refunded_micros };
            self.allowance = Allowance { refunded_micros, ..Allowance::default() };
        }
        let Allowance { graces, fee_minute_micros, refunded_micros } = &self.allowance;
        -left - i128::from(graces.values().sum::<u64>() + fee_minute_micros + refunded_micros)
    }
}

impl Gateway {
    fn receive(&mut self, newest: Catalog) {
        self.catalog = std::mem::replace(&mut self.next_catalog, newest);
        let reported = self.catalog.reported;
        let count = self.reports.partition_point(|report| report.0 <= reported);
        for (_, picos) in self.reports.drain(..count) {
            payers().iter().for_each(|payer| self.funds.held(payer).spent -= picos);
        }
    }

    fn serve(&mut self, now_ms: u64, random: &mut Random) {
        let [key, tenant] = payers();
        self.requests.retain_mut(|request| match request.reserved {
            None => {
                let balances = [(&key, None), (&tenant, Some(self.catalog.spendable_micros))];
                let grant = self.funds.ask(balances, request.ask, true);
                if let Grant::Now(picos) = grant {
                    let longest_ms = if random.one_in(5) { 100_000 } else { 5_000 };
                    (request.reserved, request.due_ms) =
                        (Some(picos), now_ms + random.below(longest_ms));
                }
                !matches!(grant, Grant::Never { .. })
                    && (request.reserved.is_some() || now_ms < request.due_ms)
            }
            Some(picos) if now_ms >= request.due_ms => {
                let spent = picos / PICOS / if random.one_in(4) { 3 } else { 1 } * PICOS;
                for payer in [&key, &tenant] {
                    let held = self.funds.held(payer);
                    (held.reserved, held.spent) = (held.reserved - picos, held.spent + spent);
                }
                self.unreported += spent;
                (request.reserved, request.due_ms) = (None, now_ms + 30_000);
                request.steps -= 1;
                request.steps > 0
            }
            Some(_) => true,
        });
    }
}

/// The highest excess of a run, and whether the buyer ever had less than a cent.
fn run(seed: u64, is_released: bool) -> (i128, bool) {
    let mut shop = Shop::new(seed, is_released, 1 + seed % 5);
    shop.pay(3 * DOLLAR as i64);
    let (mut highest, mut ran_out) = (i128::MIN, false);
    for _ in 0..STEPS {
        shop.act();
        shop.step();
        highest = highest.max(shop.excess_micros());
        ran_out |= shop.buyer().left_micros() < 10_000;
    }
    assert_eq!(shop.world.cluster().verify(), [], "seed {seed}");
    (highest, ran_out)
}

#[test]
fn a_prepaid_buyer_owes_at_most_its_grace_periods_and_a_minute_of_fees() {
    let seeds = std::env::var("ROWEN_WORKLOADS").unwrap_or("0..40".into());
    let (from, to) = seeds.split_once("..").unwrap();
    let runs = Vec::from_iter(
        (from.parse().unwrap()..to.parse().unwrap()).map(|seed| (seed, run(seed, false))),
    );
    let failed = Vec::from_iter(runs.iter().filter(|(_, (excess, _))| *excess > 0));
    assert!(failed.is_empty(), "replay a seed with ROWEN_WORKLOADS=FROM..TO: {failed:?}");
    let ran_out = runs.iter().filter(|(_, (_, ran_out))| *ran_out).count();
    eprintln!("the credit ran out in {ran_out} of {} runs", runs.len());
    assert!(
        runs.len() < 20 || ran_out > runs.len() / 4,
        "the credit ran out in only {ran_out} runs"
    );
}

#[test]
fn the_rules_of_release_0_5_0_exceed_that_bound() {
    let failed = (0..20).filter(|seed| run(*seed, true).0 > 10_000).count();
    eprintln!("{failed} of 20 runs exceed the bound by more than a cent");
    assert!(failed >= 5, "only {failed} runs exceed the bound");
}

#[test]
fn one_of_two_requests_for_nearly_the_whole_balance_gets_it() {
    for (gateways, delay_steps) in
        [2, 3, 16].into_iter().flat_map(|count| (0..4).map(move |it| (count, it)))
    {
        let mut shop = Shop::new(0, false, gateways);
        shop.pay(DOLLAR as i64);
        (0..5).for_each(|_| shop.step());
        let most = u128::from(DOLLAR * 99 / 100) * PICOS;
        for at in [1, 0] {
            let ask = Ask { least: most, enough: most, most, insists: true, own: 0 };
            shop.gateways[at].requests.push(Request {
                ask,
                steps: 1,
                due_ms: u64::MAX,
                reserved: None,
            });
            (0..delay_steps * at).for_each(|_| shop.step());
        }
        let granted = |shop: &Shop| {
            shop.gateways
                .iter()
                .flat_map(|it| &it.requests)
                .filter(|it| it.reserved.is_some())
                .count()
        };
        let counts = (0..15).map(|_| {
            shop.step();
            granted(&shop)
        });
        assert_eq!(counts.max(), Some(1), "{gateways} gateways, {delay_steps} steps apart");
    }
}
