//! What can be typed after `rowen sim`, and what is done then.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use rowen_client::{Printable, line, note};
use rowen_experiment::{Figure, Report};
use rowen_state::usual_settle_ms;
use rowen_topology::FabricRecord;

use super::read::{jobs_in, published, stem, text, trace};
use crate::bench::{self, KueueArgs};
use crate::sim::{
    Demand, FragPolicy, Kind as FillerKind, Options, Policy, Progress, QueueChange, Stage, Story,
    TraceJob, Unit, VirtualCluster, compare, filler, is_demand, page::page, read_demand,
    read_openb, read_requests, run_back_test, run_frag, run_guarantees, run_harvest, run_jobs,
    run_spans, run_story,
};

/// How files are read that other commands take, too. The command line does that and stands above the laboratory, so it
/// hands its functions over.
#[derive(Clone, Copy, Debug)]
pub struct Readers {
    /// A fabric file, as `rowen fabric set` takes it.
    pub fabric: fn(&str) -> Result<FabricRecord>,
    /// New settings of queues, each line as it would stand after `rowen queue set`.
    pub queues: fn(&Path) -> Result<Vec<QueueChange>>,
}

/// Verbs of `sim`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Replay a trace of gang jobs: waits, completion times, utilisation, spans. With policies: who
    /// goes first, and what that does to completion times.
    Jobs(JobsArgs),
    /// Fill a cluster with jobs of one worker: how many GPUs each policy leaves.
    Frag(FragArgs),
    /// Over how many leafs, racks and spines gangs are spread, beside the rules of Slurm and Kueue.
    Spans(SpansArgs),
    /// Whether a guaranteed part of a cluster is as good as a cluster of one's own.
    Guarantees(GuaranteesArgs),
    /// How much of the GPU time that training leaves idle is served by fillers, beside what could be had
    /// at best.
    Harvest(HarvestArgs),
    /// What a real cluster would have done with other queue settings, from its log.
    Replay(ReplayArgs),
    /// The workload of Kueue's scalability tests through three real replicas, not in virtual time.
    Kueue(Box<KueueArgs>),
}

/// How traces are read.
#[derive(Debug, Args)]
struct TraceArgs {
    /// What the times of a trace count, s or ms. Left out: seconds with the column `submission_time`,
    /// milliseconds with `submit_time`; standard error says which was taken.
    #[arg(long, value_name = "UNIT")]
    times: Option<Unit>,
}

/// How a report is shown.
#[derive(Debug, Args)]
struct ShowArgs {
    /// Print one JSON object instead of a table.
    #[arg(long)]
    json: bool,
    /// Write the report as a page of its own, with plots.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

/// Arguments of `sim jobs`.
#[derive(Debug, Args)]
pub struct JobsArgs {
    /// CSV with the columns `job_id, submission_time, duration, num_gpu`, times in seconds; or with
    /// `submit_time` in the place of the second, times in milliseconds unless --times says otherwise; or a
    /// trace of Gavel's.
    trace: PathBuf,
    /// Nodes of the simulated cluster, in blocks of 16.
    #[arg(long, default_value_t = 8)]
    nodes: u32,
    /// GPUs of each.
    #[arg(long, default_value_t = 8)]
    gpus: u32,
    /// A fabric file in the place of equal nodes.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["nodes", "gpus", "policies"])]
    fabric: Option<String>,
    /// Fill what the jobs leave with one-GPU fillers that get this notice.
    #[arg(long, value_name = "SECONDS")]
    filler_notice: Option<u64>,
    /// Jobs have time limits of so many percent of how long they run; starts are planned by these.
    #[arg(long, value_name = "PERCENT", conflicts_with = "policies", value_parser = clap::value_parser!(u32).range(101..=10_000))]
    time_limits: Option<u32>,
    /// Compare these policies: rowen, rowen-unaware (of run times), srtf, srsf, tiresias-l, themis,
    /// fifo.
    #[arg(long, value_name = "POLICY,…", value_delimiter = ',', conflicts_with = "filler_notice")]
    policies: Vec<Policy>,
    /// What a gang runs longer for each time that it is preempted: checkpoint and restart.
    #[arg(long, value_name = "SECONDS", default_value_t = 0, requires = "policies")]
    preemption_cost: u64,
    /// CSV of published results to print beside: `policy, metric, TRACE…`.
    #[arg(long, value_name = "FILE", requires = "policies")]
    published: Option<PathBuf>,
    #[command(flatten)]
    read: TraceArgs,
    #[command(flatten)]
    show: ShowArgs,
}

/// Arguments of `sim frag`.
#[derive(Debug, Args)]
pub struct FragArgs {
    /// Nodes of the Alibaba GPU trace of 2023: `cpu_milli, memory_mib, gpu, model`.
    nodes: PathBuf,
    /// Its pods, to draw from: `cpu_milli, memory_mib, num_gpu, gpu_milli, gpu_spec`.
    pods: PathBuf,
    /// Who says where pods go.
    #[arg(long, value_delimiter = ',', default_values_t = FragPolicy::ALL, value_name = "POLICY,…")]
    policies: Vec<FragPolicy>,
    /// Runs of each policy, with jobs in other orders.
    #[arg(long, default_value_t = 10, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    seeds: u32,
    #[command(flatten)]
    show: ShowArgs,
}

/// Arguments of `sim spans`.
#[derive(Debug, Args)]
pub struct SpansArgs {
    /// A trace as `sim jobs` reads it.
    trace: PathBuf,
    /// The fabric that it is played on; `rowen fabric import` makes such files of others.
    #[arg(long, value_name = "FILE")]
    fabric: String,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    read: TraceArgs,
    #[command(flatten)]
    show: ShowArgs,
}

/// Arguments of `sim guarantees`.
#[derive(Debug, Args)]
pub struct GuaranteesArgs {
    /// Traces as `sim jobs` reads them, one for each virtual cluster.
    #[arg(required = true)]
    traces: Vec<PathBuf>,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    read: TraceArgs,
    #[command(flatten)]
    show: ShowArgs,
}

/// Arguments of `sim harvest`.
#[derive(Debug, Args)]
pub struct HarvestArgs {
    /// CSV files, one a cluster: a line a minute with `total_gpu_num, running_gpu_num`, as in the Helios
    /// traces, or jobs as `sim jobs` reads them.
    #[arg(required_unless_present = "story")]
    demands: Vec<PathBuf>,
    /// No traces but a tale: 16,384 GPUs that a training run needs for three days of each week, with fillers
    /// and without.
    #[arg(long, conflicts_with_all = ["demands", "warm_up", "settle", "notice"])]
    story: bool,
    /// From an instance's start until it serves; each is played.
    #[arg(long, value_name = "SECONDS,…", value_delimiter = ',', default_values_t = [60, 300, 600], value_parser = clap::value_parser!(u64).range(0..=86_400))]
    warm_up: Vec<u64>,
    /// Instances start only on GPUs that no job has had for so long; each is played. Left out: a fifth of
    /// the warm-up, as in a filler's file.
    #[arg(long, value_name = "SECONDS,…", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(0..=86_400))]
    settle: Vec<u64>,
    /// GPUs of the cluster where the file has jobs, of what they ask for in all but one minute of twenty;
    /// each is played.
    #[arg(long, value_name = "PERCENT,…", value_delimiter = ',', default_values_t = [80, 100, 120], value_parser = clap::value_parser!(u32).range(10..=1_000))]
    size: Vec<u32>,
    /// What an instance is given before it must be gone.
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u64).range(0..=3_600))]
    notice: u64,
    /// Requests to models that the fillers host, again and again, in Azure's CSV format or in Mooncake's JSON
    /// lines: how many of them are served at once.
    #[arg(long, value_name = "FILE", conflicts_with = "story")]
    requests: Vec<PathBuf>,
    #[command(flatten)]
    read: TraceArgs,
    #[command(flatten)]
    show: ShowArgs,
}

/// Arguments of `sim replay`.
#[derive(Debug, Args)]
pub struct ReplayArgs {
    /// Data folder of a stopped replica, or a copy of one; nothing is written to it.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Begin after this entry of the log; the oldest moment that it still reaches, unless said.
    #[arg(long, value_name = "INDEX")]
    from: Option<u64>,
    /// What is changed, a line for each queue, as after `rowen queue set`: `research --weight 3`.
    #[arg(long, value_name = "FILE")]
    policy: PathBuf,
    #[command(flatten)]
    show: ShowArgs,
}

/// How much is asked for.
#[derive(Debug, Args)]
struct LoadArgs {
    /// Jobs come closer together, or further apart, so that on average so many percent of the GPUs are
    /// asked for.
    #[arg(long, value_name = "PERCENT", default_value_t = 80, value_parser = clap::value_parser!(u32).range(1..=200))]
    load: u32,
}

/// Does what was typed. The exit code is 1 where a check of the simulated cluster does not hold.
pub async fn run(verb: Verb, readers: Readers) -> Result<ExitCode> {
    let begun = Instant::now();
    let (report, show) = match verb {
        Verb::Jobs(args) => (jobs(&args, readers)?, args.show),
        Verb::Frag(args) => (frag(&args)?, args.show),
        Verb::Spans(args) => (spans(&args, readers)?, args.show),
        Verb::Guarantees(args) => (guarantees(&args)?, args.show),
        Verb::Harvest(args) => (harvest(&args)?, args.show),
        Verb::Replay(args) => (replay(&args, readers)?, args.show),
        Verb::Kueue(args) => return bench::kueue(*args).await,
    };
    let seconds = begun.elapsed().as_secs_f64();
    line(&Printable::document(&if show.json { report.json() } else { table(&report) }))?;
    if let Some(path) = &show.html {
        std::fs::write(path, page(&report))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    let days = report.played_ms as f64 / 86_400_000.0;
    if days >= 1.0 {
        note(&format!(
            "{days:.1} days played in {seconds:.1} s: {:.0} days a second",
            days / seconds
        ));
    }
    Ok(if report.ok { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Shows a progress bar on standard error while `run` runs, if that is a terminal.
fn with_bar<T>(parts: usize, run: impl FnOnce(Progress<'_>) -> T) -> T {
    let style = ProgressStyle::with_template("{wide_bar} {pos} of {len}, {eta} left");
    let bar = ProgressBar::new(parts as u64).with_style(style.expect("a valid template"));
    let outcome = run(&|more| bar.inc(more));
    bar.finish_and_clear();
    outcome
}

fn jobs(args: &JobsArgs, readers: Readers) -> Result<Report> {
    let trace = trace(&args.trace, args.read.times)?;
    if !args.policies.is_empty() {
        return compared(&trace, args);
    }
    let options = match &args.fabric {
        Some(path) => Options::on((readers.fabric)(path)?),
        None => Options::new(args.nodes, args.gpus)?,
    };
    let options = Options {
        filler: args.filler_notice.map(|seconds| filler(seconds * 1_000)),
        limit_percent: args.time_limits.unwrap_or(0),
        plots: args.show.html.is_some(),
        ..options
    };
    Ok(with_bar(trace.len(), |progress| run_jobs(&trace, &options, progress)))
}

fn frag(args: &FragArgs) -> Result<Report> {
    let openb = read_openb(&text(&args.nodes)?, &text(&args.pods)?)?;
    if openb.left_out > 0 {
        let (file, left_out) = (args.nodes.display(), openb.left_out);
        let all = left_out + openb.machines.len();
        note(&format!("{file}: nodes without GPUs are left out: {left_out} of {all}"));
    }
    let runs = args.policies.len() * args.seeds as usize;
    Ok(with_bar(runs, |progress| run_frag(&openb, &args.policies, args.seeds, progress)))
}

fn spans(args: &SpansArgs, readers: Readers) -> Result<Report> {
    let trace = trace(&args.trace, args.read.times)?;
    let fabric = (readers.fabric)(&args.fabric)?;
    let run = |progress: Progress<'_>| run_spans(&trace, fabric, args.load.load, progress);
    Ok(with_bar(trace.len(), run)?)
}

fn guarantees(args: &GuaranteesArgs) -> Result<Report> {
    let cluster = |(number, path): (usize, &PathBuf)| {
        Ok(VirtualCluster { name: format!("vc-{number}"), jobs: trace(path, args.read.times)? })
    };
    let clusters = (1..).zip(&args.traces).map(cluster).collect::<Result<Vec<_>>>()?;
    let run = |progress: Progress<'_>| run_guarantees(&clusters, args.load.load, progress);
    Ok(with_bar(4 * (clusters.len() + 1), run)) // each alone and all together, by four promises
}

/// The fleet of `sim harvest --story`.
const STORY: Story = Story { nodes: 2_048, weeks: 4 };

fn harvest(args: &HarvestArgs) -> Result<Report> {
    if args.story {
        let days = 3 * 7 * STORY.weeks as usize;
        return Ok(with_bar(days, |progress| run_story(STORY, progress)));
    }
    let demand = |path: &PathBuf| {
        let (name, text) = (&stem(path), text(path)?);
        let said = || path.display().to_string();
        if is_demand(&text) {
            return Ok(vec![read_demand(name, &text).with_context(said)?]);
        }
        let jobs = jobs_in(path, &text, args.read.times)?;
        Ok(args.size.iter().map(|percent| Demand::of_jobs(name, &jobs, *percent)).collect())
    };
    let demands = args.demands.iter().map(demand).collect::<Result<Vec<_>>>()?.concat();
    let requests = |path: &PathBuf| {
        read_requests(&stem(path), &text(path)?).with_context(|| path.display().to_string())
    };
    let requests = args.requests.iter().map(requests).collect::<Result<Vec<_>>>()?;
    let notice_ms = args.notice * 1_000;
    let of_warm_up = |warm_up_s: &u64| {
        let warm_up_ms = warm_up_s * 1_000;
        let settles_ms = if args.settle.is_empty() {
            vec![usual_settle_ms(warm_up_ms)]
        } else {
            args.settle.iter().map(|settle_s| settle_s * 1_000).collect()
        };
        let kind = move |settle_ms| FillerKind { warm_up_ms, settle_ms, notice_ms };
        settles_ms.into_iter().map(kind)
    };
    let kinds: Vec<FillerKind> = args.warm_up.iter().flat_map(of_warm_up).collect();
    let plays = demands.len() * (kinds.len() + 1);
    Ok(with_bar(plays, |progress| run_harvest(&demands, &kinds, &requests, progress)))
}

fn compared(trace: &[TraceJob], args: &JobsArgs) -> Result<Report> {
    let preemption_ms = args.preemption_cost * 1_000;
    let stage = Stage { nodes: args.nodes, gpus: args.gpus, preemption_ms };
    let published = args.published.as_deref().map(|path| published(path, &args.trace));
    let published = published.transpose()?.unwrap_or_default();
    let run = |progress: Progress<'_>| compare(trace, stage, &args.policies, &published, progress);
    Ok(with_bar(args.policies.len(), run)?)
}

fn replay(args: &ReplayArgs, readers: Readers) -> Result<Report> {
    let changes = (readers.queues)(&args.policy)?;
    let recorded = rowen_server::recorded(&args.data, args.from)?;
    run_back_test(&recorded.begin, &recorded.entries, &changes)
        .with_context(|| args.policy.display().to_string())
}

fn table(report: &Report) -> String {
    let figures = report.figures.iter().map(|figure| {
        let beside = figure.peer.as_ref().zip(figure.peer_value);
        let beside = beside.map_or(String::new(), |(peer, value)| format!(" ({peer}: {value:.3})"));
        let Figure { name, value, unit, case, .. } = figure;
        format!("{name:<24} {value:>14.3} {unit:<6} {case}{beside}")
    });
    let hash =
        std::iter::once(format!("state hash {}", report.state_hash.as_deref().unwrap_or_default()));
    figures.chain(hash).collect::<Vec<_>>().join("\n")
}
