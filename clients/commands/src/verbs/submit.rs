//! `job submit`, `job plan` and `job validate`: the subcommands that take a job description as input.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use jiff::tz::TimeZone;
use rowen_api::v1::{
    Job, JobSpec, JobState, PlanJobRequest, SubmitJobRequest, SubmitJobResponse, WhyJobRequest,
    WhyJobResponse,
};
use rowen_client::CallError;
use rowen_spec::{Flags, JobFile, Source};
use rowen_terminal::{line, note};
use rowen_views::{JobSpecView, PlanView, SubmittedView};

use super::choice::id_of;
use super::file::{ValidateArgs, check_each};
use super::follow::{self, is_undecided};
use super::session::Session;
use super::source::{JobSource, spec};
use super::start::never_starts;
use crate::exit::{DONE, Outcome, ROWEN_FAILED, UsageError, WAITS, code_of};
use crate::moment;
use crate::output::plan;
use crate::output::{Output, OutputFormat, job, words};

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
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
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

/// How long to wait for a scheduling cycle before asking the planner directly. A cycle usually takes milliseconds.
const DECISION_TIMEOUT: Duration = Duration::from_secs(10);
/// A busy planner must not slow down a script that submits a pipeline.
const PLAN_TIMEOUT: Duration = Duration::from_secs(2);

/// `job submit`.
pub(super) async fn submit(session: &mut Session, args: SubmitArgs) -> Outcome {
    let waits = args.wait || args.follow;
    if args.timeout.is_some() && !waits {
        return Err(UsageError("--timeout needs --wait or --follow".to_owned()).into());
    }
    if let Some(format) = args.source.format() {
        (session.out, session.format) = (Output::new(format), format);
    }
    let spec = match spec(session, &args.source).await {
        Err(error) if waits && error.is::<CallError>() => return blame(error, session.format),
        spec => spec?,
    };
    if args.follow && !spec.array.is_empty() {
        let text = "each task of an array has its own log; use --wait, and `rowen logs -f 12_3`";
        return Err(UsageError(text.to_owned()).into());
    }
    if spec.begin_ms > 0 {
        note(&format!(
            "Earliest start time: {}.",
            moment::said(spec.begin_ms, &TimeZone::system())
        ));
    }
    let is_meant_to_wait = is_put_off(&spec) || !spec.array.is_empty();
    let (runs, put_off) = (runs(&spec), is_put_off(&spec).then(|| spec.clone()));
    let accepted = match send(session, spec).await {
        Ok(accepted) => accepted,
        Err(error) if waits => return blame(error, session.format),
        Err(error) => return Err(error),
    };
    let obstacle = match put_off {
        Some(spec) => lasting_obstacle(session, spec).await,
        None => None,
    };
    obstacle.iter().for_each(|why| note(&format!("job {}: {why}", accepted.id)));
    args.source.warn_of_unused_input(waits);
    if args.parsable {
        line(&accepted.id.to_string())?;
    }
    if waits {
        if !args.parsable && session.out.is_text() {
            note(&format!("Submitted job {}.{runs}", accepted.id));
        }
        if obstacle.is_some() {
            return Ok(ExitCode::from(WAITS));
        }
        return follow::to_end(session, accepted.id, args.follow, args.timeout)
            .await
            .or_else(|error| blame(error, session.format));
    }
    let job = decision(session, accepted.id).await;
    let is_queued = report(session.out, &accepted, job.as_ref(), args.parsable, &runs)?;
    // A script that builds a pipeline must go on when a job waits as it was told to.
    let is_stuck = obstacle.is_some() || job.as_ref().is_some_and(never_starts);
    Ok(ExitCode::from(if is_stuck || is_queued && !is_meant_to_wait { WAITS } else { DONE }))
}

/// With --wait an error of the control plane has another exit code than a failure of the job.
pub(super) fn blame(error: anyhow::Error, format: OutputFormat) -> Outcome {
    match code_of(&error) {
        crate::exit::FAILED => {
            super::report::report(&error, format);
            Ok(ExitCode::from(ROWEN_FAILED))
        }
        _ => Err(error),
    }
}

pub(super) async fn send(
    session: &mut Session,
    mut spec: JobSpec,
) -> anyhow::Result<SubmitJobResponse> {
    for parent in spec.after.iter_mut().filter(|parent| parent.job == spec.name) {
        parent.job = id_of(&mut session.client, &parent.job).await?;
    }
    // The agent reads the mask from the same variable for the jobs of `sbatch`.
    spec.environment.insert("SLURM_UMASK".into(), rowen_attach::current_umask());
    let request = SubmitJobRequest { request: None, spec: Some(spec) };
    let accepted = session.client.submit_job(request).await?;
    accepted.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    Ok(accepted)
}

/// Whether a job asks not to start at once.
fn is_put_off(spec: &JobSpec) -> bool {
    spec.held || spec.begin_ms > 0 || !spec.after.is_empty()
}

/// Why a job could not start even if it were eligible. The planner considers only eligible jobs by itself.
async fn lasting_obstacle(session: &mut Session, spec: JobSpec) -> Option<String> {
    let request = PlanJobRequest { spec: Some(rowen_spec::plan_spec(spec)) };
    let plan =
        tokio::time::timeout(PLAN_TIMEOUT, session.client.plan_job(request)).await.ok()?.ok()?;
    plan.why.is_some_and(|why| why.can_never_start).then_some(plan.reason)
}

/// The job once the planner has considered it. An error must not fail the command, since the job is submitted.
async fn decision(session: &mut Session, id: u64) -> Option<Job> {
    let (id, mut seen) = (id.to_string(), None);
    let watch = session.client.watch_until(&id, |job| !is_undecided(seen.insert(job.clone())));
    if let Ok(Ok(job)) = tokio::time::timeout(DECISION_TIMEOUT, watch).await {
        return Some(job);
    }
    // This replays the cycle up to the job, which is too expensive for every submission.
    let answer = session.client.why_job(WhyJobRequest { id: id.clone() }).await;
    let job = answer.ok().and_then(|answer| explained(seen.clone().unwrap_or_default(), answer));
    if job.is_none() {
        note(&format!("it is not known yet whether job {id} can start; see `rowen why {id}`"));
    }
    job.or(seen)
}

/// The job with the state and reason of the planner's answer. `None` if the planner has no answer yet.
fn explained(job: Job, answer: WhyJobResponse) -> Option<Job> {
    if answer.binding_code == "next_plan" {
        // The job fits, so it stays undecided until the next cycle places it.
        return Some(job);
    }
    let job = Job { state: answer.state, reason: answer.summary, why: answer.why, ..job };
    (!is_undecided(&job)).then_some(job)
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
    let view = SubmittedView::new(accepted, job);
    match (parsable, queued) {
        (true, Some(job)) => note(&format!("job {} is waiting: {}", accepted.id, job.reason)),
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
            let why = format!("see `rowen why {id}`");
            format!("Submitted job {id}; it is waiting: {} ({why}).", job.reason)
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
    let spec = spec(session, &args.source).await?;
    if is_put_off(&spec) || !spec.array.is_empty() {
        note("this plan assumes a single job that is eligible to start now");
    }
    let view = JobSpecView::new(&spec);
    let request = PlanJobRequest { spec: Some(rowen_spec::plan_spec(spec)) };
    let view = PlanView::new(&session.client.plan_job(request).await?, view);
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
        rowen_spec::review(&source, &spec).iter().for_each(note);
        let spec = JobSpecView::new(&spec);
        Ok(out.emit(&spec, |spec| format!("{file}: ok: {}", job::gang(spec))))
    })
}

/// The job of a file, to ask what would become of it.
pub(super) fn spec_of(file: &str) -> anyhow::Result<JobSpec> {
    let source = Source::of_job(file, None, Flags::default())?;
    Ok(rowen_spec::plan_spec(JobFile::spec(&source, &std::env::current_dir()?)?))
}

/// Where the script of a job runs. Slurm would run it once, on the first node, and a user who counts on that has to know.
fn runs(spec: &JobSpec) -> String {
    match (spec.script.is_empty() || !spec.kind.is_empty(), spec.workers) {
        (false, workers @ 2..) => format!(" The script runs on each of its {workers} workers."),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use rowen_api::v1::Reason;

    use super::*;

    #[test]
    fn the_planner_answers_for_a_job_that_no_cycle_has_reached() {
        let why = |code: &str| Some(Reason { code: code.to_owned(), ..Reason::default() });
        let waits = |binding: &str, code: &str| {
            let state = JobState::Queued as i32;
            let job = Job { state, why: why("next_plan"), ..Job::default() };
            let answer = WhyJobResponse {
                state,
                why: why(code),
                binding_code: binding.to_owned(),
                ..WhyJobResponse::default()
            };
            explained(job, answer).map(|job| !is_undecided(&job))
        };
        assert_eq!(waits("", "too_large"), Some(true));
        assert_eq!(waits("next_plan", "placed"), Some(false));
        assert_eq!(waits("", "next_plan"), None);
    }
}
