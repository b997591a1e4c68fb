//! `squeue`: lists the jobs that are active or have just finished.

mod fields;
mod table;

use std::time::Duration;

use anyhow::Context as _;
use clap::Parser;
use rowen_api::v1::{Job, ListJobsRequest, ListJobsResponse};
use rowen_terminal::note;

use self::{
    fields::{FIELDS, Get},
    table::Table,
};
use crate::{
    Command, Outcome,
    columns::{Field, Layout},
    jobs::{self, Filter, INVALID_ID, Selector},
    json, print,
    record::{Record, State, records, records_since},
    value::timestamp_line,
    variable,
};

const USUAL: &str = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R";
const LONG: &str = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R";
const START: &str = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R";
const STEPS: &str = "%.15i %.8j %.9P %.8u %.9M %N";
/// The fields that a brief listing cannot provide.
const DETAILED: [&str; 4] = ["Command", "WorkDir", "StdOut", "StdErr"];
/// The letters of the fields that the outline of a job provides.
const OUTLINED: &str = "aADFijKlLMNpPqQrRStTuV";
/// The ID of the option `--jobs`, which may be empty.
pub(crate) const JOBS: &str = "listed_jobs";

/// List jobs.
#[derive(Debug, Parser)]
struct Args {
    /// Select these accounts.
    #[arg(short = 'A', long, alias = "accounts", value_delimiter = ',', env = "SQUEUE_ACCOUNT")]
    account: Vec<String>,
    /// Select these jobs.
    #[arg(id = JOBS, short = 'j', long = "jobs", value_name = "JOBS", num_args = 0..=1)]
    jobs: Vec<String>,
    /// Select your own jobs.
    #[arg(long)]
    me: bool,
    /// Select these job names.
    #[arg(short, long, value_delimiter = ',', env = "SQUEUE_NAMES")]
    name: Vec<String>,
    /// Select the jobs on these nodes.
    #[arg(short = 'w', long, alias = "nodes")]
    nodelist: Option<String>,
    /// Select these partitions.
    #[arg(short, long, alias = "partitions", value_delimiter = ',', env = "SQUEUE_PARTITION")]
    partition: Vec<String>,
    /// Select these QOS names.
    #[arg(short, long, value_delimiter = ',', env = "SQUEUE_QOS")]
    qos: Vec<String>,
    /// Select these states, or `all` [default: PD,R,CG]
    #[arg(short = 't', long, value_delimiter = ',', env = "SQUEUE_STATES")]
    states: Vec<String>,
    /// Select these users.
    #[arg(short, long, alias = "users", value_delimiter = ',', env = "SQUEUE_USERS")]
    user: Vec<String>,
    /// List each array task on its own line.
    #[arg(short = 'r', long)]
    array: bool,
    /// List steps instead of jobs.
    #[arg(short, long, num_args = 0..=1)]
    steps: Option<Vec<String>>,
    /// List pending jobs with their expected start times.
    #[arg(long)]
    start: bool,
    /// Columns by letter, such as "%.18i %j".
    #[arg(short = 'o', long, allow_hyphen_values = true)]
    format: Option<String>,
    /// Columns by name, such as JobID:10,Name.
    #[arg(short = 'O', long = "Format")]
    named_format: Option<String>,
    /// Show more columns.
    #[arg(short, long)]
    long: bool,
    /// Omit the header.
    #[arg(short = 'h', long)]
    noheader: bool,
    /// Sort by these letters; a minus sign reverses the order [default: P,t,-p]
    #[arg(short = 'S', long, allow_hyphen_values = true, env = "SQUEUE_SORT")]
    sort: Option<String>,
    /// Repeat at this interval, in seconds.
    #[arg(short, long)]
    iterate: Option<u64>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Print nothing for an unknown job, instead of failing.
    #[arg(long)]
    only_job_state: bool,
    #[arg(short = 'M', long, alias = "cluster", hide = true)]
    clusters: Option<String>,
    #[arg(short = 'a', long, short_aliases = ['v', 'P'], aliases = ["hide", "local", "noconvert", "priority", "verbose"], hide = true, action = clap::ArgAction::Count)]
    all: u8,
}

pub(crate) async fn run(command: &mut Command) -> Outcome {
    let args: Args = command.parse()?;
    let mut table = Table::new(layout(&args)?, order(&args)?, args.array);
    // As in Slurm, `-j "$job"` with an empty variable selects no job.
    if !args.jobs.is_empty() && args.jobs.iter().all(|list| list.trim().is_empty()) {
        command.say("warning: --jobs is empty, so no job is listed");
        return print(&if args.json { json::queue(&[]) } else { text(&args, &mut table) });
    }
    let filter = filter(&args)?;
    let is_brief = !args.json && table.fields().all(|field| !DETAILED.contains(&field.name));
    let is_recent =
        !filter.ids.is_empty() || filter.states.iter().flatten().any(|state| !state.is_active());
    let is_streamed = is_brief && !is_recent && args.steps.is_none();
    loop {
        let streamed =
            if is_streamed { add_pages(command, &args, &filter, &mut table).await? } else { None };
        let mut jobs = match streamed {
            Some(arrays) => arrays,
            None if is_recent => {
                jobs::recent(&mut command.client, filter.choice(), is_brief).await?
            }
            None => jobs::active(&mut command.client, filter.choice(), is_brief).await?,
        };
        if jobs.is_empty() && filter.ids.len() == 1 && !filter.is_mine && !args.only_job_state {
            note(&format!("slurm_load_jobs error: {INVALID_ID}"));
            return Ok(1);
        }
        if args.steps.is_some() {
            jobs::add_steps(&mut command.client, &mut jobs).await?;
        }
        let since_ms = if is_recent { jobs::recent_since_ms() } else { u64::MAX };
        let rows = rows(&args, &filter, records_since(&jobs, since_ms));
        if args.json {
            print(&json::queue(&rows))?;
        } else {
            table.add(&rows);
            print(&text(&args, &mut table))?;
        }
        let Some(seconds) = args.iterate else { return Ok(0) };
        print("\n")?;
        tokio::time::sleep(Duration::from_secs(seconds.max(1))).await;
    }
}

/// Adds the active jobs to the table as they arrive, which takes much less memory than the whole list. Returns the
/// arrays and their tasks, whose records depend on each other. Returns `None`, and adds nothing, if the stream breaks.
async fn add_pages(
    command: &mut Command,
    args: &Args,
    filter: &Filter,
    table: &mut Table,
) -> anyhow::Result<Option<Vec<Job>>> {
    let outline = table.fields().all(|field| OUTLINED.contains(field.letter));
    let request = ListJobsRequest { outline, ..jobs::active_request(filter.choice(), true) };
    let (mut pages, mut arrays) = (command.client.list_job_pages(request).await?, Vec::new());
    loop {
        match pages.message().await {
            Ok(Some(ListJobsResponse { mut jobs, .. })) => {
                arrays.extend(
                    jobs.extract_if(.., |job| job.array.is_some() || job.task_of.is_some()),
                );
                table.add(&rows(args, filter, records(&jobs)));
            }
            Ok(None) => return Ok(Some(arrays)),
            Err(_) => {
                table.clear();
                return Ok(None);
            }
        }
    }
}

fn rows<'a>(args: &Args, filter: &Filter, records: Vec<Record<'a>>) -> Vec<Record<'a>> {
    let rows = filter.apply(records, Record::state);
    if args.steps.is_some() {
        let steps = rows.iter().flat_map(Record::steps);
        steps.filter(|step| step.state().is_active() && filter.has_step(step)).collect()
    } else if args.array {
        rows.into_iter().flat_map(Record::split).collect()
    } else {
        rows
    }
}

/// Empties the table, and returns its text.
fn text(args: &Args, table: &mut Table) -> String {
    let is_dated = !args.noheader && (args.long || args.iterate.is_some());
    let mut out = is_dated.then(timestamp_line).unwrap_or_default();
    table.drain_into(&mut out, !args.noheader);
    out
}

fn filter(args: &Args) -> anyhow::Result<Filter> {
    let steps = args.steps.as_deref().unwrap_or_default();
    let ids = Selector::parse_for_listing(&[&args.jobs[..], steps].concat())?;
    let states = match &args.states[..] {
        [] if args.json => None,
        [] if args.start => Some(vec![State::Pending]),
        [] => Some(vec![State::Pending, State::Running, State::Completing]),
        names => Some(State::parse(names)?),
    };
    let mut filter = Filter {
        ids,
        states: states.or_else(|| State::parse(&["all".into()]).ok()),
        is_mine: args.me,
        names: args.name.clone(),
        partitions: args.partition.clone(),
        accounts: args.account.clone(),
        qos: args.qos.clone(),
        ..Filter::default()
    };
    filter.set_users(args.user.clone());
    filter.set_nodes(args.nodelist.as_deref())?;
    Ok(filter)
}

fn layout(args: &Args) -> anyhow::Result<Layout<Get>> {
    let preset = [(args.steps.is_some(), STEPS), (args.start, START), (args.long, LONG)]
        .into_iter()
        .find(|(is_set, _)| *is_set);
    let letters = args
        .format
        .clone()
        .or(preset.filter(|_| args.named_format.is_none()).map(|(_, format)| format.to_owned()));
    match (
        letters,
        args.named_format.clone(),
        variable("SQUEUE_FORMAT"),
        variable("SQUEUE_FORMAT2"),
    ) {
        (Some(format), ..) | (None, None, Some(format), _) => Layout::of_letters(&format, FIELDS),
        (None, Some(format), ..) | (None, None, None, Some(format)) => {
            Layout::of_names(&format, FIELDS)
        }
        _ => Layout::of_letters(USUAL, FIELDS),
    }
}

/// Each sort key, and whether it is descending.
fn order(args: &Args) -> anyhow::Result<Vec<(&'static Field<Get>, bool)>> {
    let usual = if args.steps.is_some() {
        "P"
    } else if args.start {
        "S"
    } else {
        "P,t,-p"
    };
    let key = |key: &str| {
        let name = key.trim_start_matches(['+', '-']);
        // IDs sort as numbers.
        let name = if name == "i" { "F" } else { name };
        let field = FIELDS
            .iter()
            .find(|field| name.chars().eq([field.letter]) || field.name.eq_ignore_ascii_case(name));
        Ok((
            field.with_context(|| format!("Invalid sort specification: {key}"))?,
            key.starts_with('-'),
        ))
    };
    args.sort.as_deref().unwrap_or(usual).split(',').map(key).collect()
}
