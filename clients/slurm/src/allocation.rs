//! Obtains and releases the interactive job behind `salloc`, or behind an `srun` outside of any job.

use std::{fmt, time::Duration};

use anyhow::{anyhow, bail};
use rowen_api::v1::{CancelJobRequest, JobState};
use rowen_spec::{Problem, sbatch::Options};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::{sleep, timeout},
};

use crate::{Command, submission::Submission, variable};

/// The user is told about a wait that lasts this long.
const NOTICE_AFTER: Duration = Duration::from_secs(1);
/// How long a cancellation is retried. A job that it misses ends when it has had no client for a minute.
const CANCEL_LIMIT: Duration = Duration::from_secs(5);
/// A script for options that describe a job without one.
const NO_SCRIPT: &str = "#!/bin/sh\n";

/// Describes an interactive job that runs `words`.
pub(crate) async fn describe(
    command: &mut Command,
    name: &str,
    options: Vec<Options>,
    words: Vec<String>,
) -> anyhow::Result<Submission> {
    let mut job =
        Submission::new(command, (command.name, name), NO_SCRIPT.to_owned(), options).await?;
    let spec = &mut job.spec;
    (spec.kind, spec.command) = ("interactive".into(), words);
    (spec.script, spec.output) = Default::default();
    Ok(job)
}

/// The error of `--immediate`.
#[derive(Debug)]
pub(crate) struct Busy;

impl fmt::Display for Busy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Requested nodes are busy")
    }
}

impl std::error::Error for Busy {}

/// The exit code for an error of the command itself. Scripts choose one to tell such errors from those of their tasks.
pub(crate) fn error_code(command: &str, error: &anyhow::Error) -> u8 {
    let name = if error.is::<Busy>() { "SLURM_EXIT_IMMEDIATE" } else { "SLURM_EXIT_ERROR" };
    let chosen = variable(name).filter(|_| ["salloc", "sbatch", "srun"].contains(&command));
    chosen.and_then(|code| code.parse().ok()).filter(|code| *code > 0).unwrap_or(1)
}

/// How long `--immediate` waits for resources.
pub(crate) fn patience(options: &Options) -> Result<Option<Duration>, Problem> {
    let seconds = |text: &str| match text {
        "" => Ok(1),
        text => text.parse().map_err(|_| format!("{text:?} is not a number of seconds")),
    };
    let seconds: Option<u32> = options.read("immediate", seconds)?;
    Ok(seconds.map(|seconds| Duration::from_secs(seconds.max(1).into())))
}

/// The signals that end a wait.
pub(crate) struct Signals {
    pub(crate) interrupt: Signal,
    hangup: Signal,
    terminate: Signal,
}

impl Signals {
    pub(crate) fn listen() -> std::io::Result<Signals> {
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Waits for SIGHUP or SIGTERM, and also for SIGINT if `with_interrupt`.
    pub(crate) async fn next(&mut self, with_interrupt: bool) {
        tokio::select! {
            _ = self.interrupt.recv(), if with_interrupt => {}
            _ = self.hangup.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Submits a job and waits until it runs. If the wait is interrupted, the job is canceled.
pub(crate) async fn obtain(command: &mut Command, job: Submission) -> anyhow::Result<String> {
    let (name, is_quiet) = (command.name, job.options.has("quiet"));
    let patience = patience(&job.options)?.unwrap_or(Duration::MAX);
    let mut signals = Signals::listen()?;
    let id = job.submit(command).await?.to_string();
    let mut has_waited = false;
    let notice = async {
        sleep(NOTICE_AFTER).await;
        has_waited = !is_quiet;
        if has_waited {
            rowen_terminal::note(&format!("{name}: job {id} queued and waiting for resources"));
        }
        signals.next(true).await;
    };
    let started =
        command.client.watch_until(&id, |job| job.state() == JobState::Running || job.ended_ms > 0);
    let failure = tokio::select! {
        job = timeout(patience, started) => match job {
            Ok(Ok(job)) if job.ended_ms == 0 => None,
            Ok(Ok(job)) => bail!("Job allocation {id} has been revoked: {}", job.reason),
            Ok(Err(error)) => Some(anyhow!("{error}")),
            Err(_) => Some(anyhow!(Busy).context("Unable to allocate resources")),
        },
        () = notice => Some(anyhow!("Job allocation {id} has been revoked")),
    };
    if let Some(failure) = failure {
        cancel(command, &id).await;
        return Err(failure);
    }
    if has_waited {
        command.say(&format!("job {id} has been allocated resources"));
    }
    Ok(id)
}

pub(crate) async fn cancel(command: &mut Command, id: &str) {
    let request = CancelJobRequest { id: id.to_owned(), request: None };
    let _ = timeout(CANCEL_LIMIT, command.client.cancel_job(request)).await;
}
