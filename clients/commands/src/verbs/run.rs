//! `run`: submits an interactive job, attaches to it, and cancels it if the user leaves early.

use std::{process::ExitCode, time::Duration};

use clap::Args;
use rowen_api::v1::{CancelJobRequest, JobSpec, JobState};
use rowen_attach::{Ending, Request, Stdio};
use rowen_terminal::note;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::timeout,
};

use super::{
    follow,
    runtime::interrupted,
    session::Session,
    source::{JobSource, spec},
    start::never_starts,
    submit::{blame, send},
};
use crate::exit::{Outcome, ROWEN_FAILED, WAITS};

/// The exit code of a shell command that Ctrl-C has interrupted.
const INTERRUPTED: u8 = 130;
/// How long the cancellation is retried. A job that it misses ends when it has had no client for a minute.
const CANCEL_LIMIT: Duration = Duration::from_secs(5);

/// `run`.
#[derive(Debug, Args)]
pub(crate) struct RunJobArgs {
    /// Run the command in a terminal, as `ssh -t` does.
    #[arg(long)]
    pty: bool,
    #[command(flatten)]
    source: JobSource,
}

/// `run`.
pub(super) async fn run(session: &mut Session, args: RunJobArgs) -> Outcome {
    let spec = JobSpec { kind: "interactive".into(), ..spec(session, &args.source).await? };
    let id = match send(session, spec).await {
        Ok(accepted) => accepted.id,
        Err(error) => return blame(error, session.format),
    };
    let outcome = attend(session, id, Stdio { pty: args.pty, ..Stdio::default() }).await;
    if let Ok(Ok(code)) = outcome {
        return Ok(ExitCode::from(code));
    }
    let cancel = CancelJobRequest { id: id.to_string(), ..CancelJobRequest::default() };
    if let Ok(Ok(_)) = timeout(CANCEL_LIMIT, session.client.cancel_job(cancel)).await {
        note(&format!("Canceled job {id}."));
    }
    match outcome {
        Ok(Ok(code) | Err(code)) => Ok(ExitCode::from(code)),
        Err(error) => blame(error, session.format),
    }
}

/// Returns this command's exit code, as an error if the job may still be active.
async fn attend(session: &mut Session, id: u64, stdio: Stdio) -> anyhow::Result<Result<u8, u8>> {
    let (interrupt, mut hangup) = (interrupted()?, signal(SignalKind::hangup())?);
    let job = tokio::select! {
        job = follow::to_start(session, id) => job?,
        () = interrupt => return Ok(Err(INTERRUPTED)),
        _ = hangup.recv() => return Ok(Err(INTERRUPTED)),
    };
    if never_starts(&job) {
        return Ok(Err(WAITS));
    }
    if job.state() != JobState::Running {
        note(&follow::ending(&job));
        return Ok(Ok(ROWEN_FAILED));
    }
    Ok(
        match rowen_attach::attach(&mut session.client, Request::main(&id.to_string()), stdio)
            .await?
        {
            ending @ Ending::Left(_) => Err(ending.code()),
            ending => Ok(ending.code()),
        },
    )
}
