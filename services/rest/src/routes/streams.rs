//! Streams logs, job events and job states.

use std::time::Duration;

use axum::http::StatusCode;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use rowen_api::v1;
use rowen_views::{JobEventView, JobView, LogLineView, has_ended};
use schemars::JsonSchema;
use serde::Deserialize;
use tonic::Streaming;

use super::jobs::fetch;
use crate::{
    api::Api,
    call::Call,
    error::{Error, Result},
    input::Query,
    output::Lines,
};

/// How often to look for events that do not change the job's state, such as signals.
const EVENT_POLL: Duration = Duration::from_secs(1);

pub(super) fn add(api: &mut Api) {
    api.tag = "Jobs";
    api.add("GET /v1/jobs/{job}/logs", "Stream a job's logs", stream_job_logs);
    api.add("GET /v1/jobs/{job}/events", "Stream a job's event history", stream_job_events);
    api.add(
        "GET /v1/jobs/{job}/watch",
        "Stream a job whenever its state changes, until it finishes",
        watch_job,
    );
    api.tag = "Fillers";
    api.add(
        "GET /v1/fillers/{name}/logs",
        "Stream the logs of a filler's instances",
        stream_filler_logs,
    );
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct JobLogOptions {
    /// Wait for the job to start, and stream the logs until the attempt ends.
    follow: bool,
    /// Return only the log of the worker with this rank.
    rank: Option<u32>,
    /// The attempt to return the logs of. The default is the latest.
    attempt: Option<u32>,
    /// Returns the logs of the step with this number instead of the job's own.
    step: Option<u32>,
    /// Return only `stdout` or only `stderr`.
    stream: Option<String>,
    /// Return only this many lines from the end of each log.
    #[schemars(range(min = 1))]
    tail: Option<u32>,
    /// Omit the lines from before this time.
    since_unix_ms: u64,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct FillerLogOptions {
    /// Stream the logs until the instances end.
    follow: bool,
    /// Return only the log of this instance.
    instance: Option<u64>,
    /// Return the log of this worker. The default is the worker that failed, or else worker 0.
    worker: Option<u32>,
    /// Return only `stdout` or only `stderr`.
    stream: Option<String>,
    /// Return only this many lines from the end of each log.
    #[schemars(range(min = 1))]
    tail: Option<u32>,
    /// Omit the lines from before this time.
    since_unix_ms: u64,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct EventOptions {
    /// Stream new events until the job finishes.
    follow: bool,
}

/// The RPCs read 0 as the whole log.
fn tail_lines(tail: Option<u32>) -> Result<u32> {
    match tail {
        Some(0) => Err(Error::invalid("tail", "must be at least 1")),
        tail => Ok(tail.unwrap_or(0)),
    }
}

async fn stream_job_logs(
    call: Call,
    Query(options): Query<JobLogOptions>,
    (): (),
) -> Result<Lines<LogLineView>> {
    let job = fetch(&call, &call.name, false).await?;
    let request = v1::ReadLogsRequest {
        id: job.label(),
        rank: options.rank,
        follow: options.follow,
        attempt: options.attempt.unwrap_or(0),
        stream: options.stream.unwrap_or_default(),
        tail_lines: tail_lines(options.tail)?,
        since_unix_ms: options.since_unix_ms,
        pieces: false,
        gaps: true,
        step: options.step,
        last_lines: false,
    };
    // The node of a starting job may not have received its task yet.
    let is_latest = request.attempt == 0;
    let has_no_log = move |job: &v1::Job| {
        job.attempt == 0 || (is_latest && job.state() == v1::JobState::Starting)
    };
    if !options.follow || !has_no_log(&job) || job.array.is_some() || has_ended(job.state()) {
        let lines = call.jobs().read_logs(request).await?.into_inner();
        return Ok(Lines::new(log_lines(lines, options.follow)));
    }
    let started = async move {
        let mut states = watch(&call, request.id.clone()).await?;
        while states.message().await?.is_some_and(|job| has_no_log(&job)) {}
        Ok::<_, Error>(log_lines(call.jobs().read_logs(request).await?.into_inner(), true))
    };
    Ok(Lines::new(stream::once(started).try_flatten()))
}

async fn stream_filler_logs(
    call: Call,
    Query(options): Query<FillerLogOptions>,
    (): (),
) -> Result<Lines<LogLineView>> {
    let request = v1::ReadInstanceLogsRequest {
        name: call.name.clone(),
        instance: options.instance.unwrap_or(0),
        worker: options.worker,
        follow: options.follow,
        stream: options.stream.unwrap_or_default(),
        tail_lines: tail_lines(options.tail)?,
        since_unix_ms: options.since_unix_ms,
        pieces: false,
        gaps: true,
    };
    let lines = call.fillers().read_instance_logs(request).await?.into_inner();
    Ok(Lines::new(log_lines(lines, options.follow)))
}

/// The server reports a log that it cannot read as a line of the `rowen` stream. That becomes an error, so that the
/// response does not look complete. Unless the client follows the logs, the readable ones are sent first.
fn log_lines(
    lines: Streaming<v1::LogLine>,
    follow: bool,
) -> impl Stream<Item = Result<LogLineView>> {
    stream::try_unfold((lines, None), move |(mut lines, mut failure)| async move {
        while let Some(line) = lines.message().await? {
            if line.stream != "rowen" {
                return Ok(Some((LogLineView::new(&line), (lines, failure))));
            }
            let message = String::from_utf8_lossy(&line.text);
            failure = Some(Error::new(StatusCode::CONFLICT, "log_unreadable", message));
            if follow {
                break;
            }
        }
        failure.map_or(Ok(None), Err)
    })
}

async fn watch(call: &Call, id: String) -> Result<Streaming<v1::Job>> {
    Ok(call.jobs().watch_job(v1::WatchJobRequest { id }).await?.into_inner())
}

async fn watch_job(call: Call, (): (), (): ()) -> Result<Lines<JobView>> {
    let states = watch(&call, call.name.clone()).await?;
    Ok(Lines::new(states.map(|job| Ok(JobView::new(&job?)))))
}

async fn stream_job_events(
    call: Call,
    Query(options): Query<EventOptions>,
    (): (),
) -> Result<Lines<JobEventView>> {
    let job = fetch(&call, &call.name, false).await?;
    let first = stream::iter(events_after(&job, None));
    if !options.follow || has_ended(job.state()) {
        return Ok(Lines::new(first));
    }
    let states = watch(&call, job.label()).await?;
    let later = stream::try_unfold((call, states, job), |(call, mut states, before)| async move {
        if has_ended(before.state()) {
            return Ok(None);
        }
        if let Ok(changed) = tokio::time::timeout(EVENT_POLL, states.message()).await {
            changed?;
        }
        let job = fetch(&call, &before.label(), false).await?;
        let events = stream::iter(events_after(&job, before.events.last()));
        Ok::<_, Error>(Some((events, (call, states, job))))
    });
    Ok(Lines::new(first.chain(later.try_flatten())))
}

/// A job has only its newest events, and tenants see no log indexes, so `last` is located by its time and reason.
fn events_after(job: &v1::Job, last: Option<&v1::JobEvent>) -> Vec<Result<JobEventView>> {
    let key = |event: &v1::JobEvent| {
        let reason = event.why.as_ref().map(|why| (why.event.clone(), why.code.clone()));
        (event.index, event.at_ms, reason)
    };
    let sent = job.events.iter().rposition(|event| Some(key(event)) == last.map(key));
    let new = &job.events[sent.map_or(0, |last| last + 1)..];
    new.iter().map(|event| Ok(JobEventView::new(event))).collect()
}
