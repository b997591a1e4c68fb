//! Simulates the market. In one of four simulations, a buyer requests leases on random nodes, including nodes that are
//! not for sale, and the operator's provisioning hooks are slow or fail. `Cluster::verify` checks the outcomes.

use rowen_state::{
    Cluster,
    command::Command,
    commerce::{
        Commerce,
        market::{BuyerSpec, Labels, MarketRules, Order, Price, Trade},
    },
    model::LeaseKind,
    scheduler::queues::Windows,
};
use rowen_topology::Level;

use crate::world::{World, rng::Rng};

const TENANT: &str = "acme";
const NOTICE_MS: u64 = 4_000;

/// Generates market operations, one at a time.
pub(crate) struct Trader {
    /// `None` if the simulation has no market.
    rng: Option<Rng>,
    /// The index of the last trade's operation.
    last: Option<usize>,
}

impl Trader {
    pub(crate) fn new(seed: u64) -> Trader {
        Trader { rng: (seed % 4 == 2).then(|| Rng::new(!seed)), last: None }
    }
}

/// Whether any node is leased or is committed to a future lease.
pub(crate) fn is_on(cluster: &Cluster) -> bool {
    cluster.commerce().has_promises() || Commerce::moving_nodes(cluster).next().is_some()
}

impl World {
    pub(crate) fn trade(&mut self) {
        let cluster = self.control.core.cluster();
        let is_free = self.trader.last.is_none_or(|at| self.operations[at].is_over());
        let Some(rng) = self.trader.rng.as_mut().filter(|_| is_free) else {
            return;
        };
        let trade = match self.healed {
            true => hand(cluster, rng),
            false => open(cluster).or_else(|| hand(cluster, rng)).or_else(|| deal(cluster, rng)),
        };
        if let Some(trade) = trade {
            self.trader.last = Some(self.operations.len());
            self.begin(Command::Trade(Box::new(trade)));
        }
    }
}

/// Returns the next setup command that is required before nodes can be sold.
fn open(cluster: &Cluster) -> Option<Trade> {
    let rules = MarketRules {
        hand_over_ms: 8_000,
        hand_back_ms: 8_000,
        replace_after_ms: 10_000,
        ..MarketRules::default()
    };
    let mut models =
        cluster.nodes().values().map(|node| &node.gpu_model).filter(|model| !model.is_empty());
    let unpriced = models.find_map(|model| {
        let has = |kind| {
            cluster
                .commerce()
                .market()
                .prices
                .iter()
                .any(|price| (&price.model, price.kind) == (model, kind))
        };
        LeaseKind::ALL.into_iter().find(|kind| !has(*kind)).map(|kind| (model.clone(), kind))
    });
    if let Some((model, kind)) = unpriced {
        return Some(Trade::SetPrice(Price::flat(model, kind, notice_ms(kind), 1_390_000)));
    }
    if cluster.commerce().market().rules != rules {
        return Some(Trade::SetRules(rules));
    }
    let buyer = || BuyerSpec {
        tenant: TENANT.into(),
        credit_micros: 1_000_000_000,
        kinds: LeaseKind::ALL.to_vec(),
    };
    cluster.commerce().buyers().is_empty().then(|| Trade::SetBuyer(buyer()))
}

fn notice_ms(kind: LeaseKind) -> u64 {
    if kind == LeaseKind::Spot { NOTICE_MS } else { 0 }
}

/// Generates the success or failure of a provisioning or deprovisioning hook.
fn hand(cluster: &Cluster, rng: &mut Rng) -> Option<Trade> {
    let waiting: Vec<_> = Commerce::awaited_steps(cluster).collect();
    let (lease, step, node) = rng.pick(&waiting).filter(|_| rng.chance(70))?;
    let fails = rng.chance(20);
    Some(Trade::Handed {
        lease,
        step,
        done: if fails { Vec::new() } else { vec![node] },
        error: fails.then(|| "exit status: 1".into()),
    })
}

fn deal(cluster: &Cluster, rng: &mut Rng) -> Option<Trade> {
    let leases: Vec<_> = cluster
        .commerce()
        .leases()
        .values()
        .filter(|lease| lease.phase.promises())
        .map(|lease| lease.id)
        .collect();
    match rng.between(0, 19) {
        0 => Some(Trade::End { lease: rng.pick(&leases)?, waive: rng.chance(50) }),
        1 => Some(Trade::Extend {
            lease: rng.pick(&leases)?,
            more_ms: rng.between(1_000, 20_000),
            max_micros: None,
        }),
        2..=9 if leases.len() < 3 => order(cluster, rng).map(Trade::Buy),
        _ => None,
    }
}

fn order(cluster: &Cluster, rng: &mut Rng) -> Option<Order> {
    let all: Vec<_> = cluster.nodes().values().collect();
    let mut nodes = vec![rng.pick(&all)?, rng.pick(&all)?];
    nodes.truncate(rng.between(1, 2) as usize);
    nodes.dedup_by_key(|node| node.id);
    let (kind, now_ms) = (rng.pick(&LeaseKind::ALL)?, cluster.now_ms());
    let repeats = kind == LeaseKind::Reserved && rng.chance(30);
    let windows = Windows {
        first_ms: now_ms + rng.between(20_000, 40_000),
        duration_ms: rng.between(10_000, if repeats { 15_000 } else { 70_000 }),
        every_ms: repeats.then_some(35_000),
        times: repeats.then_some(2),
    };
    let (gpus, notice_ms) =
        (nodes.iter().map(|node| node.gpus.len() as u32).sum(), notice_ms(kind));
    let (_, amount_micros, _) = Commerce::priced(
        cluster,
        (&nodes[0].gpu_model, kind, notice_ms),
        "",
        gpus,
        windows,
        now_ms,
    )
    .ok()?;
    Some(Order {
        tenant: TENANT.into(),
        kind,
        notice_ms,
        nodes: nodes.iter().map(|node| node.id).collect(),
        level: Level::Node,
        windows,
        quoted_ms: now_ms,
        amount_micros,
        replaces: rng.chance(70),
        labels: Labels::default(),
        keys: Vec::new(),
        shrinks: false.into(),
    })
}
