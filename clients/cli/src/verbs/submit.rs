//! `job submit`, `job plan` and `job validate`: the subcommands that take a job description as input.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use jiff::tz::TimeZone;
use rowen_api::v1::{Job, JobSpec, JobState, PlanJobRequest, SubmitJobRequest, SubmitJobResponse};
use rowen_client::{jobs, line, note};
use serde::Serialize;

use super::choice::{id_of, needs_version_3};
use super::file::{ValidateArgs, check_each};
use super::follow::{self, is_undecided};
use super::session::Session;
use super::source::{JobSource, review, spec};
use crate::exit::{DONE, Outcome, ROWEN_FAILED, UsageError, WAITS, code_of};
use crate::files::{self, Flags, JobFile, Source};
use crate::moment;
use crate::output::job::JobSpecView;
use crate::output::plan::{self, PlanView};
use crate::output::{Output, words};

/// `job submit`.
#[derive(Debug, Args)]
pub(crate) struct SubmitArgs {
    /// The job.
    #[command(flatten)]
    source: JobSource,
    /// Wait for the job to finish and exit with its exit code.
    ///
    /// The exit code is 3 if the job can never start, and 125 if Rowen itself failed.
    #[arg(short = 'w', long)]
    wait: bool,
    /// Stream the job's logs until it finishes, then exit like --wait.
    #[arg(short = 'f', long)]
    follow: bool,
    /// With --wait or --follow, stop waiting after this long and exit with code 124 [default: no timeout]
    #[arg(long, value_name = "TIME", value_parser = files::duration)]
    timeout: Option<Duration>,
    /// Print only the job ID.
    #[arg(long)]
    parsable: bool,
}

/// `job plan`.
#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    /// The job.
    #[command(flatten)]
    source: JobSource,
}

/// How long `submit` waits to see whether the job starts. The planner usually decides within two milliseconds. Where
/// it takes longer the job is submitted all the same.
const GLANCE: Duration = Duration::from_millis(50);
/// `job submit`.
pub(super) async fn submit(session: &mut Session, args: SubmitArgs) -> Outcome {
    let waits = args.wait || args.follow;
    if args.timeout.is_some() && !waits {
        return Err(UsageError("--timeout needs --wait or --follow".to_owned()).into());
    }
    if let Some(format) = args.source.format() {
        session.out = Output::new(format);
    }
    let spec = spec(&args.source)?;
    if args.follow && !spec.array.is_empty() {
        let text = "each task of an array has its own log; use --wait, and `rowen logs -f 12_3`";
        return Err(UsageError(text.to_owned()).into());
    }
    if spec.begin_ms > 0 {
        note(&format!("It may begin on {}.", moment::said(spec.begin_ms, &TimeZone::system())));
    }
    let is_meant_to_wait = is_put_off(&spec) || !spec.array.is_empty();
    let runs = runs(&spec);
    let accepted = match send(session, spec).await {
        Ok(accepted) => accepted,
        Err(error) if waits => return blame(error),
        Err(error) => return Err(error),
    };
    if args.parsable {
        line(&accepted.id.to_string())?;
    }
    if waits {
        if !args.parsable && session.out.is_text() {
            note(&format!("Submitted job {}.{runs}", accepted.id));
        }
        return follow::to_end(session, accepted.id, args.follow, args.timeout)
            .await
            .or_else(blame);
    }
    let job = glance(session, accepted.id).await;
    let is_queued = report(session.out, &accepted, job.as_ref(), args.parsable, &runs)?;
    // A script that builds a pipeline must go on when a job waits as it was told to.
    let is_stuck = job.as_ref().is_some_and(follow::never_starts);
    Ok(ExitCode::from(if is_stuck || is_queued && !is_meant_to_wait { WAITS } else { DONE }))
}

/// With --wait an error of the control plane has another exit code than a failure of the job.
fn blame(error: anyhow::Error) -> Outcome {
    match code_of(&error) {
        crate::exit::FAILED => {
            note(&format!("error: {error:#}"));
            Ok(ExitCode::from(ROWEN_FAILED))
        }
        _ => Err(error),
    }
}

async fn send(session: &mut Session, mut spec: JobSpec) -> anyhow::Result<SubmitJobResponse> {
    if is_new(&spec) {
        needs_version_3(&mut session.client, "this job").await?;
    }
    for parent in spec.after.iter_mut().filter(|parent| parent.job == spec.name) {
        parent.job = id_of(&mut session.client, &parent.job).await?;
    }
    let request = SubmitJobRequest { request: session.client.request_id(), spec: Some(spec) };
    let send = |ch, r| async move { jobs(ch).submit_job(r).await };
    Ok(session.client.call(request, send).await?)
}

/// Whether a job has fields that replicas of the first release drop without a word.
fn is_new(spec: &JobSpec) -> bool {
    let texts = [
        &spec.script,
        &spec.container,
        &spec.output,
        &spec.error,
        &spec.array,
        &spec.only_nodes,
        &spec.exclude_nodes,
    ];
    texts.iter().any(|text| !text.is_empty())
        || !spec.environment.is_empty()
        || !spec.secrets.is_empty()
        || spec.signal.is_some()
        || spec.requeue_at_limit
        || is_put_off(spec)
}

/// Whether a job asks not to start at once.
fn is_put_off(spec: &JobSpec) -> bool {
    spec.held || spec.begin_ms > 0 || !spec.after.is_empty()
}

/// What the planner decided about the job, if it was quick. An error here does not matter, since the job is submitted.
async fn glance(session: &mut Session, id: u64) -> Option<Job> {
    let mut seen = None;
    let look = async {
        let mut changes = follow::open(session, id).await.ok()?;
        while let Some(job) = changes.message().await.ok()? {
            let decided = !is_undecided(&job);
            seen = Some(job);
            if decided {
                break;
            }
        }
        Some(())
    };
    let _ = tokio::time::timeout(GLANCE, look).await;
    seen
}

/// `job submit -o json`.
#[derive(Serialize)]
struct SubmittedView {
    id: u64,
    /// Log index that made it durable.
    index: u64,
    /// Its state shortly after the submission; null: not known.
    state: Option<&'static str>,
    /// Why it waits, when it does.
    reason: Option<String>,
}

/// Says that the job was submitted. Returns whether it has to wait.
fn report(
    out: Output,
    accepted: &SubmitJobResponse,
    job: Option<&Job>,
    parsable: bool,
    runs: &str,
) -> anyhow::Result<bool> {
    let queued = job.filter(|job| job.state() == JobState::Queued && !is_undecided(job));
    let view = SubmittedView {
        id: accepted.id,
        index: accepted.index,
        state: job.map(|job| words::job_state(job.state())),
        reason: job.and_then(|job| words::some_text(&job.reason)),
    };
    match (parsable, queued) {
        (true, Some(job)) => note(&format!("job {} waits: {}", accepted.id, job.reason)),
        (true, None) => {}
        (false, _) => out.emit(&view, |_| sentence(accepted.id, job) + runs)?,
    }
    Ok(queued.is_some())
}

fn sentence(id: u64, job: Option<&Job>) -> String {
    let Some(job) = job else { return format!("Submitted job {id}.") };
    let nodes = words::host_list(job.tasks.iter().map(|task| &task.node));
    match job.state() {
        JobState::Queued if is_undecided(job) => format!("Submitted job {id}."),
        JobState::Queued => {
            let why = format!("`rowen why {id}` says more");
            format!("Submitted job {id}; it waits: {} ({why}).", job.reason)
        }
        JobState::Cancelled => format!("Submitted job {id}, which is cancelled: {}.", job.reason),
        JobState::Holding => format!("Submitted job {id}; GPUs are being cleared for it."),
        JobState::Starting | JobState::Running if !nodes.is_empty() => {
            format!("Submitted job {id}; it starts on {nodes}.")
        }
        _ => format!("Submitted job {id}."),
    }
}

/// `job plan`.
pub(super) async fn plan(session: &mut Session, args: PlanArgs) -> Outcome {
    let spec = spec(&args.source)?;
    if is_put_off(&spec) || !spec.array.is_empty() {
        note("this is the plan for one such job that may start now");
    }
    let view = JobSpecView::new(&spec);
    let request = PlanJobRequest { spec: Some(question(spec)) };
    let send = |ch, r| async move { jobs(ch).plan_job(r).await };
    let view = PlanView::new(&session.client.call(request, send).await?, view);
    let out = args.source.format().map_or(session.out, Output::new);
    out.emit(&view, |view| plan::plan(view, out.style()))?;
    Ok(ExitCode::from(if view.fits() { DONE } else { WAITS }))
}

/// `job validate`: all files are looked at, whatever is wrong with the first.
pub(super) fn validate(out: Output, args: &ValidateArgs) -> Outcome {
    let cwd = std::env::current_dir()?;
    check_each(&args.files, |file| {
        let source = Source::of_job(file, args.format, Flags::default())?;
        let spec = JobFile::spec(&source, &cwd)?;
        review(file, &source, &spec)?;
        let spec = JobSpecView::new(&spec);
        Ok(out.emit(&spec, |spec| format!("{file}: ok: {}", spec.gang())))
    })
}

/// The job of a file, to ask what would become of it.
pub(super) fn spec_of(file: &str) -> anyhow::Result<JobSpec> {
    let source = Source::of_job(file, None, Flags::default())?;
    Ok(question(JobFile::spec(&source, &std::env::current_dir()?)?))
}

/// Where a job would go does not depend on the text of its script, nor on what it takes along. So that is not sent.
fn question(spec: JobSpec) -> JobSpec {
    let command = match spec.script.is_empty() {
        true => spec.command,
        false => vec!["script".to_owned()],
    };
    JobSpec { command, script: String::new(), environment: BTreeMap::new(), ..spec }
}

/// Where the script of a job runs. Slurm would run it once, on the first node, and a user who counts on that has to know.
fn runs(spec: &JobSpec) -> String {
    match (spec.script.is_empty(), spec.workers) {
        (false, workers @ 2..) => format!(" The script runs on each of its {workers} workers."),
        _ => String::new(),
    }
}
