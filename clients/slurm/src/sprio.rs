//! `sprio`: lists the priorities of the jobs that are ready to start.
//!
//! A priority in Rowen is not a weighted sum, so Slurm's factors are all 0.

use clap::Parser;

use crate::{
    CLUSTER, Command, Outcome,
    columns::{Field, Layout},
    jobs::{self, Filter, Selector},
    print,
    record::{Record, State, records},
    value::Value,
    variable,
};

type Get = fn(&Record<'_>) -> Value;

const USUAL: &str = "%.15i %9r %.10Y %.10S";
const WITH_USER: &str = "%.15i %9r %.8u %.10Y %.10S";
const LONG: &str =
    "%.15i %9r %.8u %.8o %.10Y %.10S %.10A %.10B %.10F %.10J %.10P %.10n %.10Q %.11N %.20T";
const WEIGHTS: &str = "Priorities have no weighted factors. Queues are ordered by guarantee and fair share, and the jobs of a \
    queue by priority,\nthen by their user's recent usage, and then by age. See `rowen queue list` and `rowen why JOB`.\n";

const fn field(letter: char, title: &'static str, get: Get) -> Field<Get> {
    Field { letter, name: title, title, get }
}

#[rustfmt::skip]
static FIELDS: [Field<Get>; 24] = [
    field('c', "CLUSTER", |_| CLUSTER.into()),
    field('i', "JOBID", |job| job.id().into()),
    field('n', "QOSNAME", |job| job.qos().into()),
    field('N', "NICE", |job| Value::or(job.attribute("nice"), "0")),
    field('o', "ACCOUNT", |job| job.account().into()),
    field('r', "PARTITION", |job| job.spec.queue.as_str().into()),
    field('u', "USER", |job| job.user().into()),
    field('y', "PRIORITY", |job| Value::count(job.spec.priority)),
    field('Y', "PRIORITY", |job| Value::count(job.spec.priority)),
    field('S', "SITE", zero),
    field('a', "AGE", zero), field('A', "AGE", zero),
    field('b', "ASSOC", zero), field('B', "ASSOC", zero),
    field('f', "FAIRSHARE", zero), field('F', "FAIRSHARE", zero),
    field('j', "JOBSIZE", zero), field('J', "JOBSIZE", zero),
    field('p', "PARTITION", zero), field('P', "PARTITION", zero),
    field('q', "QOS", zero), field('Q', "QOS", zero),
    field('t', "TRES", |_| "".into()), field('T', "TRES", |_| "".into()),
];

/// List the priorities of the pending jobs that are ready to start.
#[derive(Debug, Parser)]
struct Args {
    /// Select these jobs.
    #[arg(short, long)]
    jobs: Vec<String>,
    /// Select these partitions.
    #[arg(short, long, value_delimiter = ',')]
    partition: Vec<String>,
    /// Select these users.
    #[arg(short, long, alias = "users", value_delimiter = ',')]
    user: Vec<String>,
    /// Columns, such as "%.15i %.10Y".
    #[arg(short = 'o', long)]
    format: Option<String>,
    /// Sort by these format letters; a minus sign reverses the order.
    #[arg(short = 'S', long, value_delimiter = ',', allow_hyphen_values = true)]
    sort: Vec<String>,
    /// Show more columns.
    #[arg(short, long)]
    long: bool,
    /// Omit the header.
    #[arg(short = 'h', long)]
    noheader: bool,
    /// Explain how jobs are ordered.
    #[arg(short, long)]
    weights: bool,
    #[arg(short = 'M', long, alias = "cluster", hide = true)]
    clusters: Option<String>,
    #[arg(short, long, short_alias = 'v', aliases = ["local", "verbose"], hide = true, action = clap::ArgAction::Count)]
    norm: u8,
}

pub(crate) async fn run(command: &mut Command) -> Outcome {
    let args: Args = command.parse()?;
    if args.weights {
        return print(WEIGHTS);
    }
    let usual = if args.user.is_empty() { USUAL } else { WITH_USER };
    let format = args.format.or_else(|| variable("SPRIO_FORMAT"));
    let layout = Layout::of_letters(
        format.as_deref().unwrap_or(if args.long { LONG } else { usual }),
        &FIELDS,
    )?;
    let mut filter = Filter {
        ids: Selector::parse(&args.jobs)?,
        partitions: args.partition,
        states: Some(vec![State::Pending]),
        ..Filter::default()
    };
    filter.set_users(args.user);
    let jobs = jobs::active(&mut command.client, filter.choice(), true).await?;
    let mut rows = filter.apply(records(&jobs), Record::state);
    rows.retain(|job| job.eligible_ms() > 0 && job.reason() != "BeginTime");
    anyhow::ensure!(
        !rows.is_empty() || filter.ids.is_empty(),
        "Unable to find jobs matching user/id(s) specified"
    );
    for key in args.sort.iter().rev().filter(|key| !key.is_empty()) {
        let letter = key.trim_start_matches(['+', '-']);
        let field = FIELDS.iter().find(|field| letter.chars().eq([field.letter]));
        let get = field.ok_or_else(|| anyhow::anyhow!("Invalid sort specification: {key}"))?.get;
        let order = |a: &Record<'_>, b: &Record<'_>| {
            if letter == "i" { a.job.id.cmp(&b.job.id) } else { get(a).cmp(&get(b)) }
        };
        rows.sort_by(|a, b| if key.starts_with('-') { order(b, a) } else { order(a, b) });
    }
    let mut out = String::new();
    if !args.noheader {
        layout.header(&mut out);
    }
    rows.iter().for_each(|job| layout.row(&mut out, |field| (field.get)(job)));
    print(&out)
}

fn zero(_: &Record<'_>) -> Value {
    Value::Number(0)
}
