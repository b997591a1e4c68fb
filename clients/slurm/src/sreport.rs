//! `sreport cluster utilization`: divides the cluster's CPU or GPU time in a period into allocated, down and idle time.
//!
//! The cluster stores no time series, so the allocated time comes from the records of jobs.

use std::ops::Range;

use anyhow::{Context as _, bail, ensure};
use clap::Parser;
use rowen_api::v1::{GetStatusRequest, Job};
use rowen_spec::sbatch::moment;

use crate::{
    CLUSTER, Command, Outcome,
    columns::{Named, Report, Style},
    jobs::Filter,
    print,
    record::Record,
    sacct,
    value::Value,
};

/// Report the utilization of the cluster.
#[derive(Debug, Parser)]
#[command(
    after_help = "Example:\n  sreport -T gres/gpu -t hours cluster utilization start=2026-12-01 end=now"
)]
struct Args {
    /// `cluster utilization`, and optionally `start=TIME`, `end=TIME` and `format=COLUMNS` [default period: yesterday]
    #[arg(required = true, value_name = "REPORT")]
    words: Vec<String>,
    /// Unit: seconds, minutes, hours, percent, secper, minper or hourper.
    #[arg(short = 't', default_value = "minutes")]
    time_format: String,
    /// Resources: cpu, gres/gpu or all [default: cpu]
    #[arg(short = 'T', long, value_delimiter = ',')]
    tres: Vec<String>,
    #[command(flatten)]
    style: Style,
    #[arg(short = 'M', long, alias = "cluster", hide = true)]
    clusters: Option<String>,
    #[arg(short, long, short_aliases = ['Q', 'v'], aliases = ["local", "quiet", "verbose"], hide = true, action = clap::ArgAction::Count)]
    all_clusters: u8,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Tres {
    Cpu,
    Gpu,
}

/// One resource. The times are in CPU-milliseconds or GPU-milliseconds.
struct Row {
    tres: Tres,
    allocated_ms: u64,
    down_ms: u64,
    reported_ms: u64,
    unit: Unit,
}

/// The name and the length of a unit of time, and whether percentages are shown.
type Unit = (&'static str, Option<u64>, bool);
type Get = fn(&Row) -> Value;

#[rustfmt::skip]
const UNITS: [(&str, Unit); 7] = [
    ("seconds", ("Seconds", Some(1_000), false)),
    ("minutes", ("Minutes", Some(60_000), false)),
    ("hours", ("Hours", Some(3_600_000), false)),
    ("percent", ("Percentage of Total", None, true)),
    ("secper", ("Seconds/Percentage of Total", Some(1_000), true)),
    ("minper", ("Minutes/Percentage of Total", Some(60_000), true)),
    ("hourper", ("Hours/Percentage of Total", Some(3_600_000), true)),
];

const FIELDS: &[Named<Get>] = &[
    ("Cluster", 9, |_| CLUSTER.into()),
    ("TRES Name", 14, |row| if row.tres == Tres::Cpu { "cpu" } else { "gres/gpu" }.into()),
    ("Allocated", 20, |row| row.time(row.allocated_ms)),
    ("Down", 18, |row| row.time(row.down_ms)),
    ("PLND Down", 18, |row| row.time(0)),
    ("Idle", 20, |row| row.time(row.reported_ms - row.allocated_ms - row.down_ms)),
    ("Planned", 18, |row| row.time(0)),
    ("Over Comm", 18, |row| row.time(0)),
    ("Reported", 20, |row| row.time(row.reported_ms)),
];
/// The fields whose names in a format are not the start of their titles.
const ALIASES: [(&str, &str); 5] = [
    ("TresName", "TRES"),
    ("PlannedDown", "PLND"),
    ("OverCommitted", "Over"),
    ("Reserved", "Planned"),
    ("Used", "Allocated"),
];

pub(crate) async fn run(command: &mut Command) -> Outcome {
    let args: Args = command.parse()?;
    let is = |at: usize, full: &str| args.words.get(at).is_some_and(|word| abbreviates(word, full));
    ensure!(
        is(0, "cluster") && is(1, "utilization"),
        "only `sreport cluster utilization` is supported; use `rowen report` for the usage of users, tenants and queues"
    );
    let unit = UNITS.iter().find(|(name, _)| abbreviates(&args.time_format, name));
    let unit =
        unit.with_context(|| format!("unknown time format {:?}; see --help", args.time_format))?.1;
    let (period, format) = conditions(&args.words[2..])?;
    let (report, resources) = (report(format, !args.tres.is_empty())?, resources(&args.tres)?);

    let request = GetStatusRequest { skip_invariants: true, ..Default::default() };
    let status = command.client.get_status(request).await?;
    let nodes = command.client.list_nodes(Default::default()).await?.nodes;
    let jobs = sacct::fetch(command, &Filter::default(), period.start, false).await?;

    // The cluster counts its GPU time since it was created, which gives its age unless it has grown since then.
    let (gpus, now_ms) = (u64::from(status.gpus), rowen_client::now_ms());
    let all_gpu_ms =
        status.gang_gpu_ms + status.filler_gpu_ms + status.idle_gpu_ms + status.down_gpu_ms;
    let created_ms =
        all_gpu_ms.checked_div(gpus).map_or(0, |age_ms| status.now_ms.saturating_sub(age_ms));
    let created_ms = jobs.iter().map(|job| job.submitted_ms).fold(created_ms, u64::min);
    let existed = period.start.max(created_ms)..period.end.min(now_ms);
    let is_whole_life = period.start <= created_ms && period.end >= status.now_ms.min(now_ms);
    if !is_whole_life && !existed.is_empty() && status.down_gpu_ms > 0 {
        command.say("warning: Idle includes down time, which is known only from the creation of the cluster until now");
    }
    let row = |tres| {
        let count = if tres == Tres::Gpu {
            gpus
        } else {
            nodes.iter().map(|node| u64::from(node.cpus)).sum()
        };
        let allocated_ms = jobs.iter().map(|job| allocated_ms(job, tres, &existed)).sum();
        let down_gpu_ms = u128::from(if is_whole_life { status.down_gpu_ms } else { 0 });
        let down_ms =
            (down_gpu_ms * u128::from(count)).checked_div(gpus.into()).unwrap_or(0) as u64;
        let reported_ms =
            (count * existed.end.saturating_sub(existed.start)).max(allocated_ms + down_ms);
        Row { tres, allocated_ms, down_ms, reported_ms, unit }
    };
    let title = if args.style.noheader {
        String::new()
    } else {
        title(&period, unit, !args.tres.is_empty())
    };
    print(&(title + &report.text(&args.style, resources.into_iter().map(row), |get, row| get(row))))
}

fn abbreviates(word: &str, full: &str) -> bool {
    !word.is_empty() && full.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
}

/// Parses the period and the format.
fn conditions(words: &[String]) -> anyhow::Result<(Range<u64>, Option<&str>)> {
    let now = jiff::ZonedDateTime::now();
    let parse = |text: &str| moment(text, &now, true).map_err(anyhow::Error::msg);
    let (mut period, mut format) =
        (parse(&now.date().yesterday()?.to_string())?..parse("today")?, None);
    for word in words {
        match word.split_once('=') {
            Some((key, text)) if abbreviates(key, "start") => period.start = parse(text)?,
            Some((key, text)) if abbreviates(key, "end") => period.end = parse(text)?,
            Some((key, text)) if abbreviates(key, "format") => format = Some(text),
            Some((key, _)) if abbreviates(key, "clusters") => {}
            _ => bail!("unknown condition {word:?}; use start=TIME, end=TIME or format=COLUMNS"),
        }
    }
    ensure!(
        period.start < period.end,
        "the period is empty; by default it ends at the last midnight, so add end=now"
    );
    Ok((period, format))
}

fn resources(names: &[String]) -> anyhow::Result<Vec<Tres>> {
    let mut all = if names.is_empty() { vec![Tres::Cpu] } else { Vec::new() };
    for name in names {
        all.extend_from_slice(match name.to_ascii_lowercase().as_str() {
            "cpu" => &[Tres::Cpu],
            "gres/gpu" => &[Tres::Gpu],
            "all" => &[Tres::Cpu, Tres::Gpu],
            _ => bail!("unknown resource {name:?}; use cpu, gres/gpu or all"),
        });
    }
    Ok(all)
}

fn report(format: Option<&str>, has_tres: bool) -> anyhow::Result<Report<Get>> {
    let usual = format!(
        "Cluster,{}Allocated,Down,PlannedDown,Idle,Planned,Reported",
        if has_tres { "TresName," } else { "" }
    );
    let column = |part: &str| {
        let (name, width) = part.split_at(part.find('%').unwrap_or(part.len()));
        let alias = ALIASES.iter().find(|(alias, _)| alias.eq_ignore_ascii_case(name));
        alias.map_or(name, |(_, title)| title).to_owned() + width
    };
    Report::new(
        &format.unwrap_or(&usual).split(',').map(column).collect::<Vec<_>>().join(","),
        FIELDS,
    )
}

fn title(period: &Range<u64>, unit: Unit, has_tres: bool) -> String {
    let (line, start, end) =
        ("-".repeat(80), Value::Time(period.start.max(1), ""), Value::Time(period.end - 1, ""));
    let resource = match unit.1 {
        None => "",
        Some(_) if has_tres => "TRES ",
        Some(_) => "CPU ",
    };
    format!(
        "{line}\nCluster Utilization {start} - {end}\nUsage reported in {resource}{}\n{line}\n",
        unit.0
    )
}

/// The time that a job was allocated within `period`, which ends no later than now. A record has the times of only the
/// latest attempt, so earlier attempts count as if they had run without a gap until the job was last requeued.
fn allocated_ms(job: &Job, tres: Tres, period: &Range<u64>) -> u64 {
    let Some(record) = Record::new(job).filter(|_| job.array.is_none()) else { return 0 };
    let share = record.spec.resources.as_ref().map_or(0, |each| u64::from(each.gpu_milli));
    let gpu_milli = (record.gpus() * 1_000).max(share * record.nodes());
    let end_ms = if job.ended_ms > 0 { job.ended_ms } else { rowen_client::now_ms() };
    let has_started = record.start_ms() > 0 && job.bound_ms >= job.queued_ms;
    let latest = if has_started { job.bound_ms..end_ms } else { 0..0 };
    let all_ms = job.gpu_ms.saturating_mul(1_000).checked_div(gpu_milli).unwrap_or(0);
    let earlier_ms = all_ms.saturating_sub(latest.end.saturating_sub(latest.start));
    let earlier = job.queued_ms.saturating_sub(earlier_ms).max(job.submitted_ms)..job.queued_ms;
    let within =
        |run: Range<u64>| run.end.min(period.end).saturating_sub(run.start.max(period.start));
    let milli = if tres == Tres::Gpu { gpu_milli } else { record.cpus() * 1_000 };
    (within(earlier) + within(latest)).saturating_mul(milli) / 1_000
}

impl Row {
    fn time(&self, ms: u64) -> Value {
        let percent = 100.0 * ms as f64 / self.reported_ms.max(1) as f64;
        match (self.unit.1.map(|unit_ms| (ms + unit_ms / 2) / unit_ms), self.unit.2) {
            (Some(number), false) => Value::Number(number),
            (Some(number), true) => format!("{number}({percent:.2}%)").into(),
            (None, _) => format!("{percent:.2}%").into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use rowen_api::v1::{JobSpec, JobState, Resources, Task};

    use super::*;

    #[test]
    fn all_attempts_count_within_the_period() {
        // Two GPUs and four CPUs from second 10 to second 30, and again from 50 to 60.
        let resources = Some(Resources { gpus: 2, cpus: 4, ..Resources::default() });
        let job = Job {
            spec: Some(JobSpec { workers: 1, resources, ..JobSpec::default() }),
            state: JobState::Completed.into(),
            tasks: vec![Task::default()],
            queued_ms: 30_000,
            bound_ms: 50_000,
            ended_ms: 60_000,
            gpu_ms: 60_000,
            ..Job::default()
        };
        let check = |tres, period, expect| assert_eq!(allocated_ms(&job, tres, &period), expect);
        check(Tres::Gpu, 0..100_000, 60_000);
        check(Tres::Cpu, 0..100_000, 120_000);
        check(Tres::Gpu, 25_000..51_000, 12_000);
        check(Tres::Gpu, 30_000..50_000, 0);
    }
}
