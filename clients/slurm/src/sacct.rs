//! `sacct`: lists active and finished jobs with their steps.

mod attempts;
pub(crate) mod fields;
mod usage;

use std::collections::BTreeMap;

use clap::Parser;
use rowen_api::v1::{Job, ListEndedJobsRequest};
use rowen_spec::sbatch::moment;

use self::fields::FIELDS;
use crate::{
    Command, Outcome,
    columns::{Report, Style},
    jobs::{self, Filter, Selector},
    json, print,
    record::{Record, State, records_since},
    value::Value,
    variable,
};

const USUAL: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";
const BRIEF: &str = "JobID,State,ExitCode";
const LONG: &str = "JobID,JobIDRaw,JobName,Partition,MaxRSS,NTasks,AllocCPUS,Elapsed,State,ExitCode,ReqMem,ReqTRES,AllocTRES";

/// List accounting records.
#[derive(Debug, Parser)]
struct Args {
    /// Select these accounts.
    #[arg(short = 'A', long, value_delimiter = ',')]
    accounts: Vec<String>,
    /// Select the jobs of all users.
    #[arg(short, long)]
    allusers: bool,
    /// Select these jobs or steps.
    #[arg(short, long)]
    jobs: Vec<String>,
    /// Select these job names.
    #[arg(long, value_delimiter = ',')]
    name: Vec<String>,
    /// Select the jobs on these nodes.
    #[arg(short = 'N', long)]
    nodelist: Option<String>,
    /// Select these partitions.
    #[arg(short = 'r', long, value_delimiter = ',')]
    partition: Vec<String>,
    /// Select these QOS names.
    #[arg(short, long, value_delimiter = ',')]
    qos: Vec<String>,
    /// Select these states.
    #[arg(short, long, value_delimiter = ',')]
    state: Vec<String>,
    /// Select these users [default: you]
    #[arg(short, long, alias = "uid", value_delimiter = ',')]
    user: Vec<String>,
    /// Select the jobs that were active after this time [default: midnight, or any time with --jobs]
    #[arg(short = 'S', long)]
    starttime: Option<String>,
    /// Select the jobs that were active before this time [default: now]
    #[arg(short = 'E', long)]
    endtime: Option<String>,
    /// Also list the earlier attempts of requeued jobs.
    #[arg(short = 'D', long)]
    duplicates: bool,
    /// Omit steps.
    #[arg(short = 'X', long)]
    allocations: bool,
    /// List each array task on its own line.
    #[arg(long)]
    array: bool,
    /// Columns, such as JobID,State%20.
    #[arg(short = 'o', long, alias = "fields")]
    format: Vec<String>,
    /// Show only the ID, state and exit code.
    #[arg(short, long)]
    brief: bool,
    /// Show more columns.
    #[arg(short, long)]
    long: bool,
    /// List the names of all columns.
    #[arg(short = 'e', long)]
    helpformat: bool,
    /// Unit for amounts of memory.
    #[arg(long, ignore_case = true, value_parser = ["K", "M", "G", "T", "P"])]
    units: Option<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    style: Style,
    #[arg(short = 'M', long, alias = "cluster", hide = true)]
    clusters: Option<String>,
    #[arg(short = 'L', long, short_alias = 'v', aliases = ["local", "noconvert", "verbose"], hide = true, action = clap::ArgAction::Count)]
    allclusters: u8,
}

pub(crate) async fn run(command: &mut Command) -> Outcome {
    let args: Args = command.parse()?;
    if args.helpformat {
        return print(&(field_names().join("\n") + "\n"));
    }
    let (report, filter) = (Report::new(&format(&args), FIELDS)?, filter(&args)?);
    let now = jiff::ZonedDateTime::now();
    let usual_start = if filter.ids.is_empty() { "today" } else { "1970-01-01" };
    let start_ms = moment(args.starttime.as_deref().unwrap_or(usual_start), &now, true)
        .map_err(anyhow::Error::msg)?;
    let end_ms =
        args.endtime.as_deref().filter(|text| *text != "now").map(|text| moment(text, &now, true));
    let end_ms = end_ms.transpose().map_err(anyhow::Error::msg)?.unwrap_or(u64::MAX);
    // A job's CPU time in the kernel is the sum over its steps.
    let needs_steps = report.has("SystemCPU") || report.has("UserCPU");
    let jobs = fetch(command, &filter, start_ms, !args.allocations || needs_steps).await?;
    let earlier = if args.duplicates {
        attempts::earlier(command, &jobs, start_ms).await?
    } else {
        Vec::new()
    };
    let mut all: Vec<_> = earlier.iter().filter_map(Record::new).collect();
    all.extend(records_since(&jobs, start_ms));
    all.retain(|record| record.job.submitted_ms <= end_ms);
    let mut all = filter.apply(all, Record::accounted_state);
    all.sort_by_key(|record| {
        (record.array_id(), record.tasks.is_some(), record.job.task_of.map(|task| task.index))
    });
    if args.json {
        return print(&json::accounting(&all));
    }
    let mut rows = Vec::new();
    for record in
        all.into_iter().flat_map(|record| if args.array { record.split() } else { vec![record] })
    {
        let steps = if args.allocations { Vec::new() } else { record.steps() };
        let steps: Vec<_> = steps.into_iter().filter(|step| filter.has_step(step)).collect();
        // An ID that names a step selects nothing else.
        let is_whole = |id: &Selector| {
            id.step.is_none() && [record.job.id, record.array_id()].contains(&id.job)
        };
        let shows_job = filter.ids.is_empty() || filter.ids.iter().any(is_whole);
        rows.extend(shows_job.then_some(record).into_iter().chain(steps));
    }
    print(&report.text(&args.style, rows, |get, row| in_units(get(row), args.units.as_deref())))
}

fn field_names() -> Vec<&'static str> {
    let mut names: Vec<_> = FIELDS.iter().map(|field| field.0).collect();
    names.sort_by_cached_key(|name| name.to_ascii_lowercase());
    names
}

/// Converts an amount of memory for `--units`, and leaves other values unchanged.
fn in_units(value: Value, unit: Option<&str>) -> Value {
    let (kib, unit) = match (&value, unit) {
        (Value::Kib(kib @ 1..), Some(unit)) => (*kib, unit.to_ascii_uppercase()),
        (Value::Memory(mib @ 1..), Some(unit)) => (mib * 1_024, unit.to_ascii_uppercase()),
        _ => return value,
    };
    let size = 1_u64 << (10 * "KMGTP".find(&unit).unwrap_or(0));
    let decimals = if kib.is_multiple_of(size) { 0 } else { 2 };
    format!("{:.decimals$}{unit}", kib as f64 / size as f64).into()
}

fn format(args: &Args) -> String {
    let presets =
        [(args.brief, BRIEF), (args.long, LONG)].into_iter().filter(|(is_set, _)| *is_set);
    let parts: Vec<&str> =
        presets.map(|(_, format)| format).chain(args.format.iter().map(String::as_str)).collect();
    match &parts[..] {
        [] => variable("SACCT_FORMAT").unwrap_or_else(|| USUAL.to_owned()),
        [all] if all.eq_ignore_ascii_case("all") => field_names().join(","),
        parts => parts.join(","),
    }
}

fn filter(args: &Args) -> anyhow::Result<Filter> {
    let ids = Selector::parse_for_listing(&args.jobs)?;
    let sees_all = args.allusers
        || !ids.is_empty()
        || !args.user.is_empty()
        || nix::unistd::getuid().is_root();
    let mut filter = Filter {
        ids,
        is_mine: !sees_all,
        states: (!args.state.is_empty()).then(|| State::parse(&args.state)).transpose()?,
        names: args.name.clone(),
        partitions: args.partition.clone(),
        accounts: args.accounts.clone(),
        qos: args.qos.clone(),
        ..Filter::default()
    };
    filter.set_users(args.user.clone());
    filter.set_nodes(args.nodelist.as_deref())?;
    Ok(filter)
}

/// Lists the active jobs first, so that a job that finishes in between is not missed.
pub(crate) async fn fetch(
    command: &mut Command,
    filter: &Filter,
    start_ms: u64,
    has_steps: bool,
) -> anyhow::Result<Vec<Job>> {
    let client = &mut command.client;
    let mut active = jobs::active(client, filter.choice(), false).await?;
    if has_steps {
        jobs::add_steps(client, &mut active).await?;
    }
    let request =
        ListEndedJobsRequest { steps: has_steps, ..jobs::tasks_since(start_ms, filter.choice()) };
    let tasks = jobs::finished(client, request.clone()).await?;
    let mut arrays =
        jobs::finished(client, ListEndedJobsRequest { tasks: false, steps: false, ..request })
            .await?;
    arrays.retain(|job| job.array.is_some());
    let by_id: BTreeMap<u64, Job> =
        active.into_iter().chain(tasks).chain(arrays).map(|job| (job.id, job)).collect();
    Ok(by_id.into_values().collect())
}
