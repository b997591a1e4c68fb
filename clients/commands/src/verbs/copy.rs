//! `cp`: copies files and directories between this machine and a running job.

use std::{path::Path, process::ExitCode};

use clap::Args;
use rowen_attach::copy::{self, Remote};

use super::session::Session;
use crate::exit::{DONE, Outcome, UsageError};

/// `cp`.
#[derive(Debug, Args)]
pub(crate) struct CopyArgs {
    /// File or directory to copy: a local path, or JOB:PATH.
    #[arg(value_name = "SOURCE")]
    source: String,
    /// Name of the copy, or an existing directory to copy into: JOB:PATH, or a local path.
    #[arg(value_name = "TARGET")]
    target: String,
    /// Rank of the worker whose files to use.
    #[arg(short = 'r', long, value_name = "N", default_value_t = 0)]
    rank: u32,
}

/// `cp`.
pub(super) async fn run(session: &mut Session, args: CopyArgs) -> Outcome {
    let client = &mut session.client;
    let copied = match (remote(&args.source, args.rank), remote(&args.target, args.rank)) {
        (None, Some(target)) => copy::upload(client, Path::new(&args.source), target).await,
        (Some(source), None) => copy::download(client, source, Path::new(&args.target)).await,
        _ => {
            let text = "exactly one side must be JOB:PATH; write a local name that contains a colon as ./NAME";
            return Err(UsageError(text.into()).into());
        }
    };
    match copied {
        Ok(()) => Ok(ExitCode::from(DONE)),
        Err(copy::Error::Call(error)) => Err(error.into()),
        Err(copy::Error::Interrupted(signal)) => Ok(ExitCode::from(128 + signal)),
        Err(error) => Err(error.into()),
    }
}

/// As with scp, a colon before the first slash marks a remote path.
fn remote(text: &str, rank: u32) -> Option<Remote<'_>> {
    let (job, path) =
        text.split_once(':').filter(|(job, _)| !job.is_empty() && !job.contains('/'))?;
    Some(Remote { job, rank, path })
}
