//! `rowen bench cluster`: measures the whole control plane, with three real replicas and thousands of simulated agents.
//!
//! Each size gets a new cluster. `rig.rs` runs it and measures its phases, `gang.rs`, `backlog.rs` and `site.rs` define the
//! phases, and `results.rs` compares the measurements with each other and with the targets.

mod backlog;
mod gang;
pub(super) mod processes;
mod results;
mod rig;
mod site;
mod tally;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use rowen_experiment::{Check, Report};
use rowen_local::Timing;

use self::results::Results;
use self::rig::{Rig, Settings};
use super::common::Common;
use crate::sim::engine::raise_file_limit;

/// The open files that a process needs in addition to the connections of agents.
const OTHER_FILES: u64 = 1_536;

/// Arguments of `rowen bench cluster`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Cluster sizes to measure, in nodes with 8 GPUs each.
    #[arg(long, value_delimiter = ',', default_values_t = [1024, 4096, 16_384], value_name = "N,…", value_parser = clap::value_parser!(u32).range(16..=16_384))]
    nodes: Vec<u32>,
    /// Parts to run, after the agents have connected.
    #[arg(long, value_delimiter = ',', default_value = "gang,backlog", value_name = "PART,…")]
    parts: Vec<Part>,
    /// Number of waiting jobs in the backlog.
    #[arg(long, default_value_t = 1_000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=50_000))]
    waiting: u32,
    /// Interval between heartbeats, in milliseconds; raise it if the machine cannot keep up.
    #[arg(long, default_value_t = 1_000, value_name = "N", value_parser = clap::value_parser!(u64).range(1_000..=60_000))]
    heartbeat_ms: u64,
    /// Heartbeat timeout, in milliseconds [default: ten heartbeat intervals]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(10_000..=3_600_000))]
    node_lease_ms: Option<u64>,
    /// Length of each idle phase, in heartbeat intervals.
    #[arg(long, default_value_t = 10, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=3600))]
    idle_heartbeats: u32,
    /// Time limit of each phase, in seconds.
    #[arg(long, default_value_t = 300, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    limit_seconds: u64,
    /// Reboot the killed node immediately, instead of after its heartbeat timeout has expired.
    #[arg(long)]
    quick_reboot: bool,
    /// Enable certificates, TLS and authorization.
    #[arg(long)]
    with_tls: bool,
    /// The `rowen` executable that the replicas run [default: this executable]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
enum Part {
    /// Fill the cluster, start a gang on all nodes, kill a node, kill the leader and cancel the gang.
    Gang,
    /// Queue large jobs on a busy cluster, then start small jobs and ask questions.
    Backlog,
    /// Cut off one of three busy sites, and let it return. This part runs alone.
    Site,
}

pub(super) async fn measure(args: &Args, folder: &Path) -> Result<Report> {
    let mut sizes = args.nodes.clone();
    sizes.sort_unstable();
    sizes.dedup();
    // The replicas inherit the limit.
    let largest = u64::from(sizes[sizes.len() - 1]);
    let (limit, needed) = (raise_file_limit()?, (3 * largest).min(16_386) + OTHER_FILES);
    ensure!(
        limit >= needed,
        "--nodes: a process needs {needed} open files, but the hard limit is {limit}; raise the \
         limit or measure fewer nodes"
    );
    let has_sites = args.parts.contains(&Part::Site);
    ensure!(
        !has_sites || args.parts.len() == 1,
        "--parts: `site` needs another fabric, so run it alone"
    );
    let settings = Settings {
        exe: args.binary.clone().map_or_else(std::env::current_exe, Ok)?,
        timing: Timing {
            node_lease_ms: args.node_lease_ms.unwrap_or(10 * args.heartbeat_ms),
            heartbeat_ms: args.heartbeat_ms,
            default_tolerance_ms: Some(0),
            ..Timing::PRODUCTION
        },
        has_tls: args.with_tls,
        sites: if has_sites { site::SITES } else { 1 },
        has_standbys: args.binary.is_none(),
        idle: Duration::from_millis(args.heartbeat_ms) * args.idle_heartbeats,
        limit: Duration::from_secs(args.limit_seconds),
    };
    let mut results = Results::new(conditions(args));
    for nodes in sizes {
        let mut rig = Rig::start(&settings, nodes, &folder.join(nodes.to_string())).await?;
        let outcome = Box::pin(run(args, &mut rig)).await;
        results.add(nodes, &rig.phases, &rig.probes);
        // The phases that did finish are still worth reporting.
        let detail = outcome.as_ref().map_or_else(|error| format!("{error:#}"), |()| String::new());
        let name = format!("every phase finishes with the right result on {nodes} nodes");
        results.checks.push(Check { name, ok: outcome.is_ok(), detail });
        if outcome.is_err() {
            break;
        }
    }
    Ok(Report::new("bench cluster", 0, results.figures, results.checks))
}

async fn run(args: &Args, rig: &mut Rig) -> Result<()> {
    rig.connect().await?;
    if args.parts.contains(&Part::Gang) {
        gang::run(rig, args.quick_reboot).await?;
    }
    if args.parts.contains(&Part::Backlog) {
        backlog::run(rig, args.waiting).await?;
    }
    if args.parts.contains(&Part::Site) {
        site::run(rig).await?;
    }
    rig.verify().await
}

/// The settings that differ from the defaults, for the case of each figure.
fn conditions(args: &Args) -> String {
    let mut text = String::new();
    if args.heartbeat_ms != Timing::PRODUCTION.heartbeat_ms {
        text += &format!(" heartbeat={}ms", args.heartbeat_ms);
    }
    if let Some(node_lease_ms) = args.node_lease_ms {
        text += &format!(" node-lease={node_lease_ms}ms");
    }
    if args.quick_reboot {
        text += " quick-reboot";
    }
    if args.with_tls {
        text += " tls";
    }
    text
}
