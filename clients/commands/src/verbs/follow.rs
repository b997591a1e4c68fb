//! Follows a job from submission to completion, reporting its states, logs and exit code.
//!
//! After a leader change, the watch is reopened and each log resumes after the last printed line.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use rowen_api::v1::{Job, JobState, WatchJobRequest};
use rowen_client::{CallError, may_pass};
use rowen_terminal::note;
use rowen_views::{JobView, has_ended, job_state};
use tokio::time::timeout;
use tonic::Streaming;

use super::log_sink::Sink;
use super::logs::LogTail;
use super::session::Session;
use super::start::{never_starts, started};
use crate::exit::{DONE, Outcome, ROWEN_FAILED, WAIT_EXPIRED, WAITS, code_of_job};
use crate::output::{Output, words};

/// After a job's end each of its last lines may take this long to arrive.
const LAST_LINES: Duration = Duration::from_secs(5);

/// Waits for the job to end, printing its logs if asked; its exit code becomes ours.
pub(super) async fn to_end(
    session: &mut Session,
    id: u64,
    logs: bool,
    limit: Option<Duration>,
) -> Outcome {
    let wait = watch(session, id, logs);
    let ended = match limit {
        None => wait.await?,
        Some(limit) => match timeout(limit, wait).await {
            Ok(ended) => ended?,
            Err(_) => {
                let limit = words::span(limit.as_millis() as u64);
                note(&format!(
                    "job {id} has not finished after {limit} and is still active; to stop it, run `rowen cancel {id}`"
                ));
                return Ok(ExitCode::from(WAIT_EXPIRED));
            }
        },
    };
    if session.out.is_text() {
        note(&ending(&ended));
    } else if !logs {
        session.out.emit(&JobView::new(&ended), |_| String::new())?;
    }
    Ok(ExitCode::from(exit_code(&ended)))
}

/// The exit code of the job. If it has none and did not complete, Rowen's own.
fn exit_code(job: &Job) -> u8 {
    match job.state() {
        JobState::Completed => DONE,
        _ if never_starts(job) => WAITS,
        _ => code_of_job(job.exit_code).unwrap_or(ROWEN_FAILED),
    }
}

pub(super) fn ending(job: &Job) -> String {
    if job.state() == JobState::Queued {
        return format!("job {0} stays in the queue; to remove it, run `rowen cancel {0}`", job.id);
    }
    let word = job_state(job.state());
    let code = match job.state() {
        JobState::Completed => String::new(),
        _ if job.exit_code == 0 => String::new(),
        _ => format!(" with exit code {}", job.exit_code),
    };
    let reason = match job.reason.as_str() {
        "" => String::new(),
        reason => format!(": {reason}"),
    };
    format!("job {} {word}{code}{reason}", job.id)
}

async fn watch(session: &mut Session, id: u64, logs: bool) -> anyhow::Result<Job> {
    let mut tail: Option<LogTail> = None;
    let mut told = Told::default();
    loop {
        let mut changes = open(session, id).await?;
        loop {
            let change = tokio::select! {
                change = changes.message() => change,
                more = next_lines(&mut tail) => {
                    if !more? {
                        reopen(session, &mut tail).await;
                    }
                    continue;
                }
            };
            let job = match change {
                Ok(Some(job)) => job,
                Ok(None) => break,
                Err(status) if may_pass(&status) => break,
                Err(status) => return Err(CallError::from(status).into()),
            };
            tell(session.out, &job, &mut told);
            let logs = logs && job.attempt > told.unlaunched;
            if logs && started(&job) {
                turn_to_attempt(session, &job, told.unlaunched, &mut tail).await?;
            }
            if has_ended(job.state()) || never_starts(&job) {
                // The last attempt may have ended before anything was heard of it.
                if logs && job.bound_ms > 0 {
                    turn_to_attempt(session, &job, told.unlaunched, &mut tail).await?;
                }
                drain(session, &mut tail).await?;
                return Ok(job);
            }
        }
    }
}

/// Reports the job's progress until it runs, has ended, or can never start.
pub(super) async fn to_start(session: &mut Session, id: u64) -> Result<Job, CallError> {
    let (out, mut told) = (session.out, Told::default());
    let is_settled =
        |job: &Job| job.state() == JobState::Running || has_ended(job.state()) || never_starts(job);
    session
        .client
        .watch_until(&id.to_string(), |job| {
            tell(out, job, &mut told);
            is_settled(job)
        })
        .await
}

/// Opens a stream with the job at each of its changes.
async fn open(session: &mut Session, id: u64) -> Result<Streaming<Job>, CallError> {
    session.client.watch_job(WatchJobRequest { id: id.to_string() }).await
}

/// Follows the log of the job's current attempt. Those of all earlier attempts are read to their ends first, except
/// those up to `unlaunched`, which have no logs.
async fn turn_to_attempt(
    session: &mut Session,
    job: &Job,
    unlaunched: u32,
    tail: &mut Option<LogTail>,
) -> anyhow::Result<()> {
    if tail.as_ref().is_some_and(|tail| tail.attempt() == job.attempt) {
        return Ok(());
    }
    let unseen = tail.as_ref().map_or(0, LogTail::attempt).max(unlaunched) + 1..job.attempt;
    drain(session, tail).await?;
    let workers =
        job.spec.as_ref().filter(|spec| spec.kind.is_empty()).map_or(1, super::logs::most_workers);
    // A short attempt may begin and end between two messages of the watch.
    for attempt in unseen {
        let sink = Sink::new(session.out, workers > 1);
        match LogTail::open(&mut session.client, job.id, attempt, sink).await {
            Ok(open) => *tail = Some(open),
            Err(error) => note(&format!("cannot read the log of attempt {attempt}: {error}")),
        }
        drain(session, tail).await?;
    }
    let sink = Sink::new(session.out, workers > 1);
    *tail = Some(LogTail::open(&mut session.client, job.id, job.attempt, sink).await?);
    Ok(())
}

/// `false`: this log has ended. Never returns where there is none.
async fn next_lines(tail: &mut Option<LogTail>) -> anyhow::Result<bool> {
    match tail.as_mut().filter(|tail| tail.is_open()) {
        Some(tail) => tail.next().await,
        None => std::future::pending().await,
    }
}

/// Opens a log again whose connection broke, and closes one that has ended. An error there does not end the wait for
/// the job.
async fn reopen(session: &mut Session, tail: &mut Option<LogTail>) {
    let Some(open) = tail.as_mut() else { return };
    if open.broke() {
        match open.resume(&mut session.client).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => note(&format!("the log stream was interrupted: {error}")),
        }
    }
    open.close();
}

/// Reads an open log to its end.
async fn drain(session: &mut Session, tail: &mut Option<LogTail>) -> anyhow::Result<()> {
    while let Some(open) = tail.as_mut().filter(|tail| tail.is_open()) {
        match timeout(LAST_LINES, open.next()).await {
            Ok(more) => {
                if !more? {
                    reopen(session, tail).await;
                }
            }
            Err(_) if open.waits_for_reader() => open.flush().await?,
            Err(_) => {
                open.flush().await?;
                note("the last log lines did not arrive; try `rowen logs` to read them");
                *tail = None;
            }
        }
    }
    match tail {
        Some(tail) => tail.flush().await,
        None => Ok(()),
    }
}

/// The progress that has been reported.
#[derive(Default)]
struct Told {
    last: String,
    /// The errors of the launches that have failed since the job last ran.
    launch_errors: BTreeSet<String>,
    /// The latest attempt that could not be launched, or 0.
    unlaunched: u32,
}

/// A line of progress where the state or its reason changed. Attempts that fail to launch repeat all their states, so
/// only each new error is reported.
fn tell(out: Output, job: &Job, told: &mut Told) {
    if job.state() == JobState::Running {
        told.launch_errors.clear();
    } else if !job.launch_error.is_empty() {
        told.unlaunched = job.attempt;
        if told.launch_errors.insert(job.launch_error.clone())
            && out.is_text()
            && !has_ended(job.state())
        {
            note(&format!("job {} waits and tries again, because {}", job.id, job.launch_error));
        }
    }
    if !out.is_text() || has_ended(job.state()) || !told.launch_errors.is_empty() {
        return;
    }
    let state = job_state(job.state());
    let nodes = words::host_list(job.tasks.iter().map(|task| &task.node));
    if is_undecided(job) {
        return;
    }
    let detail = match job.state() {
        JobState::Running if !nodes.is_empty() => format!(" on {nodes}"),
        JobState::Starting => return,
        _ if job.reason.is_empty() => String::new(),
        _ => format!(": {}", job.reason),
    };
    let attempt =
        if job.attempt > 1 { format!(" (attempt {})", job.attempt) } else { String::new() };
    let text = match job.why.as_ref().map_or("", |why| &why.event) {
        // These reasons begin with a verb.
        "stops" | "queued_again" => format!("job {} is {}{attempt}", job.id, job.reason),
        _ => format!("job {} {state}{attempt}{detail}", job.id),
    };
    if text != told.last {
        note(&text);
        told.last = text;
    }
}

/// Whether no plan has looked at a job yet.
pub(super) fn is_undecided(job: &Job) -> bool {
    job.why.as_ref().is_some_and(|why| why.code == "next_plan")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_of_endings() {
        let code = |state: JobState, exit_code| {
            let mut job = Job { exit_code, ..Job::default() };
            job.set_state(state);
            super::exit_code(&job)
        };
        assert_eq!(code(JobState::Completed, 0), 0);
        assert_eq!(code(JobState::Failed, 3), 3);
        assert_eq!(code(JobState::Failed, 137), 137);
        assert_eq!(code(JobState::Failed, 125), 125);
        assert_eq!(code(JobState::Failed, 0), 125);
        assert_eq!(code(JobState::Cancelled, 143), 143);
        assert_eq!(code(JobState::Cancelled, 0), 125);
    }
}
