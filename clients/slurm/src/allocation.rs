//! Obtains and releases the interactive job behind `salloc`, or behind an `srun` outside of any job.

use std::time::Duration;

use anyhow::bail;
use rowen_api::v1::{CancelJobRequest, JobState};
use rowen_spec::sbatch::Options;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::{sleep, timeout},
};

use crate::{Command, submission::Submission};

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
    let seconds = |text: &str| match text {
        "" => Ok(1),
        text => text.parse().map_err(|_| format!("{text:?} is not a number of seconds")),
    };
    let patience = job
        .options
        .read("immediate", seconds)?
        .map_or(Duration::MAX, |seconds: u64| Duration::from_secs(seconds.max(1)));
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
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some("Unable to allocate resources: Requested nodes are busy".to_owned()),
        },
        () = notice => Some(format!("Job allocation {id} has been revoked")),
    };
    if let Some(failure) = failure {
        cancel(command, &id).await;
        bail!(failure);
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
