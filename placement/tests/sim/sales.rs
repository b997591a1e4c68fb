//! Checks sales against docs/reference/market.md. A seed determines the market settings and a script of actions. A setting
//! is *decisive* if the same script has a different outcome without it.

use std::collections::{BTreeMap, BTreeSet};

use rowen_placement::{Begin, Inquiry, dry_run, plan, quote, what_if};
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::{
        Commerce,
        market::{BuyerSpec, Discount, Fact, Lease, MarketRules, Order, Price, SaleRules, Trade},
    },
    model::{LeaseId, LeaseKind, NodeId, Principal, Reply, Standing, Step},
    scheduler::{
        accounting::HOUR_MS, jobs::JobSpec, nodes::TaskPhase, plans::Decision, queues::Windows,
    },
};

use crate::{
    rules::Checker,
    workload::{MINUTE_MS, Workload},
    world::{node_up, reports},
};

const TERMS: &str = "6. a sale follows the market's rules";
const PRICE: &str = "6. a lease costs the announced prices";
const CREDIT: &str = "6. a buyer stays within credit, kinds and approval";
const NOTICE: &str = "6. a reclaimed lease gets its notice, and shrinks if it asked to";
const WIPED: &str = "6. a node has no new owner before its hand-back";
const PREVIEW: &str = "5. plan and whatif name the leases that a job reclaims";
const INVOICE: &str = "6. an invoice has the parties and the due date that were set";
const RETENTION: &str = "6. billing records are kept for the set time";
pub(crate) const RULES: [&str; 8] =
    [TERMS, PRICE, CREDIT, NOTICE, WIPED, PREVIEW, INVOICE, RETENTION];

const DAY_MS: u64 = 24 * HOUR_MS;
/// The first of November 2024.
const START_MS: u64 = 20_028 * DAY_MS;
const DOLLAR: u64 = 1_000_000;

#[derive(Clone, PartialEq)]
struct Settings {
    rules: MarketRules,
    /// The kinds of lease that have a price.
    kinds: Vec<LeaseKind>,
    micros: u64,
    notice_ms: u64,
    /// Whether hours 2 to 8 cost half.
    has_hours: bool,
    /// When the price doubles.
    from_ms: Option<u64>,
    discount: Option<Discount>,
    voids_quotes: bool,
    buyer: BuyerSpec,
    approved_micros: u64,
    address: String,
}

/// A flag, and how to reset it.
type Flag = (&'static str, fn(&mut Settings));

pub(crate) fn flags() -> impl Iterator<Item = &'static str> {
    FLAGS.iter().map(|(flag, _)| *flag)
}

const FLAGS: [Flag; 33] = [
    ("market close", |all| all.rules.sales.is_closed = false),
    ("market set --min-term", |all| all.rules.sales.min_term_ms = 0),
    ("market set --max-term", |all| all.rules.sales.max_term_ms = None),
    ("market set --max-start", |all| all.rules.sales.max_start_ms = None),
    ("market set --nodes", |all| all.rules.sales.nodes = None),
    ("market set --max-spot-gpus", |all| all.rules.sales.kind_gpus[0] = None),
    ("market set --max-on-demand-gpus", |all| all.rules.sales.kind_gpus[1] = None),
    ("market set --max-reserved-gpus", |all| all.rules.sales.kind_gpus[2] = None),
    ("market set --approval-above", |all| all.rules.sales.approval_micros = None),
    ("market set --forecast", |all| all.rules.sales.uses_forecast = false),
    ("market set --max-gpus", |all| all.rules.max_gpus = None),
    ("market set --floor", |all| all.rules.floor_micros = 0),
    ("market set --hand-over", |all| all.rules.hand_over_ms = MINUTE_MS),
    ("market set --hand-back", |all| all.rules.hand_back_ms = MINUTE_MS),
    ("market set --removes-agent", |all| all.rules.removes_agent = false),
    ("market set --replace-after", |all| all.rules.replace_after_ms = 100 * HOUR_MS),
    ("market set --queue", |all| all.rules.queue = None),
    ("market set --recommended", |all| {
        if *all.rules.sales == SaleRules::recommended() {
            all.rules.sales = SaleRules::default().into();
        }
    }),
    ("market set --keep", |all| all.rules.keep_ms = 3_653 * DAY_MS),
    ("market set --seller", |all| all.rules.seller = "Rowen".into()),
    ("market set --seller-address", |all| all.rules.seller_address.clear()),
    ("market set --payment-term", |all| *all.rules.payment_term_ms = None),
    ("price set --kind", |all| all.kinds = LeaseKind::ALL.to_vec()),
    ("price set --per-gpu-hour", |all| all.micros = 2 * DOLLAR),
    ("price set --notice", |all| all.notice_ms = 2 * MINUTE_MS),
    ("price set --hours", |all| all.has_hours = false),
    ("price set --from", |all| all.from_ms = None),
    ("price set --discount", |all| all.discount = None),
    ("price set --void-quotes", |all| all.voids_quotes = false),
    ("buyer set --credit", |all| all.buyer.credit_micros = 1 << 50),
    ("buyer set --kinds", |all| all.buyer.kinds = LeaseKind::ALL.to_vec()),
    ("buyer set --approve", |all| all.approved_micros = 0),
    ("buyer set --address", |all| all.address.clear()),
];

impl Settings {
    fn draw(rng: &mut Workload) -> Settings {
        let sales = SaleRules {
            is_closed: rng.chance(5),
            min_term_ms: rng.pick(&[0, 0, HOUR_MS]),
            max_term_ms: rng.chance(30).then_some(8 * HOUR_MS),
            max_start_ms: rng.chance(30).then_some(5 * HOUR_MS),
            nodes: rng.chance(20).then(|| ["n2", "n3", "n4", "n6"].map(String::from).into()),
            kind_gpus: [(); 3].map(|()| rng.chance(25).then_some(8)),
            approval_micros: rng.chance(40).then_some(50 * DOLLAR),
            uses_forecast: rng.chance(50),
        };
        let rules = MarketRules {
            hand_over_ms: rng.pick(&[1, 3]) * MINUTE_MS,
            hand_back_ms: rng.pick(&[1, 30]) * MINUTE_MS,
            removes_agent: rng.chance(20),
            replace_after_ms: rng.pick(&[MINUTE_MS, 100 * HOUR_MS]),
            floor_micros: rng.pick(&[0, 0, 0, 1_900_000]),
            max_gpus: rng.chance(25).then_some(12),
            queue: rng.chance(30).then(|| "default".into()),
            sales: if rng.chance(15) { SaleRules::recommended() } else { sales }.into(),
            keep_ms: rng.pick(&[93, 3_653, 3_653, 3_653]) * DAY_MS,
            seller: if rng.chance(15) { "Example GPUs" } else { "Rowen" }.into(),
            seller_address: String::from(if rng.chance(15) { "1 Main St" } else { "" }).into(),
            payment_term_ms: rng.chance(15).then_some(14 * DAY_MS).into(),
            max_notice_ms: None.into(),
        };
        let kinds = LeaseKind::ALL.into_iter().filter(|_| rng.chance(90)).collect();
        Settings {
            rules,
            kinds: LeaseKind::ALL.into_iter().filter(|_| rng.chance(93)).collect(),
            micros: rng.pick(&[2, 3]) * DOLLAR,
            notice_ms: rng.pick(&[2, 10]) * MINUTE_MS,
            has_hours: rng.chance(30),
            from_ms: rng.chance(30).then_some(START_MS + 20 * HOUR_MS),
            discount: rng.chance(30).then_some(Discount { term_ms: 6 * HOUR_MS, bp: 2_500 }),
            voids_quotes: rng.chance(50),
            buyer: BuyerSpec {
                tenant: "acme".into(),
                credit_micros: rng.pick(&[300 * DOLLAR, 1 << 50]),
                kinds,
            },
            approved_micros: rng.pick(&[0, 200 * DOLLAR]),
            address: if rng.chance(15) { "2 Side St" } else { "" }.into(),
        }
    }

    fn price(&self, kind: LeaseKind, micros: u64) -> Price {
        let notice_ms = if kind == LeaseKind::Spot { self.notice_ms } else { 0 };
        Price {
            discounts: self.discount.into_iter().collect(),
            ..Price::flat("H100".into(), kind, notice_ms, micros)
        }
    }

    /// The price of a GPU-hour at a time, for a lease with this term.
    fn micros_at(&self, at_ms: u64, term_ms: u64) -> u64 {
        let list = match self.has_hours && (2..8).contains(&(at_ms / HOUR_MS % 24)) {
            true => self.micros / 2,
            false if self.from_ms.is_some_and(|from_ms| at_ms >= from_ms) => self.micros * 2,
            false => self.micros,
        };
        let bp = self.discount.filter(|one| term_ms >= one.term_ms).map_or(0, |one| one.bp);
        list * (10_000 - u64::from(bp)) / 10_000
    }
}

enum Action {
    /// `is_corrected`: the operator sets the price again between the quote and the purchase.
    Buy {
        inquiry: Inquiry,
        shrinks: bool,
        is_corrected: bool,
    },
    Submit(Box<JobSpec>),
    CancelJobs,
    /// The first leased node from this one on fails. If there is none, this one fails.
    FailNode(u32),
    Wait {
        ms: u64,
        hooks_work: bool,
    },
}

fn script(rng: &mut Workload) -> Vec<Action> {
    let action = |rng: &mut Workload| match rng.between(1, 20) {
        1..=6 => {
            let mut inquiry = rng.inquiry(0);
            inquiry.gpus = Some(rng.pick(&[3, 4, 8, 12]));
            inquiry.windows =
                Windows::once(0, rng.pick(&[5, 20, 20, 120, 120, 600, 600]) * MINUTE_MS);
            if inquiry.kind == LeaseKind::Reserved {
                inquiry.begin = Begin::At(rng.pick(&[1, 10]) * HOUR_MS);
            }
            Action::Buy {
                shrinks: inquiry.kind == LeaseKind::Spot && rng.chance(50),
                is_corrected: rng.chance(10),
                inquiry,
            }
        }
        7..=9 => {
            let mut spec = rng.plain_job();
            (spec.workers, spec.tenant) =
                (rng.pick(&[1, 3, 4, 5]), rng.pick(&["lab", "lab", "acme"]).into());
            Action::Submit(Box::new(spec))
        }
        10..=12 => Action::CancelJobs,
        13..=14 => Action::FailNode(rng.between(1, 6) as u32),
        _ => {
            Action::Wait { ms: rng.pick(&[5, 5, 60, 600]) * MINUTE_MS, hooks_work: rng.chance(85) }
        }
    };
    (0..50).map(|_| action(rng)).collect()
}

/// Runs the workload of a seed, and then again without each of a rotating third of the settings.
pub(crate) fn run(seed: u64, checker: &mut Checker) {
    let mut rng = Workload::new(seed);
    let (settings, script) = (Settings::draw(&mut rng), script(&mut rng));
    let outcome = Market::run(&settings, &script, checker);
    for (flag, reset) in FLAGS.iter().skip(seed as usize % 3).step_by(3) {
        let mut without = settings.clone();
        reset(&mut without);
        if without != settings && Market::run(&without, &script, checker) != outcome {
            checker.count(flag);
        }
    }
}

struct Market<'a> {
    cluster: Cluster,
    now_ms: u64,
    settings: &'a Settings,
    checker: &'a mut Checker,
    /// What the buyer could observe.
    outcome: Vec<String>,
    /// The nodes that have a buyer's data, with the lease.
    dirty: BTreeMap<NodeId, LeaseId>,
    approved_micros: u64,
}

impl Market<'_> {
    fn run(settings: &Settings, script: &[Action], checker: &mut Checker) -> Vec<String> {
        let (cluster, approved_micros) = (Cluster::newest(), settings.approved_micros);
        let (outcome, dirty) = Default::default();
        let mut market = Market {
            cluster,
            now_ms: START_MS,
            settings,
            checker,
            outcome,
            dirty,
            approved_micros,
        };
        market.set_up();
        script.iter().for_each(|action| market.act(action));
        assert_eq!(market.cluster.verify(), []);
        let bills =
            market.cluster.commerce().billing(None, 0).map(|record| format!("{:?}", record.fact));
        market.outcome.extend(bills);
        market.check_invoice();
        market.check_retention();
        market.outcome
    }

    fn check_invoice(&mut self) {
        let Settings { rules, address, .. } = self.settings;
        let invoice = Commerce::invoice(
            &self.cluster,
            self.cluster.commerce().buyer_named("acme").unwrap().id,
            START_MS,
            &|_, _| None,
        )
        .expect("no segments");
        let is = (invoice.seller, invoice.seller_address, invoice.buyer_address, invoice.due_ms);
        let due_ms = START_MS + 30 * DAY_MS + rules.payment_term_ms.unwrap_or(30 * DAY_MS);
        let set = (rules.seller.clone(), rules.seller_address.0.clone(), address.clone(), due_ms);
        self.checker.check(INVOICE, is == set, || format!("{is:?}"));
        self.outcome.push(format!("{is:?}"));
    }

    fn check_retention(&mut self) {
        let (end_ms, first) =
            (self.now_ms, self.cluster.commerce().billing(None, 0).next().cloned());
        let Some(first) = first else { return };
        (0..20).for_each(|_| self.wait(5 * DAY_MS, true)); // The clock cannot jump by more than a week.
        let is_kept =
            self.cluster.commerce().billing(None, 0).any(|record| record.number == first.number);
        let is_recent = first.at_ms + self.settings.rules.keep_ms >= end_ms + 100 * DAY_MS;
        self.checker.check(RETENTION, is_kept == is_recent, || format!("{first:?}"));
        self.outcome.push(format!("{is_kept}"));
    }

    fn apply_as(&mut self, principal: Principal, command: Command) -> Result<Reply, &'static str> {
        let entry = Entry { at_ms: self.now_ms, principal, request: None, command };
        self.cluster
            .apply(self.cluster.applied() + 1, &entry)
            .answer
            .unwrap()
            .map_err(|why| why.code())
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.apply_as("operator/ann".into(), command).unwrap()
    }

    fn trade(&mut self, trade: Trade) {
        self.apply(Command::Trade(Box::new(trade)));
    }

    fn set_up(&mut self) {
        let settings = self.settings;
        self.apply(Command::SetFabric(
            rowen_topology::drawing::parse("block b: n[1-6] x4 H100").unwrap(),
        ));
        (1..=6).for_each(|node| drop(self.apply(node_up(NodeId(node)))));
        self.trade(Trade::SetRules(settings.rules.clone()));
        for &kind in &settings.kinds {
            self.trade(Trade::SetPrice(settings.price(kind, settings.micros)));
            if settings.has_hours {
                self.trade(Trade::SetPrice(Price {
                    hours: Some((2, 8)),
                    ..settings.price(kind, settings.micros / 2)
                }));
            }
            if let Some(from_ms) = settings.from_ms {
                self.trade(Trade::SetPrice(Price {
                    from_ms,
                    ..settings.price(kind, settings.micros * 2)
                }));
            }
        }
        self.trade(Trade::SetBuyer(settings.buyer.clone()));
        let approved_micros = Some(settings.approved_micros);
        let address = Some(settings.address.clone());
        self.trade(Trade::SetAccount { tenant: "acme".into(), approved_micros, address });
    }

    fn act(&mut self, action: &Action) {
        match action {
            Action::Buy { inquiry, shrinks, is_corrected } => {
                self.buy(inquiry, *shrinks, *is_corrected)
            }
            Action::Submit(spec) => self.submit(spec),
            Action::CancelJobs => {
                let live = self.cluster.jobs().values().filter(|job| !job.state.ended());
                for id in live.map(|job| job.id).collect::<Vec<_>>() {
                    self.apply(Command::CancelJob(id));
                }
                self.agents(true);
            }
            Action::FailNode(node) => {
                let nodes = self.cluster.nodes();
                let leased = nodes.values().find(|one| one.id.0 >= *node && one.sold.is_some());
                let failed = leased.or(nodes.get(NodeId(*node))).unwrap();
                let (node, came) = (failed.id, failed.came);
                self.apply(Command::NodeLost { node, came });
                self.wait(2 * MINUTE_MS, true);
                self.apply(node_up(node));
            }
            Action::Wait { ms, hooks_work } => self.wait(*ms, *hooks_work),
        }
        self.plan();
    }

    fn wait(&mut self, ms: u64, hooks_work: bool) {
        self.agents(hooks_work);
        self.now_ms += ms;
        self.apply(Command::Tick);
        self.agents(hooks_work);
    }

    /// Stopped tasks exit, and the operator's commands run.
    fn agents(&mut self, hooks_work: bool) {
        let exits =
            self.cluster.stopping().flat_map(|one| reports(one, TaskPhase::Exited { code: 143 }));
        self.apply(Command::Report(exits.collect()));
        for (lease, step, node) in Commerce::awaited_steps(&self.cluster).collect::<Vec<_>>() {
            let original = self.cluster.commerce().leases().get(lease).unwrap().original();
            match step {
                Step::HandOver => {
                    let earlier = self.dirty.insert(node, original);
                    self.checker.check(WIPED, earlier.is_none_or(|id| id == original), || {
                        format!("node {node}")
                    });
                }
                Step::HandBack if hooks_work => drop(self.dirty.remove(&node)),
                Step::HandBack => {}
            }
            let (done, error) =
                if hooks_work { (vec![node], None) } else { (Vec::new(), Some("exit 1".into())) };
            self.trade(Trade::Handed { lease, step, done, error });
        }
    }

    fn plan(&mut self) {
        for _ in 0..16 {
            let (before, plan) = (self.cluster.clone(), plan(&self.cluster));
            let is_recall = matches!(plan.decisions[..], [.., Decision::Recall { .. }]);
            let wanted: BTreeSet<NodeId> = match &plan.decisions[..] {
                [.., Decision::Recall { places, .. }] => {
                    places.iter().map(|place| place.node).collect()
                }
                _ => BTreeSet::new(),
            };
            self.apply(Command::CommitPlan(plan));
            before
                .commerce()
                .spot_leases()
                .filter(|_| is_recall)
                .for_each(|lease| self.check_reclaim(lease, &wanted));
            if !is_recall {
                break;
            }
        }
        let tasks = self
            .cluster
            .allocations()
            .values()
            .flat_map(|one| &one.tasks)
            .filter(|task| !task.released);
        let used: Vec<NodeId> =
            tasks.map(|task| task.node).filter(|node| self.dirty.contains_key(node)).collect();
        self.checker.check(WIPED, used.is_empty(), || format!("a job runs on {used:?}"));
    }

    fn check_reclaim(&mut self, was: &Lease, wanted: &BTreeSet<NodeId>) {
        let is = self.cluster.commerce().leases().get(was.id).unwrap();
        let kept: Vec<NodeId> =
            was.nodes.iter().copied().filter(|node| !wanted.contains(node)).collect();
        let promised_ms = was.end_ms().min(self.now_ms + self.settings.notice_ms);
        let mut parts = self.cluster.commerce().leases().values().filter(|one| {
            one.id == was.id || (*one.part_of == Some(was.id) && one.start_ms == self.now_ms)
        });
        let has_notice = !was.phase.serves() || parts.all(|one| one.end_ms() >= promised_ms);
        let goes_on = kept == was.nodes
            || (*was.shrinks && !kept.is_empty() && self.now_ms + was.notice_ms < was.end_ms());
        let is_intact = !goes_on
            || is.is_recalled == was.is_recalled
                && (kept == was.nodes || is.nodes == kept)
                && is.end_ms() == was.end_ms();
        self.checker.check(NOTICE, has_notice && is_intact, || format!("{was:?}\nbecame {is:?}"));
    }

    fn submit(&mut self, spec: &JobSpec) {
        let (before, command) = (self.cluster.clone(), Command::SubmitJob(spec.clone()));
        let answer = self.apply_as("operator/ann".into(), command.clone());
        self.plan();
        self.outcome.push(format!("{:?}", answer.as_ref().err()));
        if answer.is_err() || before.jobs().values().any(|job| job.state.waits()) {
            return;
        }
        let reclaims =
            self.cluster.commerce().billing(None, before.meta().last_billing).filter_map(
                |record| match record.fact {
                    Fact::Reclaim { gpus, .. } => Some((record.lease?, gpus)),
                    _ => None,
                },
            );
        let happened: BTreeSet<(LeaseId, u32)> = reclaims.collect();
        let planned: BTreeSet<_> =
            dry_run(&before, spec).leases.iter().map(|one| (one.id, one.gpus)).collect();
        let simulated = what_if(&before, vec![command]).unwrap().leases;
        let is_simulated =
            happened.iter().all(|own| simulated.iter().any(|one| (one.id, one.gpus) == *own));
        if !(happened.is_empty() && planned.is_empty()) {
            self.checker.check(PREVIEW, planned == happened && is_simulated, || {
                format!("plan {planned:?}, whatif {simulated:?}, then {happened:?}")
            });
        }
    }

    fn buy(&mut self, inquiry: &Inquiry, shrinks: bool, is_corrected: bool) {
        let begin = if let Begin::At(in_ms) = inquiry.begin {
            Begin::At(self.now_ms + in_ms)
        } else {
            Begin::Now
        };
        let quoted = match quote(&self.cluster, &Inquiry { begin, ..inquiry.clone() }).quote {
            Ok(quoted) => quoted,
            Err(why) => return self.outcome.push(format!("{why:?}")),
        };
        if is_corrected {
            // The new price is for an unused notice or time, so it changes nothing but the validity of the quote.
            self.now_ms += 1_000;
            let price =
                Price { from_ms: u64::MAX / 8, ..self.settings.price(inquiry.kind, DOLLAR) };
            self.trade(Trade::SetPrice(Price {
                voids_quotes: self.settings.voids_quotes.into(),
                ..price
            }));
        }
        let order = Order { tenant: "acme".into(), shrinks: shrinks.into(), ..quoted.order };
        let buyer = Principal { standing: Standing::Tenant("acme".into()), .."buyer/bob".into() };
        let answer = self.apply_as(buyer, Command::Trade(Box::new(Trade::Buy(order.clone()))));
        self.outcome.push(format!("{answer:?} {:?}", order.nodes));
        if let Ok(Reply::Lease(id)) = answer {
            let is_void = is_corrected && self.settings.voids_quotes;
            let asked = inquiry.gpus.unwrap();
            self.checker.check(
                TERMS,
                !is_void && (asked..asked + 4).contains(&quoted.gpus),
                || format!("{order:?}"),
            );
            self.check_sale(&self.cluster.commerce().leases().get(id).unwrap().clone());
        }
    }

    fn check_sale(&mut self, lease: &Lease) {
        let (Settings { rules, buyer, .. }, term_ms) = (self.settings, lease.windows.duration_ms);
        let live = || self.cluster.commerce().leases().values().filter(|one| one.phase.promises());
        let gpus = |kind: Option<LeaseKind>| {
            live()
                .filter(|one| kind.is_none_or(|own| own == one.kind))
                .map(|one| u64::from(one.gpus))
                .sum()
        };
        let within = |value: u64, most: Option<u64>| most.is_none_or(|most| value <= most);
        let is_listed = |id: &NodeId| {
            rules.sales.nodes.as_ref().is_none_or(|all| all.contains(&format!("n{id}")))
        };
        let seconds = (lease.start_ms..lease.end_ms()).step_by(1_000);
        let prices: Vec<u64> =
            seconds.map(|at_ms| self.settings.micros_at(at_ms, term_ms)).collect();
        let follows_rules = !rules.sales.is_closed
            && self.settings.kinds.contains(&lease.kind)
            && term_ms >= rules.sales.min_term_ms
            && within(term_ms, rules.sales.max_term_ms)
            && within(lease.start_ms - self.now_ms, rules.sales.max_start_ms)
            && within(gpus(None), rules.max_gpus)
            && within(gpus(Some(lease.kind)), rules.sales.kind_gpus[lease.kind as usize])
            && lease.nodes.iter().all(is_listed)
            && prices.iter().all(|micros| *micros >= rules.floor_micros);
        let due_micros = prices.iter().sum::<u64>() * u64::from(lease.gpus) / 3_600;
        let needs_approval = !within(lease.amount_micros, rules.sales.approval_micros);
        let is_approved =
            !needs_approval || lease.amount_micros <= std::mem::take(&mut self.approved_micros);
        let account = self.cluster.commerce().buyer_named("acme").unwrap();
        let unbilled: i128 =
            live().map(|one| i128::from(one.amount_micros) - one.ledger.micros()).sum();
        let has_credit =
            account.ledger.micros() + unbilled <= i128::from(buyer.credit_micros) + 100;
        let describe = || format!("{lease:?} with {rules:?}");
        self.checker.check(TERMS, follows_rules, describe);
        self.checker.check(PRICE, lease.amount_micros.abs_diff(due_micros) <= 3, describe);
        self.checker.check(
            CREDIT,
            has_credit && is_approved && buyer.kinds.contains(&lease.kind),
            describe,
        );
    }
}
