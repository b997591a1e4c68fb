//! `rowen sim sacct`: replays a site's accounting export on the production planner, and compares the result with the
//! recorded schedule.
//!
//! The jobs are simulated four times: alone, with fillers on the idle GPUs, with spot leases of the idle nodes, and with
//! small jobs that save a checkpoint on notice. Guest mode is predicted from the recorded schedule instead.

mod backlog;
mod charts;
mod checkpoints;
mod cluster;
mod guest_mode;
mod limits;
mod numbers;
mod page;
mod period;
mod replay;
mod study;
mod summary;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use rowen_experiment::Report;
use rowen_topology::FabricRecord;

use self::{cluster::Cluster, limits::SiteLimits, period::Period, replay::Settings, study::Study};
use super::{
    Progress,
    guests::GRACE_S,
    jobs::Options,
    read::unpacked,
    trace::{Accounting, EXPORT_COMMAND, read_accounting},
};

/// The page that is written if neither `--html` nor `--json` is given.
const DEFAULT_PAGE: &str = "rowen-report.html";

/// Arguments of `sim sacct`.
#[derive(Debug, Args)]
pub struct SacctArgs {
    /// Output of `sacct` or `rowen job history --tasks -o csv`, or `-` for standard input.
    file: PathBuf,
    /// Number of identical nodes to simulate [default: inferred from the export]
    #[arg(long, value_name = "N")]
    nodes: Option<u32>,
    /// Number of GPUs per node, with --nodes [default: the most that a job used on one node]
    #[arg(long, value_name = "N", requires = "nodes")]
    gpus: Option<u32>,
    /// Fabric file to simulate, for example from `rowen import slurm --to`.
    #[arg(long, value_name = "FILE", conflicts_with = "nodes")]
    fabric: Option<String>,
    /// Apply the limits of the partitions in this slurm.conf, as `rowen import slurm` converts them.
    #[arg(long, value_name = "FILE")]
    slurm_conf: Option<PathBuf>,
    /// Also apply the limits of the accounts, users and QOS in this file from `sacctmgr dump`.
    #[arg(long, value_name = "FILE", requires = "slurm_conf")]
    sacctmgr_dump: Option<PathBuf>,
    /// Revenue per GPU-hour in which a filler serves requests.
    #[arg(long, value_name = "DOLLARS", default_value = "1.39", value_parser = price)]
    filler_price: u64,
    /// Price per GPU-hour of a spot lease.
    #[arg(long, value_name = "DOLLARS", default_value = "1.39", value_parser = price)]
    lease_price: u64,
    /// Time from the start of a filler instance until it serves requests.
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = rowen_spec::seconds_up_to(3_600))]
    warm_up: u64,
    /// Grace time of the Slurm partition for guests, which is the longest that a job waits for a guest.
    #[arg(long, value_name = "SECONDS", default_value_t = GRACE_S, value_parser = rowen_spec::seconds_up_to(3_600))]
    guest_grace: u64,
    /// Size up to which jobs save a checkpoint on notice, in the scenario that estimates the gain from that
    /// [default: an eighth of the nodes, from one to eight]
    #[arg(long, value_name = "GPUS", value_parser = clap::value_parser!(u32).range(1..))]
    checkpoint_on_notice_gpus: Option<u32>,
    /// Print one JSON object instead of a summary.
    #[arg(long)]
    pub(super) json: bool,
    /// File to write the report page to [default: rowen-report.html, or none with --json]
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

fn price(text: &str) -> Result<u64, String> {
    match rowen_spec::dollars(text)? {
        micros @ 10_000..=1_000_000_000 => Ok(micros),
        _ => Err("use a price from 0.01 to 1000".to_owned()),
    }
}

/// A parsed export with the cluster to replay it on.
pub(super) struct Input {
    accounting: Accounting,
    period: Period,
    cluster: Cluster,
    limits: Option<SiteLimits>,
}

impl Input {
    pub(super) fn read(
        args: &SacctArgs,
        read_fabric: fn(&str) -> Result<FabricRecord>,
    ) -> Result<Input> {
        let text = unpacked(&args.file)?;
        let name = || args.file.display().to_string();
        let accounting = read_accounting(&text).with_context(name)?;
        ensure!(
            accounting.has_starts,
            "{}: the recorded waits require the column Start; export with `{EXPORT_COMMAND}`",
            name()
        );
        let period = Period::of(&accounting.runs).with_context(name)?;
        let cluster = match (&args.fabric, args.nodes) {
            (Some(path), _) => Cluster::given(read_fabric(path)?),
            (None, Some(nodes)) => {
                let gpus = args.gpus.unwrap_or_else(|| cluster::node_gpus(&accounting.runs));
                Cluster::given(Options::new(nodes, gpus)?.fabric)
            }
            (None, None) => Cluster::infer(&accounting.runs).with_context(name)?,
        };
        let limits = args
            .slurm_conf
            .as_deref()
            .map(|conf| SiteLimits::read(conf, args.sacctmgr_dump.as_deref()))
            .transpose()?;
        ensure!(
            args.sacctmgr_dump.is_none()
                || accounting
                    .runs
                    .iter()
                    .any(|run| !run.account.is_empty() && !run.user.is_empty()),
            "{}: the limits of accounts require the columns Account and User; export with `{EXPORT_COMMAND}`",
            name()
        );
        Ok(Input { accounting, period, cluster, limits })
    }

    /// The number of steps that a replay reports as its progress: one for each run in each scenario.
    pub(super) fn progress_steps(&self) -> usize {
        replay::Scenario::ALL.len() * self.accounting.runs.len()
    }

    /// Runs the simulations and writes the page. Returns the report and its summary for a terminal.
    pub(super) fn run(&self, args: &SacctArgs, progress: Progress<'_>) -> Result<(Report, String)> {
        let settings = Settings {
            filler_price_micros: args.filler_price,
            lease_price_micros: args.lease_price,
            warm_up_ms: args.warm_up * 1_000,
            guest_grace_ms: args.guest_grace * 1_000,
            small_gpus: args
                .checkpoint_on_notice_gpus
                .unwrap_or_else(|| checkpoints::small_gpus(&self.cluster)),
        };
        let site = (&self.cluster, self.limits.as_ref());
        let study = Study::run(&self.accounting, self.period, site, settings, progress)?;
        let mut text = summary::text(&study);
        let default = (!args.json).then_some(Path::new(DEFAULT_PAGE));
        if let Some(path) = args.html.as_deref().or(default) {
            let name = args.file.file_name().unwrap_or_default().to_string_lossy();
            std::fs::write(path, page::page(&study, &name)).with_context(|| {
                format!("cannot write {}; choose another file with --html", path.display())
            })?;
            text += &format!("\n\nSee {} for charts and assumptions.", path.display());
        }
        Ok((summary::report(&study), text))
    }
}
