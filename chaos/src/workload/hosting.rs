//! Simulates hosted models in one of four simulations: an operator manages API keys and token prices, demand scales
//! fillers, and gateways send numbered usage reports. `checks/tokens.rs` checks the bills.

use rowen_state::{
    Cluster,
    command::Command,
    commerce::{
        hosting::{Hosting, KeyChange, Scaling, TokenReport, TokenUse},
        market::{
            BuyerChange, BuyerSpec, RateLimits, Throughput, TokenCounts, TokenLimits, TokenPrice,
            TokenRates, Trade,
        },
    },
    model::{KeyId, LeaseKind},
};

use crate::world::{World, rng::Rng};

/// The buyer has no leases, so its balance consists only of tokens.
pub(crate) const TENANT: &str = "chat";
pub(crate) const MODEL: &str = "model";
/// The maximum number of unanswered copies of one report.
const COPIES: usize = 3;

/// The simulated operator and gateways.
pub(crate) struct Host {
    /// `None` if the simulation has no hosted models.
    rng: Option<Rng>,
    /// The operator's last operation.
    last: Option<usize>,
    gateways: [Gateway; 2],
}

#[derive(Default)]
struct Gateway {
    /// The newest report, and the operations that have sent it.
    report: Option<TokenReport>,
    copies: Vec<usize>,
}

impl Host {
    pub(crate) fn new(seed: u64) -> Host {
        Host {
            rng: (seed % 4 == 1).then(|| Rng::new(!seed)),
            last: None,
            gateways: Default::default(),
        }
    }
}

impl World {
    /// Runs once a second.
    pub(crate) fn host_models(&mut self) {
        if self.healed {
            return;
        }
        let Some(mut rng) = self.host.rng.take() else { return };
        let cluster = self.control.core.cluster();
        let is_free = self.host.last.is_none_or(|at| self.operations[at].is_over());
        let command = prepare(cluster, &mut rng).or_else(|| operate(cluster, &mut rng));
        if let Some(command) = command.filter(|_| is_free) {
            self.host.last = Some(self.operations.len());
            self.begin(command);
        }
        for at in 0..self.host.gateways.len() {
            if rng.chance(25) {
                self.report_tokens(at, &mut rng);
            }
        }
        self.host.rng = Some(rng);
    }

    /// A gateway resends its report until a response arrives. Sometimes it resends an acknowledged report, as it does
    /// after a crash. Each copy has its own request ID, so only the report's number prevents a second bill.
    fn report_tokens(&mut self, at: usize, rng: &mut Rng) {
        let Gateway { report, copies } = &mut self.host.gateways[at];
        let waiting = copies.iter().filter(|copy| !self.operations[**copy].is_over()).count();
        if report.is_none() || (waiting < copies.len() && rng.chance(75)) {
            let cluster = self.control.core.cluster();
            let keys: Vec<KeyId> = cluster.commerce().keys().values().map(|key| key.id).collect();
            if keys.is_empty() {
                return;
            }
            *report = Some(TokenReport {
                refunds: Default::default(),
                gateway: format!("gateway-{at}"),
                number: report.as_ref().map_or(1, |last| last.number + 1),
                at_ms: cluster.now_ms(),
                lines: (0..rng.between(1, 3)).filter_map(|_| line(&keys, rng)).collect(),
            });
            copies.clear();
        } else if waiting >= COPIES {
            return;
        }
        let Some(report) = report.clone() else { return };
        copies.push(self.operations.len());
        self.begin(Hosting::Report(report).into());
    }
}

/// Returns the next setup command that is required to serve a filler and bill tokens.
fn prepare(cluster: &Cluster, rng: &mut Rng) -> Option<Command> {
    if cluster.commerce().market().secret.is_none() {
        return Some(Command::Trade(Box::new(Trade::SetSecret([7; 32]))));
    }
    if cluster.commerce().buyer_named(TENANT).is_none() {
        let buyer = BuyerSpec {
            tenant: TENANT.into(),
            credit_micros: 1_000_000_000,
            kinds: LeaseKind::ALL.to_vec(),
        };
        return Some(Command::Trade(Box::new(Trade::SetBuyer(buyer))));
    }
    if cluster.commerce().market().token_price(MODEL, cluster.now_ms()).is_none() {
        return Some(price(rng).into());
    }
    cluster.commerce().keys().is_empty().then(|| key(rng).into())
}

fn operate(cluster: &Cluster, rng: &mut Rng) -> Option<Command> {
    let keys: Vec<KeyId> = cluster.commerce().keys().values().map(|key| key.id).collect();
    let scaled = cluster.fillers().values().filter(|filler| filler.wanted_instances().is_some());
    let scaled: Vec<_> = scaled.map(|filler| filler.id).collect();
    let limit = Some(rng.between(1, 1_000_000));
    let command = match rng.between(0, 59) {
        0 => key(rng),
        1 => price(rng),
        2 => Hosting::RevokeKey(rng.pick(&keys)?),
        3 => {
            let change = KeyChange { tokens_per_minute: Some(limit), ..KeyChange::default() };
            Hosting::SetKey { key: rng.pick(&keys)?, change }
        }
        4 => Hosting::ConfirmKeys(None),
        5 => {
            let limits = RateLimits { requests_per_minute: limit, tokens_per_minute: None };
            Hosting::Ration { model: MODEL.into(), limits: rng.chance(50).then_some(limits) }
        }
        // The leader's own autoscaler sees no demand, and scales the filler down again.
        6..=11 => Hosting::Scale(vec![Scaling {
            sites: Default::default(),
            filler: rng.pick(&scaled)?,
            wanted: rng.between(0, 5) as u32,
            spare: Default::default(),
            value_micros: rng.chance(30).then(|| rng.between(1, 4) * 1_000_000),
        }]),
        12 => {
            let weight = rng.between(0, 3) as u32; // 0 is invalid.
            let change = BuyerChange {
                spec: cluster.commerce().buyer_named(TENANT)?.spec.clone(),
                approved_micros: limit,
                address: None,
                low_micros: Default::default(),
                limits: Some(TokenLimits { concurrency: limit, weight, ..TokenLimits::default() }),
            };
            return Some(Command::Trade(Box::new(Trade::ChangeBuyer(change))));
        }
        // There is no fee, because the check of the bills requires that only reports change the balance.
        13 => {
            let served = cluster.fillers().values().filter(|one| one.spec.serving.serve.is_some());
            let served: Vec<_> = served.map(|filler| filler.spec.name.clone()).collect();
            Hosting::Reserve(Throughput {
                tenant: TENANT.into(),
                model: MODEL.into(),
                filler: rng.pick(&served)?,
                instances: 1,
                tokens_per_minute: rng.between(0, 1) * 1_000,
                ..Throughput::default()
            })
        }
        14 => {
            let served = cluster.fillers().values().filter(|one| one.serve().is_some());
            let instances: Vec<_> = served.flat_map(|filler| filler.instances.clone()).collect();
            Hosting::ReplaceInstance { instance: rng.pick(&instances)?, cause: "errors".into() }
        }
        _ => return None,
    };
    Some(command.into())
}

/// Every token costs a whole number of micro-dollars in both tiers, so rounding cannot hide a wrong bill.
fn price(rng: &mut Rng) -> Hosting {
    let mut rate = || rng.between(1, 5) * 2_000_000;
    let rates = TokenRates { input_micros: rate(), cached_micros: rate(), output_micros: rate() };
    Hosting::SetPrice(TokenPrice {
        model: MODEL.into(),
        rates,
        flex_discount_basis_points: 5_000,
        ..TokenPrice::default()
    })
}

fn key(rng: &mut Rng) -> Hosting {
    Hosting::CreateKey {
        tenant: TENANT.into(),
        name: format!("key-{:x}", rng.next()),
        sha256: std::array::from_fn(|_| rng.next() as u8),
        hint: "hint".into(),
        settings: KeyChange::default(),
    }
}

fn line(keys: &[KeyId], rng: &mut Rng) -> Option<TokenUse> {
    let counts = TokenCounts {
        requests: rng.between(0, 5),
        input_tokens: rng.between(0, 5_000),
        cached_tokens: rng.between(0, 1_000),
        output_tokens: rng.between(1, 500),
    };
    Some(TokenUse {
        priced_ms: Default::default(),
        key: rng.pick(keys)?,
        tenant: TENANT.into(),
        model: MODEL.into(),
        is_flex: rng.chance(30),
        counts,
    })
}
