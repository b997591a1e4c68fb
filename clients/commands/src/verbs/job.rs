//! The `job` subcommands `list`, `history`, `show`, `why`, `cancel` and `requeue`.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use rowen_api::v1::JobState;
use rowen_api::v1::{
    GetJobRequest, Job, ListEndedJobsRequest, ListJobsRequest, ListJobsResponse, WhyJobRequest,
    change_jobs_request::Change,
};
use rowen_client::{CallError, Client, now_ms};
use rowen_spec::Kind;
use rowen_terminal::{Exact, export, note};
use rowen_views::LogLineView;
use rowen_views::{JobListView, JobView, WhyView};

use super::action::Action;
use super::bulk;
use super::change::{self, SetArgs, SignalArgs};
use super::choice::{ChoiceArgs, JobIdsArgs};
use super::file::ValidateArgs;
use super::filters::warn_of_unknown;
use super::idle::{self, IdleArgs};
use super::logs::{self, LogsArgs};
use super::schema;
use super::session::{Session, WatchArgs, client};
use super::start::never_starts;
use super::submit::{self, PlanArgs, SubmitArgs};
use crate::exit::{DONE, Outcome};
use crate::global::GlobalArgs;
use crate::output::Output;
use crate::output::job;
use crate::output::job_columns::{self, Column};
use crate::output::plan;

/// Only the leader knows what running tasks use. `job show` does without that if no leader answers in this time.
const LEADER_LIMIT: Duration = Duration::from_millis(500);
/// How long `job show` waits for the last lines of a failed job.
const LAST_LINES_LIMIT: Duration = Duration::from_secs(3);
/// A list waits longer for the leader, because it may be long.
const LEADER_LIST_LIMIT: Duration = Duration::from_secs(5);

/// Subcommands of `rowen job`.
#[derive(Debug, Subcommand)]
pub(crate) enum JobVerb {
    /// Submit a job from a job file, a batch script or a command.
    ///
    /// Options override the values in the file. The defaults shown apply if neither sets a value.
    #[command(
        after_help = "Example:\n  rowen job submit --workers 2 --gpus 8 --time-limit 2h -- python train.py"
    )]
    Submit(SubmitArgs),
    /// Preview a job's placement, preemptions and start time without submitting it.
    #[command(after_help = "Example:\n  rowen job plan train.yaml --workers 16")]
    Plan(PlanArgs),
    /// Validate a job file without a cluster.
    #[command(after_help = "Example:\n  rowen job validate train.yaml")]
    Validate(ValidateArgs),
    /// List jobs.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen job list --me --state queued")]
    List(JobListArgs),
    /// Show a job, its tasks and its event history.
    #[command(after_help = "Example:\n  rowen job show 42")]
    Show(JobIdArgs),
    /// List the replicas of a job with roles.
    #[command(after_help = "Example:\n  rowen job replicas 42 --watch")]
    Replicas(ReplicasArgs),
    /// List the running jobs that hold GPUs without using them.
    #[command(after_help = "Example:\n  rowen job idle --for 30m")]
    Idle(IdleArgs),
    /// Print the script of a waiting or running job, as it was submitted.
    #[command(after_help = "Example:\n  rowen job script 42")]
    Script(JobIdArgs),
    /// List finished jobs and their resource usage, newest first.
    #[command(after_help = "Example:\n  rowen job history --me --since 7d")]
    History(HistoryArgs),
    /// Explain why a job is waiting and what would allow it to start.
    #[command(after_help = "Example:\n  rowen job why 42")]
    Why(JobIdArgs),
    /// Print a job's logs.
    #[command(after_help = "Example:\n  rowen job logs 42 --rank 0 --tail 100")]
    Logs(LogsArgs),
    /// Cancel jobs; running tasks receive their grace period.
    #[command(after_help = "Example:\n  rowen job cancel 42")]
    Cancel(JobIdsArgs),
    /// Stop a job with its grace period and queue it again.
    ///
    /// A finished job runs again under a new ID.
    #[command(after_help = "Example:\n  rowen job requeue 42")]
    Requeue(RequeueArgs),
    /// Prevent waiting jobs from starting.
    #[command(after_help = "Example:\n  rowen job hold 42")]
    Hold(JobIdsArgs),
    /// Allow held jobs to start.
    #[command(after_help = "Example:\n  rowen job release 42")]
    Release(JobIdsArgs),
    /// Change the priority, time limit, queue, name, array throttle or replicas of jobs.
    ///
    /// Settings that you omit keep their current values.
    #[command(after_help = "Example:\n  rowen job set 42 --time-limit +2h")]
    Set(SetArgs),
    /// Send a signal to running jobs.
    ///
    /// Pass the signal's name as the last argument.
    #[command(after_help = "Example:\n  rowen job signal 42 USR1")]
    Signal(SignalArgs),
    /// Print the JSON Schema of job files.
    #[command(after_help = "Example:\n  rowen job schema")]
    Schema,
}

/// `job requeue`.
#[derive(Debug, Args)]
pub(crate) struct RequeueArgs {
    /// Rerun only the failed and canceled tasks of an array, as a new array.
    #[arg(long, requires = "ids")]
    failed: bool,
    #[command(flatten)]
    jobs: JobIdsArgs,
}

/// `job list`.
#[derive(Debug, Args)]
pub(crate) struct JobListArgs {
    /// Include finished jobs.
    #[arg(short = 'a', long)]
    all: bool,
    /// Whether to refresh the list.
    #[command(flatten)]
    watch: WatchArgs,
    /// Display options.
    #[command(flatten)]
    shown: ShownArgs,
    /// Job filters.
    #[command(flatten)]
    choice: ChoiceArgs,
}

/// `job history`.
#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// List only jobs that finished within this period.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = rowen_spec::duration)]
    since: Duration,
    /// Maximum number of jobs to list.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 1_000)]
    limit: usize,
    /// Also list the last 1,000 steps of each job.
    #[arg(long)]
    steps: bool,
    /// Display options.
    #[command(flatten)]
    shown: ShownArgs,
    /// Job filters.
    #[command(flatten)]
    choice: ChoiceArgs,
}

/// Display options for job lists.
#[derive(Debug, Args)]
struct ShownArgs {
    /// List each array task on its own line.
    #[arg(short = 'r', long)]
    tasks: bool,
    /// Comma-separated columns to print, in a table or with -o csv.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', ignore_case = true)]
    columns: Vec<Column>,
}

/// One job.
#[derive(Debug, Args)]
pub(crate) struct JobIdArgs {
    /// Job ID, array task such as 12_3, replica such as 12_train_3, or a name that identifies one active job.
    #[arg(value_name = "JOB")]
    id: String,
}

/// `job replicas`.
#[derive(Debug, Args)]
pub(crate) struct ReplicasArgs {
    #[command(flatten)]
    job: JobIdArgs,
    /// Whether to refresh the list.
    #[command(flatten)]
    watch: WatchArgs,
}

/// `job …`.
pub(super) fn run(global: &GlobalArgs, verb: JobVerb) -> Outcome {
    match verb {
        JobVerb::Validate(args) => submit::validate(Output::new(global.output), &args),
        JobVerb::Schema => schema::print(Kind::Job),
        JobVerb::Submit(args) => client(global, async |s| submit::submit(s, args).await),
        JobVerb::Plan(args) => client(global, async |s| submit::plan(s, args).await),
        JobVerb::List(args) => client(global, async |s| list(s, args).await),
        JobVerb::Show(args) => client(global, async |s| show(s, args).await),
        JobVerb::Replicas(args) => client(global, async |s| replicas(s, args).await),
        JobVerb::Idle(args) => client(global, async |s| idle::list(s, args).await),
        JobVerb::Script(args) => client(global, async |s| script(s, args).await),
        JobVerb::History(args) => client(global, async |s| history(s, args).await),
        JobVerb::Why(args) => client(global, async |s| why(s, args).await),
        JobVerb::Logs(args) => client(global, async |s| logs::logs(s, args).await),
        JobVerb::Cancel(args) => client(global, async |s| cancel(s, args).await),
        JobVerb::Hold(args) => client(global, async |s| change::hold(s, args).await),
        JobVerb::Release(args) => client(global, async |s| change::release(s, args).await),
        JobVerb::Set(args) => client(global, async |s| change::set(s, args).await),
        JobVerb::Signal(args) => client(global, async |s| change::signal(s, args).await),
        JobVerb::Requeue(args) => client(global, async |s| requeue(s, args).await),
    }
}

/// `job list`.
pub(super) async fn list(session: &mut Session, args: JobListArgs) -> Outcome {
    let (out, columns) = (session.out, args.shown.columns);
    session.out = out.with_own_csv();
    let choice = args.choice;
    let request = ListJobsRequest {
        all: args.all || choice.has_ended_state(),
        tasks: args.shown.tasks,
        tenant: choice.tenant(),
        queue: choice.queue(),
        choice: Some(choice.choice()),
        brief: !session.out.is_whole(),
        ..ListJobsRequest::default()
    };
    let shows_usage = !out.is_whole()
        && (columns.iter().any(|column| column.is_usage()) || (out.is_csv() && columns.is_empty()));
    let mut is_first = true;
    let fetch = async |client: &mut Client| {
        let answer = listed(client, &request, shows_usage).await?;
        if std::mem::take(&mut is_first) && answer.jobs.is_empty() {
            warn_of_unknown(client, &request.queue, &request.tenant).await;
        }
        Ok(JobListView::new(&answer))
    };
    let text = |view: &JobListView| match out.is_csv() {
        true => job_columns::csv(&view.jobs, &columns, now_ms()),
        false => job_columns::list(&view.jobs, &columns, now_ms(), out.style()),
    };
    session.list(args.watch.watch, fetch, text).await
}

/// Asks for a list of jobs. If it `shows_usage`, the leader is asked first.
async fn listed(
    client: &mut Client,
    request: &ListJobsRequest,
    shows_usage: bool,
) -> Result<ListJobsResponse, CallError> {
    if shows_usage {
        let measured = client.list_jobs(ListJobsRequest { usage: true, ..request.clone() });
        if let Ok(answer) = tokio::time::timeout(LEADER_LIST_LIMIT, measured).await {
            return answer;
        }
    }
    client.list_jobs(request.clone()).await
}

/// `job history`.
pub(super) async fn history(session: &mut Session, args: HistoryArgs) -> Outcome {
    let (out, columns) = (session.out, args.shown.columns);
    let choice = args.choice;
    let request = ListEndedJobsRequest {
        since_ms: now_ms().saturating_sub(args.since.as_millis() as u64),
        steps: args.steps,
        tasks: args.shown.tasks,
        tenant: choice.tenant(),
        queue: choice.queue(),
        choice: Some(choice.choice()),
        ..ListEndedJobsRequest::default()
    };
    let mut ended = session.client.list_ended_jobs(request).await?;
    let (mut jobs, mut is_all) = (Vec::new(), true);
    while let Some(job) = ended.message().await.map_err(CallError::from)? {
        if jobs.len() == args.limit {
            is_all = false;
            break;
        }
        jobs.push(JobView::new(&job));
    }
    if jobs.is_empty() {
        warn_of_unknown(&mut session.client, &choice.queue(), &choice.tenant()).await;
    }
    out.with_own_csv().emit(&jobs, |jobs| match out.is_csv() {
        true => job_columns::csv(jobs, &columns, now_ms()),
        false => {
            job::with_steps(job_columns::history(jobs, &columns, out.colour), jobs, out.colour)
        }
    })?;
    if !is_all {
        note(&format!("there are more than {} jobs; list more with --limit", args.limit));
    }
    Ok(ExitCode::from(DONE))
}

/// `job show`.
pub(super) async fn show(session: &mut Session, args: JobIdArgs) -> Outcome {
    let mut job = get(session, &args, false).await?;
    let is_unmeasured =
        job.tasks.iter().any(|task| task.phase == "running" && task.usage.is_none())
            || job.array.is_some_and(|counts| counts.running > 0);
    if is_unmeasured
        && let Ok(Ok(measured)) =
            tokio::time::timeout(LEADER_LIMIT, get(session, &args, true)).await
    {
        job = measured;
    }
    let mut lines = Vec::new();
    let has_failed = job.state() == JobState::Failed || !job.failed_indexes.is_empty();
    if has_failed && !job.denies_logs {
        let read = super::logs::last_lines(&mut session.client, job.label());
        lines = tokio::time::timeout(LAST_LINES_LIMIT, read).await.unwrap_or_default();
    }
    let last_lines = lines.iter().map(LogLineView::new).collect();
    let shown = Shown { job: JobView::new(&job), last_lines };
    session.print(&shown, |Shown { job, last_lines }| {
        job::with_last_lines(job::show(job, now_ms(), session.out.colour), job, last_lines)
    })
}

/// The output of `job show`.
#[derive(serde::Serialize)]
struct Shown {
    #[serde(flatten)]
    job: JobView,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    last_lines: Vec<LogLineView>,
}

/// `job replicas`.
async fn replicas(session: &mut Session, args: ReplicasArgs) -> Outcome {
    /// Serializes as the list of replicas.
    struct Listed(JobView);
    impl serde::Serialize for Listed {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            self.0.replicas.serialize(serializer)
        }
    }
    let (job, colour) = (get(session, &args.job, false).await?, session.out.colour);
    let has_roles = job.spec.as_ref().is_some_and(|spec| !spec.roles.is_empty());
    anyhow::ensure!(
        has_roles,
        "job {} has no roles; run `rowen job show` to see its tasks",
        job.label()
    );
    let request = GetJobRequest { id: job.label(), at_leader: false };
    let fetch = async |client: &mut Client| {
        Ok(Listed(JobView::new(&client.get_job(request.clone()).await?)))
    };
    let text = |Listed(job): &Listed| match job.replicas.is_empty() {
        true => format!("Job {} has no replicas, because it has not started.", job.label).into(),
        false => crate::output::roles::replicas(job, usize::MAX, colour),
    };
    session.list(args.watch.watch, fetch, text).await
}

/// `job script`.
async fn script(session: &mut Session, args: JobIdArgs) -> Outcome {
    let job = get(session, &args, false).await?;
    let script = job.spec.map(|spec| spec.script).unwrap_or_default();
    if script.is_empty() {
        let cause = match job.ended_ms {
            0 => "it was submitted as a command, or it belongs to another user",
            _ => "scripts are kept only while a job is waiting or running",
        };
        anyhow::bail!("job {} has no script to print: {cause}", job.id);
    }
    export(&script, Exact::InFiles)?;
    Ok(ExitCode::from(DONE))
}

async fn get(session: &mut Session, args: &JobIdArgs, at_leader: bool) -> Result<Job, CallError> {
    session.client.get_job(GetJobRequest { id: args.id.clone(), at_leader }).await
}

/// `job why`.
pub(super) async fn why(session: &mut Session, args: JobIdArgs) -> Outcome {
    let request = WhyJobRequest { id: args.id };
    let answer = session.client.why_job(request).await?;
    let view = WhyView::new(&answer);
    let never = never_starts(&Job { why: answer.why, ..Job::default() });
    session.print(&view, |view| plan::why(view, never, now_ms(), session.out.colour))
}

/// `job cancel`.
pub(super) async fn cancel(session: &mut Session, args: JobIdsArgs) -> Outcome {
    bulk::apply(session, args, Action::new(Change::Cancel(true))).await
}

/// `job requeue`.
pub(super) async fn requeue(session: &mut Session, args: RequeueArgs) -> Outcome {
    let action = Action { failed_tasks: args.failed, ..Action::new(Change::Requeue(true)) };
    bulk::apply(session, args.jobs, action).await
}
