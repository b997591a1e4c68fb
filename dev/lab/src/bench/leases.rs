//! `rowen bench leases`: measures the single-thread CPU time of a quote, a purchase, a tick and a plan in a cluster
//! with many leases. A quote is compared with one linear scan of all nodes, and a purchase with the same purchase in a
//! small cluster.

use std::hint::black_box;

use anyhow::{Context, Result, anyhow};
use rowen_experiment::{Check, Figure, Report, percentile};
use rowen_placement::{Begin, Inquiry, offers, plan, quote};
use rowen_state::{
    command::Command,
    commerce::market::{BuyerSpec, Order, Price, Trade},
    model::{GuaranteedShape, LeaseKind, Reply, Step},
    scheduler::{accounting::HOUR_MS, queues::Windows},
};
use rowen_topology::{Level, NodePos};

use super::common::Common;
use super::placement::world::{Load, World, gang};
use super::proc::cpu_us;

const SMALL_GPUS: u32 = 8_192;
const QUOTE_BAR_US: f64 = 5_000.0;
const SAMPLES: usize = 51;

/// Arguments of `rowen bench leases`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of GPUs in the fabric.
    #[arg(long, default_value_t = 131_072, value_name = "GPUS", value_parser = clap::value_parser!(u32).range(i64::from(SMALL_GPUS)..=524_288))]
    gpus: u32,
    /// Number of single-node leases; half are active and half are reserved for later.
    #[arg(long, default_value_t = 10_000, value_name = "N")]
    leases: u32,
    #[command(flatten)]
    pub(super) common: Common,
}

pub(super) fn measure(args: &Args) -> Result<Report> {
    let mut large = sold(args.gpus, args.leases)?;
    let mut small = sold(
        SMALL_GPUS,
        (u64::from(args.leases) * u64::from(SMALL_GPUS) / u64::from(args.gpus)) as u32,
    )?;
    let (case, mut figures) = (format!("gpus={} leases={}", args.gpus, args.leases), Vec::new());
    for nodes in [1, 16, 256] {
        let (large_us, small_us) =
            (purchase_us(&mut large, nodes)?, purchase_us(&mut small, nodes)?);
        let figure = Figure::new("purchase", format!("{case} nodes={nodes}"), large_us, "us");
        figures.push(figure.beside(format!("gpus={SMALL_GPUS}"), small_us));
    }
    let view = &large.cluster;
    let positions = || (0..view.index().node_count()).map(NodePos);
    let scan_us =
        median_us(|| positions().map(|pos| u32::from(view.rooms().count(pos).free)).sum::<u32>());
    let blocks = |count| {
        inquiry(
            GuaranteedShape { count, level: Level::Block, nodes: Some(32) },
            LeaseKind::OnDemand,
        )
    };
    for (what, asked) in [("2xblock:32", blocks(2)), ("no room", blocks(1_024))] {
        let figure =
            Figure::new("quote", format!("{case} {what}"), median_us(|| quote(view, &asked)), "us");
        figures.push(figure.beside("one scan", scan_us).at_most(QUOTE_BAR_US));
    }
    figures.push(
        Figure::new("offers", &case, median_us(|| offers(view)), "us").beside("one scan", scan_us),
    );
    figures.push(Figure::new("tick", &case, median_us(|| large.apply(Command::Tick)), "us"));
    large.submit(gang(512, 8, None))?;
    let view = &large.cluster;
    figures.push(
        Figure::new("plan", format!("{case} a gang of 512"), median_us(|| plan(view)), "us")
            .beside("one scan", scan_us),
    );
    let waiting_us = median_us(|| quote(view, &blocks(2)));
    figures.push(
        Figure::new("quote", format!("{case} a gang waits"), waiting_us, "us")
            .beside("one scan", scan_us)
            .at_most(QUOTE_BAR_US),
    );
    let violations = view.verify();
    let detail = violations.first().map_or(String::new(), ToString::to_string);
    let sound = Check {
        name: "no invariant of the state is violated".into(),
        ok: violations.is_empty(),
        detail,
    };
    Ok(Report::new("bench leases", 0, figures, vec![sound]))
}

fn median_us<T>(mut work: impl FnMut() -> T) -> f64 {
    let once = |_| {
        let begun_us = cpu_us();
        black_box(work());
        cpu_us() - begun_us
    };
    percentile(&(0..SAMPLES).map(once).collect::<Vec<_>>(), 50)
}

fn trade(world: &mut World, trade: Trade) -> Result<Reply> {
    world.apply(Command::Trade(Box::new(trade)))
}

fn inquiry(shape: GuaranteedShape, kind: LeaseKind) -> Inquiry {
    Inquiry {
        shape,
        gpus: None,
        model: None,
        kind,
        notice_ms: None,
        begin: Begin::Now,
        windows: Windows::once(0, 6 * HOUR_MS),
        max_micros: None,
        site: None,
    }
}

fn order(world: &World, nodes: u32, kind: LeaseKind) -> Result<Order> {
    let quoted = quote(
        &world.cluster,
        &inquiry(GuaranteedShape { count: nodes, level: Level::Node, nodes: None }, kind),
    );
    Ok(Order {
        tenant: "buyer".into(),
        ..quoted.quote.map_err(|why| anyhow!("cannot get a quote: {why:?}"))?.order
    })
}

/// A cluster with so many leases, each on a node of its own. The reserved ones begin at 100 different hours.
fn sold(gpus: u32, leases: u32) -> Result<World> {
    let mut world = World::new(gpus, Load::Empty)?;
    for (kind, micros) in LeaseKind::ALL.into_iter().zip([1_390_000, 3_670_000, 3_000_000]) {
        let notice_ms = if kind == LeaseKind::Spot { 120_000 } else { 0 };
        trade(&mut world, Trade::SetPrice(Price::flat("H100".into(), kind, notice_ms, micros)))?;
    }
    trade(
        &mut world,
        Trade::SetBuyer(BuyerSpec {
            tenant: "buyer".into(),
            credit_micros: 1 << 56,
            kinds: LeaseKind::ALL.to_vec(),
        }),
    )?;
    let (now, later) =
        (order(&world, 1, LeaseKind::OnDemand)?, order(&world, 1, LeaseKind::Reserved)?);
    let nodes: Vec<_> = world.cluster.nodes().iter().map(|(id, _)| id).collect();
    for number in 0..leases {
        let nodes = vec![
            *nodes
                .get(number as usize)
                .context("--leases: exceeds the number of nodes; use fewer leases or more GPUs")?,
        ];
        let windows = Windows {
            first_ms: later.windows.first_ms + u64::from(number / 2 % 100 + 1) * HOUR_MS,
            ..later.windows
        };
        let bought = if number % 2 == 0 { now.clone() } else { Order { windows, ..later.clone() } };
        if let Reply::Lease(lease) =
            trade(&mut world, Trade::Buy(Order { nodes: nodes.clone(), ..bought }))?
        {
            trade(
                &mut world,
                Trade::Handed { lease, step: Step::HandOver, done: nodes, error: None },
            )?;
        }
    }
    Ok(world)
}

/// The median time of `apply`. Each purchase is made on a copy that shares all its rows, as a replica's state does.
fn purchase_us(world: &mut World, nodes: u32) -> Result<f64> {
    let (order, before, mut samples) =
        (order(world, nodes, LeaseKind::OnDemand)?, world.cluster.clone(), Vec::new());
    for _ in 0..SAMPLES {
        world.slowest_apply_us = 0.0;
        trade(world, Trade::Buy(order.clone()))?;
        samples.push(world.slowest_apply_us);
        world.cluster = before.clone();
    }
    Ok(percentile(&samples, 50))
}
