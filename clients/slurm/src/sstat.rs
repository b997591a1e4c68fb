//! `sstat`: shows the resource usage of running steps.

use std::sync::LazyLock;

use clap::Parser;

use crate::{
    Command, Outcome,
    columns::{Named, Report, Style},
    jobs::{self, Filter, Selector},
    print,
    record::{Part, Record, State, records},
    sacct::fields::{self, Get},
};

/// The fields of `sacct`, and the one that only `sstat` has.
static FIELDS: LazyLock<Vec<Named<Get>>> =
    LazyLock::new(|| [fields::FIELDS, &[("Pids", 20, fields::none as Get)]].concat());

const USUAL: &str = "JobID,MaxRSS,MaxRSSNode,MaxRSSTask,AveRSS,MinCPU,MinCPUNode,MinCPUTask,AveCPU,NTasks,TRESUsageInTot%30";

/// Show the CPU time and memory of running steps.
#[derive(Debug, Parser)]
struct Args {
    /// Jobs or steps, such as 12, 12.0 or 12.batch. A job selects its first running step.
    #[arg(short, long, required_unless_present_any = ["ids", "helpformat"])]
    jobs: Vec<String>,
    /// The same as --jobs.
    ids: Vec<String>,
    /// Show all running steps of a job, including its script.
    #[arg(short, long)]
    allsteps: bool,
    /// Columns, such as JobID,MaxRSS%20.
    #[arg(short = 'o', long, alias = "fields")]
    format: Vec<String>,
    /// List the names of all columns.
    #[arg(short = 'e', long)]
    helpformat: bool,
    #[command(flatten)]
    style: Style,
    #[arg(short, long, alias = "noconvert", hide = true, action = clap::ArgAction::Count)]
    verbose: u8,
}

pub(crate) async fn run(command: &mut Command) -> Outcome {
    let args: Args = command.parse()?;
    if args.helpformat {
        return print(&FIELDS.iter().map(|field| format!("{}\n", field.0)).collect::<String>());
    }
    let format = if args.format.is_empty() { USUAL.to_owned() } else { args.format.join(",") };
    let report = Report::new(&format, &FIELDS[..])?;
    let ids = Selector::parse(&[args.jobs, args.ids].concat())?;
    let all = Filter { ids, ..Filter::default() };
    let mut jobs = jobs::active(&mut command.client, all.choice(), true).await?;
    jobs::add_usage(&mut command.client, &mut jobs).await?;
    let mut rows = Vec::new();
    for id in all.ids {
        let (job, is_all) = (id.job, args.allsteps || id.step.is_some());
        let filter = Filter { ids: vec![id], ..Filter::default() };
        let before = rows.len();
        for record in filter.apply(records(&jobs), Record::state) {
            let mut steps = record.steps();
            steps.retain(|step| {
                matches!(step.state(), State::Running | State::Completing) && filter.has_step(step)
            });
            if !is_all {
                // The script is shown only if it has no step.
                steps.sort_by_key(|step| matches!(step.part, Part::Script));
                steps.truncate(1);
            }
            rows.extend(steps);
        }
        if rows.len() == before {
            command.say(&format!("error: no steps running for job {job}"));
        }
    }
    print(&report.text(&args.style, rows, |get, row| get(row)))
}
