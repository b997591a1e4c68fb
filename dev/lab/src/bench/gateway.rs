//! `rowen bench gateway`: measures the gateway on a local cluster, with API keys and metering enabled.
//!
//! All parts except `routing` use one instance of the simulated engine. This file defines the arguments and runs the
//! selected parts.

mod compare;
mod isolation;
mod limits;
mod peers;
mod receipts;
mod routing;
mod stage;
mod trace;
mod usage;

use std::path::{Path, PathBuf};

use anyhow::Result;
use rowen_experiment::Report;

use self::stage::Stage;
use super::common::Common;
use crate::sim::engine::raise_file_limit;

/// Arguments of `rowen bench gateway`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Parts of the benchmark to run.
    #[arg(
        long,
        value_name = "PART,…",
        value_delimiter = ',',
        default_value = "compare,isolation,limits"
    )]
    parts: Vec<Part>,
    /// Gateway program to measure instead of `rowen gateway`; it must accept --listen and --data-dir.
    #[arg(long, value_name = "PROGRAM")]
    gateway: Option<PathBuf>,
    /// Gateway program that the part `receipts` compares with, such as an earlier build [default: the measured program]
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    /// Directory to search for nginx, smg and vllm-router before the directories in PATH.
    #[arg(long, value_name = "DIR")]
    peers: Option<PathBuf>,
    /// Number of times to repeat each measurement; the report shows the median.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Number of open streams at which memory is measured.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=15_000))]
    streams: u64,
    /// Duration of the rate limit measurement, including the first minute, which has no target.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(2..=60))]
    minutes: u32,
    #[command(flatten)]
    replay: routing::Replay,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// CPU time, added latency and memory, compared with nginx, smg and vllm-router.
    Compare,
    /// The effect of faulty engines and clients on memory and on other clients.
    Isolation,
    /// Rate limits, billing and revocation with three gateways.
    Limits,
    /// CPU time with receipts, compared with a gateway that has no store.
    Receipts,
    /// Cache hits, time to the first token and the effect of a preemption, compared with smg and vllm-router.
    Routing,
}

pub(super) async fn measure(args: &Args, folder: &Path) -> Result<Report> {
    let open_files = raise_file_limit()?;
    let mut stage = Stage::start(folder, args.gateway.as_deref()).await?;
    if args.parts.contains(&Part::Compare) {
        let streams = compare::streams_within(args.streams, open_files);
        Box::pin(compare::measure(&mut stage, args.peers.as_deref(), args.rounds, streams)).await?;
    }
    if args.parts.contains(&Part::Isolation) {
        Box::pin(isolation::measure(&mut stage, args.rounds)).await?;
    }
    if args.parts.contains(&Part::Limits) {
        Box::pin(limits::measure(&mut stage, args.minutes)).await?;
    }
    if args.parts.contains(&Part::Receipts) {
        Box::pin(receipts::measure(&mut stage, args.baseline.as_deref(), args.rounds)).await?;
    }
    if args.parts.contains(&Part::Routing) {
        let programs = (args.gateway.as_deref(), args.peers.as_deref());
        Box::pin(routing::measure(&mut stage, (&args.replay, args.rounds), programs, folder))
            .await?;
    }
    Ok(Report::new("bench gateway", 0, stage.figures, stage.checks))
}
