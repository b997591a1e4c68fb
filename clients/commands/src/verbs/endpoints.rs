//! `filler endpoints`: prints a filler's ready endpoints, or maintains an endpoint file for a router.

use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use rowen_api::v1::{Endpoints, GetEndpointsRequest};
use rowen_atomic::Flush;
use rowen_client::{CallError, now_ms};
use rowen_terminal::{Printable, note};
use tokio::process::Command;

use super::session::Session;
use crate::exit::{DONE, Outcome};
use crate::output::endpoints::{self, Router};

/// One call waits so long for a change. The client takes a replica that is silent for longer to be gone.
const WAIT_MS: u64 = 1_500;
/// A command that hangs must not keep the file from changing.
const EXEC_LIMIT: Duration = Duration::from_secs(30);

/// `filler endpoints`.
#[derive(Debug, Args)]
pub(crate) struct EndpointsArgs {
    /// Name of the filler.
    #[arg(value_name = "FILLER")]
    name: String,
    /// Keep running and apply each change immediately.
    ///
    /// While no replica responds, the last list remains in effect.
    #[arg(short = 'w', long)]
    watch: bool,
    /// Router format of the list [default: json]
    ///
    /// Without --for, --file or --exec, the list is printed in the format selected by --output.
    #[arg(long = "for", value_name = "ROUTER")]
    router: Option<Router>,
    /// Write the list to this file, replacing it atomically.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Command to run after each change, for example 'nginx -s reload'.
    ///
    /// The command runs in `sh` and receives the list on standard input. If it fails, it is retried.
    #[arg(long, value_name = "COMMAND")]
    exec: Option<String>,
}

pub(super) async fn run(session: &mut Session, args: EndpointsArgs) -> Outcome {
    let (mut version, mut written, mut trouble) = (String::new(), None, String::new());
    loop {
        let request = GetEndpointsRequest {
            name: args.name.clone(),
            version: version.clone(),
            wait_ms: WAIT_MS,
        };
        let done = match session.client.get_endpoints(request).await {
            Ok(all) => {
                publish(session, &args, &all, &mut written).await.map(|()| version = all.version)
            }
            Err(error @ CallError::Refused { .. }) if written.is_some() => {
                // The filler may have been removed. Its instances must not stay in the file.
                if error.is_not_found() {
                    let none = Endpoints { filler: args.name.clone(), ..Default::default() };
                    publish(session, &args, &none, &mut written).await?;
                }
                Err(error.into())
            }
            Err(error) => Err(error.into()),
        };
        match done {
            Ok(()) if args.watch => trouble.clear(),
            Ok(()) => return Ok(ExitCode::from(DONE)),
            Err(error)
                if written.is_none() || error.is::<std::io::Error>() && args.file.is_none() =>
            {
                return Err(error);
            }
            Err(error) => {
                let said = format!("{error:#}; trying again");
                if said != trouble {
                    note(&said);
                }
                trouble = said;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

/// Prints or writes the list and runs the command, unless that was done for the text in `written`.
async fn publish(
    session: &Session,
    args: &EndpointsArgs,
    all: &Endpoints,
    written: &mut Option<String>,
) -> anyhow::Result<()> {
    let text = endpoints::file(all, args.router.unwrap_or(Router::Json)) + "\n";
    if written.as_ref() == Some(&text) {
        return Ok(());
    }
    // After a failure the file may be newer than the router knows, whatever the next list is.
    written.iter_mut().for_each(String::clear);
    match &args.file {
        // Envoy detects only a file that is moved into place.
        // Other users, such as a router, may need to read the file.
        Some(file) => rowen_atomic::replace(file, text.as_bytes(), 0o666, Flush::Nothing)
            .with_context(|| format!("--file: cannot write {}", file.display()))?,
        None if args.exec.is_some() => {}
        None => session.out.emit(all, |all| match args.router {
            Some(_) => Printable::document(&text),
            None => endpoints::table(all, now_ms(), session.out.colour),
        })?,
    }
    if let Some(command) = &args.exec {
        exec(command, &text).await.context("--exec")?;
    }
    *written = Some(text);
    Ok(())
}

async fn exec(command: &str, text: &str) -> anyhow::Result<()> {
    use tokio::io::AsyncWriteExt as _;
    let mut child = Command::new("sh")
        .args(["-c", command])
        .stdin(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let ran = async {
        if let Some(mut input) = child.stdin.take() {
            let _ = input.write_all(text.as_bytes()).await; // most commands do not read it
        }
        child.wait().await
    };
    let status = tokio::time::timeout(EXEC_LIMIT, ran)
        .await
        .context("the command did not finish within 30 s")??;
    ensure!(status.success(), "the command failed with {status}");
    Ok(())
}
