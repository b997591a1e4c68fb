//! Defines the columns of job lists, and formats them as a table or as CSV with plain numbers.

use clap::ValueEnum;
use rowen_terminal::Printable;
use rowen_views::JobView;

use super::csv::{harmless, lines};
use super::job::{label, time_ms, where_or_why, whose, workers};
use super::job_control::usage_cells;
use super::style::Style;
use super::table::{Value, columns, number, state, word};
use super::words::{self, count, span};
use crate::moment;
use Column::*;

/// A column of `queue` or `job history`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Column {
    Id,
    Name,
    User,
    Queue,
    Tenant,
    Priority,
    State,
    Exit,
    Gang,
    Gpus,
    Level,
    Attempt,
    Submitted,
    Ended,
    Time,
    Used,
    Cpu,
    Memory,
    GpuLoad,
    GpuMemory,
    Nodes,
    Reason,
    Team,
}

/// `job list`, as squeue has it: where a job runs, or why it does not.
pub(crate) fn list(jobs: &[JobView], asked: &[Column], now_ms: u64, style: Style) -> Printable {
    if jobs.is_empty() {
        return "No jobs.".into();
    }
    let shown = match asked {
        [] if style.wide => &[
            Id, Name, Queue, Tenant, User, Priority, State, Gang, Gpus, Level, Attempt, Submitted,
            Used, Time, Nodes,
        ][..],
        // The user stands behind the columns that scripts have counted since the first release.
        [] => &[Id, Name, Queue, State, Gang, Time, User, Nodes],
        asked => asked,
    };
    let has_teams =
        asked.is_empty() && style.wide && jobs.iter().any(|job| job.spec.team.is_some());
    let with_team = |column: &Column| {
        [*column].into_iter().chain((has_teams && *column == Tenant).then_some(Team))
    };
    table(jobs, &Vec::from_iter(shown.iter().flat_map(with_team)), Column::title, now_ms, style)
}

/// `job history`.
pub(crate) fn history(jobs: &[JobView], asked: &[Column], colour: bool) -> Printable {
    if jobs.is_empty() {
        return "No jobs ended in that period.".into();
    }
    let usual = [
        Id, Name, User, Queue, State, Exit, Submitted, Ended, Attempt, Gpus, Used, Cpu, Memory,
        GpuLoad, GpuMemory,
    ];
    let title =
        |column: Column| if column == Attempt { "STARTS".to_owned() } else { column.title() };
    let table = table(
        jobs,
        if asked.is_empty() { &usual } else { asked },
        title,
        0,
        Style { wide: true, colour },
    );
    let used = words::gpu_time(jobs.iter().map(|job| job.gpu_ms).sum());
    Printable::lines([table, format!("{} used {used}", count(jobs.len() as u64, "job")).into()])
}

/// Either list with `-o csv`. It has all columns unless some are asked for.
pub(crate) fn csv(jobs: &[JobView], asked: &[Column], now_ms: u64) -> Printable {
    let shown = if asked.is_empty() { Column::value_variants() } else { asked };
    let header: Vec<String> = shown.iter().map(|column| column.key()).collect();
    let row =
        |job| shown.iter().map(|column| column.plain(job, now_ms).unwrap_or_default()).collect();
    lines(&header, jobs.iter().map(row))
}

fn table(
    jobs: &[JobView],
    shown: &[Column],
    title: fn(Column) -> String,
    now_ms: u64,
    style: Style,
) -> Printable {
    let header: Vec<String> = shown.iter().copied().map(title).collect();
    let header: Vec<&str> = header.iter().map(String::as_str).collect();
    let row = |job| shown.iter().map(|column| column.cell(job, now_ms, style.wide)).collect();
    columns(&header, jobs.iter().map(row).collect(), style.colour)
}

impl Column {
    /// Whether it shows what was measured on the nodes.
    pub(crate) fn is_usage(self) -> bool {
        matches!(self, Cpu | Memory | GpuLoad | GpuMemory)
    }

    fn name(self) -> String {
        self.to_possible_value().expect("no column is hidden").get_name().to_owned()
    }

    fn title(self) -> String {
        match self {
            Priority => "PRIO".to_owned(),
            Nodes => "NODES (REASON)".to_owned(),
            _ => self.name().to_uppercase(),
        }
    }

    /// Its name in CSV, with the unit.
    fn key(self) -> String {
        let unit = match self {
            Time | Cpu => "_ms",
            Used => "_gpu_ms",
            Memory | GpuMemory => "_mib",
            GpuLoad => "_percent",
            _ => "",
        };
        self.name().replace('-', "_") + unit
    }

    fn cell(self, job: &JobView, now_ms: u64, wide: bool) -> Value {
        let spec = &job.spec;
        let used = |at: usize| number(&usage_cells(job.usage.as_ref())[at]);
        match self {
            Id => number(label(job)),
            Name => word(&spec.name),
            User => word(whose(job)),
            Queue => word(&spec.queue),
            Tenant => word(&spec.tenant),
            Team => word(spec.team.as_deref().unwrap_or("-")),
            Priority => number(spec.priority),
            State => state(job.state),
            Exit => number(job.exit_code.map_or_else(|| "-".to_owned(), |code| code.to_string())),
            Gang if !spec.roles.is_empty() => number(words::count(spec.roles.len() as u64, "role")),
            Gang => number(format!("{}×{}", workers(job), words::gpus(spec.resources.milli()))),
            Gpus => number(words::gpus(spec.milli())),
            Level => word(spec.required_level.as_deref().unwrap_or("-")),
            Attempt => number(job.attempt),
            Submitted => word(moment::both(job.submitted_unix_ms)),
            Ended => word(job.ended_unix_ms.map_or_else(|| "-".to_owned(), moment::both)),
            Time => number(span(time_ms(job, now_ms))),
            Used => number(words::gpu_time(job.gpu_ms)),
            Cpu => used(0),
            Memory => used(1),
            GpuLoad => used(2),
            GpuMemory => used(3),
            Nodes => word(where_or_why(job, wide)),
            Reason => {
                word(moment::in_sentence(job.reason.as_deref().unwrap_or("-"), &moment::own_zone()))
            }
        }
    }

    /// Its value in CSV. `None`: the job has none.
    fn plain(self, job: &JobView, now_ms: u64) -> Option<String> {
        let usage = job.usage.as_ref();
        Some(match self {
            Submitted => words::time(job.submitted_unix_ms).to_string(),
            Ended => words::time(job.ended_unix_ms?).to_string(),
            Time => time_ms(job, now_ms).to_string(),
            Used => job.gpu_ms.to_string(),
            Cpu => usage?.cpu_ms.to_string(),
            Memory => usage?.peak_memory_mib.to_string(),
            GpuLoad => usage?.gpu_load_percent?.to_string(),
            GpuMemory => usage?.peak_gpu_memory_mib?.to_string(),
            Nodes => harmless(words::host_list(&job.nodes)),
            _ => {
                let (Value::Word(text) | Value::State(text) | Value::Number(text)) =
                    self.cell(job, now_ms, true);
                (text != "-").then(|| harmless(text))?
            }
        })
    }
}
