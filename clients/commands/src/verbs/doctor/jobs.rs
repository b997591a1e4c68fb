//! Submits, awaits and cancels the jobs of one acceptance test.
//!
//! All jobs of a test have the same random name, so that even a job whose submission was never acknowledged can be
//! canceled. Signals are noticed only between calls: a submission that was abandoned could arrive after the cleanup.

use std::{collections::BTreeMap, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use nix::sys::signal::Signal;
use rowen_api::v1::{
    CancelJobRequest, GetJobRequest, Job, JobChoice, JobSpec, JobState, ListJobsRequest,
    PlanJobRequest, ReadLogsRequest, SubmitJobRequest,
};
use rowen_client::{Call, CallError, Client, may_pass, random_id};
use rowen_terminal::note;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep, timeout},
};

use crate::exit::UsageError;
use crate::verbs::{runtime::interrupted, start::never_starts};

const POLL_PERIOD: Duration = Duration::from_millis(250);
/// The grace period of the jobs, which have nothing to save.
const GRACE_MS: u64 = 2_000;
/// How long jobs may take to stop, and logs to arrive.
const PATIENCE: Duration = Duration::from_secs(60);
/// nccl-tests prints its summary last, but NCCL's debug output for each rank can follow it.
const LOG_LINES: u32 = 10_000;

/// The states of jobs, by ID.
pub(super) type States = BTreeMap<u64, JobState>;

/// A signal has ended the test.
#[derive(Debug, thiserror::Error)]
#[error("interrupted")]
pub(super) struct Interrupted;

/// The last lines that a job has printed.
pub(super) struct Log {
    /// The node and the text of each line.
    pub(super) lines: Vec<(String, String)>,
    /// Why lines may be missing, for example because an agent is not connected.
    pub(super) error: Option<String>,
}

/// The jobs of one test.
pub(super) struct Jobs<'a> {
    client: &'a mut Client,
    pub(super) name: String,
    /// The queue and the time limit of every job.
    template: JobSpec,
    /// How long a job may wait for its nodes.
    wait: Duration,
    interrupt: BoxFuture<'static, ()>,
    /// Set after a signal or a long outage. The cleanup then tries each call only once.
    is_aborted: bool,
    /// The total time that calls have waited for the control plane.
    outages: Duration,
}

impl<'a> Jobs<'a> {
    /// From now on, signals no longer terminate this process.
    pub(super) fn new(
        client: &'a mut Client,
        template: JobSpec,
        wait: Duration,
    ) -> anyhow::Result<Jobs<'a>> {
        let mut interrupt = interrupted()?;
        if !rowen_attach::is_ignored(Signal::SIGHUP) {
            let mut hangup = signal(SignalKind::hangup())?;
            let hangup = async move { hangup.recv().await }.boxed();
            interrupt = futures::future::select(interrupt, hangup).map(drop).boxed();
        }
        let name = format!("doctor-{:.8}", random_id());
        Ok(Jobs {
            client,
            name,
            template,
            wait,
            interrupt,
            is_aborted: false,
            outages: Duration::ZERO,
        })
    }

    /// Repeats a call during an outage of the control plane.
    pub(super) async fn call<T>(
        &mut self,
        send: impl Fn(&mut Client) -> Call<'_, T>,
    ) -> anyhow::Result<T> {
        let (start, before) = (Instant::now(), self.outages);
        loop {
            let error = match send(self.client).await {
                Err(error) if is_outage(&error) => error,
                result => return Ok(result?),
            };
            self.is_aborted |= start.elapsed() > self.patience();
            if self.is_aborted {
                return Err(error.into());
            }
            if self.outages == before {
                note("The control plane is unavailable. Waiting for it to return.");
            }
            self.outages = before + start.elapsed();
            self.pause().await?;
        }
    }

    /// How long the control plane or a log may be unavailable.
    fn patience(&self) -> Duration {
        self.wait.max(PATIENCE)
    }

    /// Fails if the cluster would reject the job, or could never start it.
    pub(super) async fn check(&mut self, spec: JobSpec) -> anyhow::Result<()> {
        let request = PlanJobRequest { spec: Some(self.complete(spec)) };
        let plan = self.call(|client| client.plan_job(request.clone())).await?;
        anyhow::ensure!(
            !never_starts(&Job { why: plan.why, ..Default::default() }),
            UsageError(format!(
                "the largest job of the test could never start: {}; use another --queue or fewer --nodes",
                plan.reason
            ))
        );
        Ok(())
    }

    pub(super) async fn submit(&mut self, spec: JobSpec) -> anyhow::Result<u64> {
        if (&mut self.interrupt).now_or_never().is_some() {
            self.is_aborted = true;
            return Err(Interrupted.into());
        }
        // All attempts have the same request ID, so that they create only one job.
        let request =
            SubmitJobRequest { request: self.client.request_id(), spec: Some(self.complete(spec)) };
        Ok(self.call(|client| client.submit_job(request.clone())).await?.id)
    }

    fn complete(&self, spec: JobSpec) -> JobSpec {
        JobSpec {
            name: self.name.clone(),
            queue: self.template.queue.clone(),
            time_limit_ms: self.template.time_limit_ms,
            notice_ms: Some(GRACE_MS),
            no_requeue: true,
            ..spec
        }
    }

    /// Waits until every job is finished, or the active jobs `are_ready`. Gives up on a job that does not start or stop
    /// in time. Returns the state of each active job.
    pub(super) async fn settle(
        &mut self,
        are_ready: impl Fn(&States) -> bool,
    ) -> anyhow::Result<States> {
        let (start, wait, before) = (Instant::now(), self.wait, self.outages);
        let longest = wait + Duration::from_millis(self.template.time_limit_ms) + PATIENCE;
        loop {
            let active = self.active().await?;
            let waited = (start.elapsed() + before).saturating_sub(self.outages);
            let is_pending = |job: &Job| match job.state() {
                JobState::Queued | JobState::Holding => !never_starts(job) && waited < wait,
                _ => waited < longest,
            };
            let states = active.iter().map(|job| (job.id, job.state())).collect();
            if are_ready(&states) || !active.iter().any(is_pending) {
                return Ok(states);
            }
            self.pause().await?;
        }
    }

    pub(super) async fn pause(&mut self) -> Result<(), Interrupted> {
        self.is_aborted =
            self.is_aborted || timeout(POLL_PERIOD, &mut self.interrupt).await.is_ok();
        if self.is_aborted { Err(Interrupted) } else { Ok(()) }
    }

    pub(super) async fn get(&mut self, id: u64) -> anyhow::Result<Job> {
        let request = GetJobRequest { id: id.to_string(), ..Default::default() };
        self.call(|client| client.get_job(request.clone())).await
    }

    /// The output of a finished batch job. Returns `None` if the job has succeeded, but its log stays unavailable.
    pub(super) async fn output(&mut self, job: &Job) -> anyhow::Result<Option<String>> {
        let start = Instant::now();
        loop {
            let log = self.log(job.id, 0).await;
            if log.error.is_none() || job.state() != JobState::Completed {
                return Ok(Some(log.lines.into_iter().map(|(_, line)| line + "\n").collect()));
            }
            if start.elapsed() > self.patience() {
                return Ok(None);
            }
            self.pause().await?;
        }
    }

    pub(super) async fn log(&mut self, id: u64, rank: u32) -> Log {
        let request = ReadLogsRequest {
            id: id.to_string(),
            rank: Some(rank),
            tail_lines: LOG_LINES,
            ..Default::default()
        };
        let mut lines = Vec::new();
        let read = async {
            let mut stream = self.client.read_logs(request).await?;
            while let Some(line) = timeout(PATIENCE, stream.message()).await?? {
                let text = String::from_utf8_lossy(&line.text).into_owned();
                lines.push((line.node, text.clone()));
                // The leader explains in this stream why it cannot read a log.
                anyhow::ensure!(line.stream != "rowen", text);
            }
            anyhow::Ok(())
        };
        let error = read.await.err().map(|error| error.to_string());
        Log { lines, error }
    }

    /// Cancels all jobs that are still active, and waits for them to stop.
    pub(super) async fn cancel_all(&mut self) -> anyhow::Result<()> {
        let mut active = self.active().await?;
        for job in &active {
            let request = CancelJobRequest { id: job.id.to_string(), ..Default::default() };
            match self.call(|client| client.cancel_job(request.clone())).await {
                // The job may have finished in the meantime. Otherwise, it is reported below.
                Err(error) if matches!(error.downcast_ref(), Some(CallError::Refused { .. })) => {}
                result => _ = result?,
            }
        }
        let start = Instant::now();
        while !active.is_empty() && start.elapsed() < PATIENCE {
            sleep(POLL_PERIOD).await;
            active = self.active().await?;
        }
        match active.iter().find(|job| job.state() != JobState::Stopping) {
            Some(job) => anyhow::bail!("job {} is still active", job.id),
            None => Ok(()),
        }
    }

    async fn active(&mut self) -> anyhow::Result<Vec<Job>> {
        let choice = JobChoice { mine: true, name: self.name.clone(), ..Default::default() };
        let request = ListJobsRequest { choice: Some(choice), brief: true, ..Default::default() };
        let mut jobs = self.call(|client| client.list_jobs(request.clone())).await?.jobs;
        // Other jobs must never be canceled, so the names are compared here too.
        jobs.retain(|job| job.spec.as_ref().is_some_and(|spec| spec.name == self.name));
        Ok(jobs)
    }
}

fn is_outage(error: &CallError) -> bool {
    match error {
        CallError::Unreachable { .. } | CallError::Silent { .. } | CallError::Unanswered(_) => true,
        CallError::Refused { status } => may_pass(status),
        _ => false,
    }
}
